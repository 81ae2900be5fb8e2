"""Change records, which are stored as annotations of the ConfigMap kubeboot-config."""

from __future__ import annotations

import pytest

from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.change_record import ChangeRecord
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.kube.records.upgrade_record import Upgrade

KINDS = (Adoption, Rotation, Upgrade)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("value", [None, "", "null", "[]", "3", "{", '"x"'])
def test_a_missing_or_malformed_annotation_yields_no_record(
    kind: type[ChangeRecord], value: str | None
) -> None:
    annotations = {} if value is None else {kind.ANNOTATION: value}
    config_map: Object = {"metadata": {"annotations": annotations}}
    assert kind.decode(config_map) is None
    assert kind.decode(None) is None


def test_a_record_is_read_as_it_was_written() -> None:
    record = Adoption("alice@ws1", "2026-12-22T00:00:00+00:00", finished=True)
    assert Adoption.decode({"metadata": {"annotations": {Adoption.ANNOTATION: record.encode()}}}) == record
