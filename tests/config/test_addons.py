"""Addon definitions: image names, dependencies and aliases."""

from __future__ import annotations

import pytest

from kubeboot.config import addons
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import AddonTemplate, ClusterSpec

DIGEST = f"sha256:{'0' * 64}"


def parse(**fields: object) -> addons.Addon:
    description = {"title": "mine", "question": {"ask": "Well?", "path": "/answer"}, **fields}
    return addons.parse("mine", AddonTemplate(description=description, objects=""))


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        ("docker.io/library/nginx:1.29.1", "docker.io/library/nginx:1.29.1"),
        ("docker.io/nginx:1.29.1", "docker.io/library/nginx:1.29.1"),
        ("docker.io/rancher/shell:v1", "docker.io/rancher/shell:v1"),
        (f"docker.io/nginx:1.29.1@{DIGEST}", f"docker.io/library/nginx@{DIGEST}"),
        (f"localhost:5000/nginx:1.29.1@{DIGEST}", f"localhost:5000/nginx@{DIGEST}"),
        (f"quay.io/team/web@{DIGEST}", f"quay.io/team/web@{DIGEST}"),
    ],
)
def test_an_image_name_is_normalized_as_containerd_normalizes_it(written: str, stored: str) -> None:
    """The expected names follow ParseDockerRef in distribution/reference."""
    assert parse(images={"web": written}).images == {"addon-mine-web": stored}


@pytest.mark.parametrize(
    ("options", "needs"),
    [({}, ["local-path"]), ({"storageClass": ""}, ["local-path"]), ({"storageClass": "ceph"}, [])],
)
def test_an_addon_with_its_own_storage_class_does_not_need_local_path(
    options: dict[str, str], needs: list[str]
) -> None:
    problems = all_rules.check(ClusterSpec(addons={"victoria-logs": options}))
    assert [p.message for p in problems] == [f"needs the addon `{name}`" for name in needs]


def test_an_addon_is_found_by_its_alias_unless_another_has_that_name() -> None:
    spec = ClusterSpec()
    assert addons.resolve_alias("monitoring", spec) == "victoria-metrics"
    assert [addons.resolve_alias(name, spec) for name in ("unknown", "")] == ["unknown", ""]
    own = AddonTemplate(
        description={"title": "mine", "question": {"ask": "Well?", "path": "/answer"}}, objects=""
    )
    templates = spec.addon_templates.model_copy(update={"inline": {"monitoring": own}})
    assert (
        addons.resolve_alias("monitoring", spec.model_copy(update={"addon_templates": templates}))
        == "monitoring"
    )
