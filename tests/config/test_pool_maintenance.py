"""A pool's limit and check are validated, and the check stays on the workstation."""

from __future__ import annotations

import json

from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from kubeboot.operations.cloud_init import user_data
from tests.every import every

GOOD = (1, 500, "2", "1%", "100%")
BAD = (0, -1, "0%", "101%", "1.5", "%", "", "one", "2 %", "٣")


def spec_of(**pool: object) -> ClusterSpec:
    return ClusterSpec.model_validate_json(json.dumps({"pools": {"a": pool}}))


@every(
    ("field", "value", "is_valid"),
    [
        *(("maxUnavailable", value, value in GOOD) for value in (*GOOD, *BAD)),
        *(("healthCheck", value, value == "true") for value in ("true", "", " \n", "a\0")),
    ],
)
def test_only_a_share_and_a_command_are_accepted(field: str, value: object, is_valid: bool) -> None:
    found = [each.path for each in all_rules.check(spec_of(**{field: value}))]
    assert found == ([] if is_valid else [("pools", "a", field)])


def test_user_data_has_only_the_marker_of_a_check() -> None:
    assert user_data._init_settings(spec_of(healthCheck="secret"))["pools"]["a"]["healthCheck"] == "***"
