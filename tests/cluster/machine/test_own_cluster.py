"""`reset` and `node remove` keep their guards without CA keys, and change only their own cluster."""

from __future__ import annotations

import pytest

from kubeboot.base.paths import MANIFEST_DIR, PKI_DIR
from kubeboot.components.cluster import identity
from kubeboot.components.node import server_clients
from tests.fakes.datacentre import clock
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.copies import built_once
from tests.operations.up.test_departures import created, up, with_uninformed_worker
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

KEYS = ("ca.key", "etcd/ca.key", "front-proxy-ca.key")
REMOVALS = [("reset --yes", "cp-1"), ("node remove cp-1", "cp-2")]
ENDPOINT = "api.example.org"


def without(machines: str, on: str, *files: str) -> DataCentre:
    centre = created(machines)
    for file in files:
        centre[on].remove(f"{PKI_DIR}/{file}")
    return centre


@pytest.mark.parametrize("keys", [KEYS, *map(long, zip(KEYS))])
@pytest.mark.parametrize(("line", "on"), REMOVALS)
def test_a_control_plane_leaves_etcd_with_offline_keys(line: str, on: str, keys: tuple[str, ...]) -> None:
    centre = without("cp-1 cp-2 cp-3", on, *keys)
    degraded = centre.fork()
    assert "Node object remains" not in centre.run(line, on=on).require_success().text
    store = centre.cluster_of("cp-3")
    assert len(store.members) == 2 and store.get("nodes", "cp-1") is None
    degraded["cp-3"].power_off()
    refused = degraded.run(line, on=on)
    assert "KB_ETCD_QUORUM" in refused.text and refused.disruptions == []


@pytest.mark.parametrize(("line", "on"), [("reset --yes", "e-1"), ("etcd remove e-1", "e-2")])
def test_an_etcd_machine_leaves_with_an_offline_key(line: str, on: str) -> None:
    centre = without("cp-1 e-1 e-2", on, "etcd/ca.key")
    assert "the API servers list e-1 until" in centre.run(line, on=on).require_success().text
    assert len(centre.cluster_of("cp-1").members) == 1


def test_a_reset_without_any_credentials_requires_force() -> None:
    centre = without("cp-1 cp-2 cp-3", "cp-1", "etcd/ca.key", "etcd/healthcheck-client.key")
    refused = centre.run("reset --yes", on="cp-1")
    assert "quorum cannot be checked" in refused.text and refused.changes == []
    assert "node remove cp-1" in centre.run("reset --force", on="cp-1").require_success().text


@pytest.mark.parametrize(("line", "on"), [("reset", "cp-2"), ("reset", "w-1"), ("node remove w-1", "cp-1")])
def test_the_cluster_and_its_endpoint_are_named(line: str, on: str) -> None:
    centre = created("cp-1 cp-2 w-1")
    assert f"from cluster kubernetes ({centre['cp-1'].address}:8443)" in centre.run(line, on=on).text


@pytest.mark.parametrize(("line", "on"), REMOVALS)
def test_workers_get_the_time_to_find_a_new_control_plane(
    line: str, on: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    centre = with_uninformed_worker()
    start = centre.now

    def joined_at_start(*_: object) -> float:
        return clock.EPOCH + start  # by the cluster's clock, which is far from this computer's

    def watch() -> None:
        assert centre.now > start + 60 or "etcd" in centre["cp-1"].programs

    monkeypatch.setattr(server_clients, "_serves_since", joined_at_start)
    centre.watch = watch
    assert "haproxy on w-1 looks for" in centre.run(f"{line} --dry-run", on=on).text
    centre.run(line, on=on).require_success()
    assert centre.now > start + 60


def test_the_endpoint_of_workers_without_haproxy_stays() -> None:
    centre = DataCentre()
    settings = {"loadBalancer": {"mode": "external"}, "controlPlaneEndpoint": centre["cp-1"].address}
    up(centre, "cp-1 cp-2 w-1", "", **settings).require_success()
    for line, on in REMOVALS:
        refused = centre.run(line, on=on)
        assert "KB_ENDPOINT_IN_USE" in refused.text and refused.disruptions == [], line
    up(centre, "cp-2 w-1").require_success()
    assert centre.cluster_of("w-1")


@built_once
def with_copy(mode: str) -> DataCentre:
    """Return a cluster whose backup also runs on the machine `copy`."""
    centre = DataCentre()
    centre.names[ENDPOINT] = centre["cp-1"].address
    up(centre, "cp-1 w-1", controlPlaneEndpoint=ENDPOINT, loadBalancer={"mode": mode}).require_success()
    centre.run(f"backup create shop.backup {PASSPHRASE}", on="cp-1").require_success()
    centre["cp-1"].power_off()
    centre.names[ENDPOINT] = centre["copy"].address
    centre.run(f"restore shop.backup {PASSPHRASE} --yes", on="copy").require_success()
    centre["cp-1"].power_on()
    return centre


@pytest.mark.parametrize("has_id", [True, False])
@pytest.mark.parametrize("mode", ["local", long("external")])
@pytest.mark.parametrize("is_copy_stale", [True, False])
def test_a_cluster_with_the_same_ca_and_endpoint_is_not_changed(
    mode: str, has_id: bool, is_copy_stale: bool
) -> None:
    """The machine's own API server is down, and the endpoint leads to the other cluster."""
    centre = with_copy(mode)
    stale, other = ("copy", "cp-1") if is_copy_stale else ("cp-1", "copy")
    centre.names[ENDPOINT] = centre[other].address
    for path in (f"{MANIFEST_DIR}/etcd.yaml", *(() if has_id else (identity.PATH,))):
        centre[stale].remove(path)
    centre.wait()
    refused = centre.run("node remove w-1", on=stale)
    assert "KB_OTHER_CLUSTER" in refused.text and refused.changes == []
    result = centre.run("reset --yes", on=stale).require_success()
    assert {change.where.name for change in result.changes} == {stale}  # type: ignore[union-attr]
