"""A Node's addresses, whichever types its cloud controller gives them."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.cluster import cluster_description
from kubeboot.kube.objects import cluster
from tests.fakes.datacentre.centre import PASSPHRASE
from tests.fakes.datacentre.clusters import Cluster, created

PRIVATE, PUBLIC, PRIVATE6, PUBLIC6 = "10.0.0.1", "203.0.113.1", "fd00::1", "2001:db8::1"
LISTED = {
    PRIVATE: "InternalIP", PRIVATE6: "InternalIP", PUBLIC: "ExternalIP", PUBLIC6: "ExternalIP",
    "a.example.org": "ExternalDNS", "a": "Hostname",
}  # fmt: skip


@pytest.mark.parametrize(
    ("listed", "node_ip", "expected"),
    [
        (("a", "a.example.org"), "", ()),
        (("a", PUBLIC), "", (PUBLIC,)),
        ((PUBLIC, PUBLIC6), "", (PUBLIC, PUBLIC6)),
        ((PUBLIC, PRIVATE), "", (PRIVATE,)),
        ((PUBLIC, PUBLIC6, PRIVATE), PRIVATE, (PRIVATE,)),
        ((PUBLIC6, PUBLIC, PRIVATE), "", (PRIVATE, PUBLIC6)),
        ((PRIVATE6, PUBLIC6, PRIVATE), "", (PRIVATE6, PRIVATE)),
        ((PRIVATE, PUBLIC), PUBLIC, (PUBLIC,)),
        ((PRIVATE6, PUBLIC), f"{PUBLIC},{PRIVATE6}", (PUBLIC, PRIVATE6)),
        ((PRIVATE,), "0.0.0.0", (PRIVATE,)),  # noqa: S104 - no listener
    ],
)
def test_an_external_address_counts_if_it_is_the_kubelets_or_its_family_has_no_other(
    listed: tuple[str, ...], node_ip: str, expected: tuple[str, ...]
) -> None:
    node = {
        "metadata": {"annotations": {"alpha.kubernetes.io/provided-node-ip": node_ip} if node_ip else {}},
        "status": {"addresses": [{"type": LISTED[each], "address": each} for each in listed]},
    }
    assert cluster.node_addresses(node) == expected


def in_cloud(machines: str) -> Cluster:
    site = created(machines)
    for name in site.names:
        site[name].address_type = "ExternalIP"
    site.store.settled = None
    site.centre.wait(1)
    assert "InternalIP" not in str(site.store.list("nodes"))
    return site


def endpoint(site: Cluster) -> Any:
    return site.store.get("configmaps", "kube-public/cluster-info")["data"]["kubeconfig"]


@pytest.mark.sim
@pytest.mark.slow
def test_a_cluster_with_only_external_addresses_is_listed_and_can_rotate_keys() -> None:
    site = in_cloud("cp-1 w-1")
    assert site.run("status").last["nodes"][1]["address"] == site["w-1"].addresses[0]
    site.run("certs rotate-ca sa --dry-run").require_success()
    assert not site.run("up").require_success().changed


@pytest.mark.sim
@pytest.mark.slow
def test_a_healthy_control_plane_with_an_external_address_stays_until_its_successor_has_joined() -> None:
    site = in_cloud("cp-1 cp-2")
    order = site.only("cp-2 cp-3").run("up --yes").require_success().of_kind("StepEvent")
    changed = [each["host"] for each in order if each["state"] == "changed"]
    assert changed.index("cp-3") < changed.index("cp-1")
    assert site["cp-2"].address in endpoint(site)


@pytest.mark.sim
@pytest.mark.slow
def test_a_restore_moves_the_endpoint_from_a_lost_control_plane_with_an_external_address() -> None:
    site = in_cloud("cp-1 w-1")
    site.run(f"backup create prod.backup {PASSPHRASE}").require_success()
    site["cp-1"].power_off()
    site.only("cp-2").run(f"restore prod.backup {PASSPHRASE}").require_success()
    assert site["cp-1"].address.encode() not in site["cp-2"].content(cluster_description.PATH)
