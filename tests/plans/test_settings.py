"""The settings resolver: `null` removes a setting, and an omitted setting is kept."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.plans import settings
from tests.cli.support import run
from tests.every import every
from tests.fakes.backups import any_destination
from tests.fakes.settings import VALUES, document, fields
from tests.fakes.typed import read
from tests.fakes.typed_worlds import text

FIRST = NodeInfo("cp-1", addresses=("192.0.2.11",), control_plane=True)
NEW = settings.resolve_cluster(
    settings.Request(ClusterSpec(control_plane_endpoint="192.0.2.11:8443")), settings.NoCluster()
)
NOT_STORED = (
    "clusterID",
    "ssh",
    "complete",
    "hosts",
    "hooks.",
    "artifacts.",
    "node.name",
    "node.advertiseAddress",
    "node.ipv6Address",
    "node.criSocket",
)
INCLUDED = {
    "audit.policyFile": "audit.policy",
    "admission.configFile": "admission.config",
    "patches.directory": "patches.inline",
    "addonTemplates.directory": "addonTemplates.inline",
}


def resolve(*changes: dict[str, Any], spec: ClusterSpec = NEW) -> ClusterSpec:
    for values in changes:
        cluster = settings.ExistingCluster(
            spec, (FIRST,), primary_address="192.0.2.11", node_options=spec.node
        )
        spec = settings.resolve_cluster(settings.Request(read(text(document(values))).spec), cluster)
    return spec


def test_every_setting_of_the_schema_has_a_value_for_the_generated_tests() -> None:
    known = {*VALUES, *INCLUDED, *(fixed.field for fixed in existing_cluster.FIXED)}
    known.add("networking.ciliumPorts")  # kubeboot derives it, and the generated clusters have flannel.
    assert [name for name in fields() if name not in known and not name.startswith(NOT_STORED)] == []


@pytest.mark.slow
@every("name", sorted({*VALUES, *INCLUDED} - {"addons", "apiServer.verifyKubelets"}))
def test_a_setting_is_kept_until_it_or_its_section_is_null(name: str) -> None:
    stored = INCLUDED.get(name, name)
    with any_destination():
        changed = resolve({stored: VALUES[stored]}, {})
    assert changed.model_dump() != NEW.model_dump()
    for removed in {name, name.partition(".")[0]}:
        assert resolve({removed: None}, spec=changed).model_dump() == NEW.model_dump()


def test_null_removes_one_key_of_a_mapping() -> None:
    spec = resolve({"kubelet": VALUES["kubelet"]}, {"kubelet.systemReserved.cpu": None})
    assert spec.kubelet == {**VALUES["kubelet"], "systemReserved": {"memory": "1Gi"}}


def test_an_immutable_field_survives_the_removal_of_its_section_and_cannot_be_removed() -> None:
    spec = existing_cluster.merge(NEW, read("apiServer: {bindPort: 9443}").spec)
    assert resolve({"apiServer": None}, spec=spec).api_server.bind_port == 9443
    with pytest.raises(errors.ConfigInvalid, match="it is 9443, not 6443"):
        resolve({"apiServer.bindPort": None}, spec=spec)


@every("line", ["kubelet:", "apiServer: {certSANS: null}", "loadBalancer: {virtualIP: {address: null}}"])
def test_a_blank_value_and_null_for_an_unknown_or_required_field_are_errors(line: str) -> None:
    with pytest.raises(errors.ConfigInvalid):
        read(line)


def test_migrate_keeps_null() -> None:
    given = b"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubelet: {maxPods: null}"
    assert "maxPods: null" in run("config", "migrate", "-", stdin=given).out
