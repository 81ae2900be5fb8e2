"""Advice about a setting that cannot change still works once the run that printed it has made the choice."""

from __future__ import annotations

import re

import pytest

from kubeboot.base import errors
from kubeboot.config import existing_cluster
from kubeboot.config.existing_cluster import FIXED, from_data
from kubeboot.config.spec import ClusterSpec
from tests.every import every
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.clusters import by_kubeadm, created
from tests.preflight.faults import FAULTS
from tests.preflight.seeds import Fault, seeded
from tests.variants import long

pytestmark = pytest.mark.sim

RECREATION = ("`kubeboot down`", "`sudo kubeboot reset` on every machine", "deletes all workloads")
CHANGES = (
    {"networking": {"podSubnet": "10.50.0.0/16"}},
    {"networking": {"serviceSubnet": "10.60.0.0/16"}},
    {"networking": {"dnsDomain": "example.internal"}},
    {"clusterName": "other"},
    {"networking": {"podNetwork": "none"}},
    {"apiServer": {"bindPort": 7443}},
    {"loadBalancer": {"port": 9443}},
)


def tells_how_to_recreate(text: str) -> bool:
    return all(words in text for words in RECREATION)


def join(centre: DataCentre, name: str) -> Result:
    line = centre.run("token create --print-join-command", on="cp-1").require_success().out
    return centre.run(line.partition("kubeboot ")[2], on=name)


def nodes(centre: DataCentre) -> dict[str, str]:
    listed = centre.cluster_of("cp-1").list("nodes")
    return {node["metadata"]["name"]: node["spec"].get("podCIDR") for node in listed}


@pytest.mark.slow
@every("fault", [fault for fault in FAULTS if fault.level == "warning"], ids=lambda fault: fault.finding)
def test_a_warning_that_names_an_immutable_setting_says_how_to_change_it_afterwards(fault: Fault) -> None:
    _, findings = seeded(fault)
    names = "|".join(re.escape(name) for each in FIXED for name in (each.field, each.flag) if name)
    for finding in findings:
        if finding.level == "warning" and re.search(rf"({names})(?![\w.-])", finding.hint):
            assert tells_how_to_recreate(finding.hint), finding


@pytest.mark.parametrize(
    "change",
    [
        {"kubernetesVersion": "1.38"},
        {"etcd": {"dataDir": "/data"}},
        {"networking": {"encryption": "wireguard"}},
        {
            "networking": {
                "podSubnet": "10.244.0.0/16,fd00:1::/56",
                "serviceSubnet": "10.96.0.0/12,fd00:2::/112",
            }
        },
    ],
)
def test_no_deletion_is_advised_for_a_change_that_a_running_cluster_can_get(
    change: dict[str, object],
) -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        existing_cluster.apply_changes(ClusterSpec(), from_data(change))
    assert raised.value.reason == "KB_IMMUTABLE" and "reset" not in str(raised.value.hint)


@pytest.mark.slow
@pytest.mark.parametrize("change", [CHANGES[0], *map(long, CHANGES[1:])])
def test_down_and_up_apply_an_immutable_setting(change: dict[str, object]) -> None:
    cluster = created("cp-1")
    cluster.run("up", change).require_refusal("KB_IMMUTABLE", *RECREATION)
    cluster.run("down --yes").require_success()
    cluster.run("up", change).require_success()
    assert not cluster.run("up", change).require_success().changed


@pytest.mark.slow
@pytest.mark.parametrize(
    "flags",
    [
        "--pod-network-cidr 10.244.0.0/24",
        long("--pod-network-cidr 10.50.0.0/16,fd00:50::/64 --service-cidr 10.96.0.0/12,fd00:96::/112"),
    ],
    ids=["IPv4", "IPv6"],
)
def test_a_range_for_one_node_gets_a_warning_and_no_join_command(flags: str) -> None:
    centre = DataCentre(has_ipv6=True)
    warned = centre.run(f"init {flags}", on="cp-1").require_success()
    assert "CIDRCapacity" in warned.text and tells_how_to_recreate(warned.text)
    assert "no other Node can join" in warned.text and "join-command" not in warned.text
    assert not warned.out.strip()
    (larger,) = re.findall(r"--pod-network-cidr, such as ([^\s;]+)", warned.text)
    centre.run("reset", on="cp-1", answers="yes\n").require_success()
    again = centre.run(f"init {flags} --pod-network-cidr {larger}", on="cp-1").require_success()
    assert "CIDR" not in again.text
    centre.run(again.out.partition("kubeboot ")[2], on="w-1").require_success()


@pytest.mark.slow
def test_no_deletion_is_advised_during_an_adoption_or_a_restore() -> None:
    cluster = created("cp-1")
    cluster.run(f"backup create saved {PASSPHRASE}").require_success()
    cluster.centre.install("cp-1")
    for site, line in ((cluster, f"restore saved {PASSPHRASE} --yes"), (by_kubeadm("cp-1"), "adopt --yes")):
        report = site.run(line, CHANGES[0])
        report.require_refusal("KB_IMMUTABLE", "omit")
        assert "kubeboot down" not in report.last["hint"]
    site.run("adopt --yes").require_success()
    site.run("up", CHANGES[0]).require_refusal("KB_IMMUTABLE", *RECREATION)


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["", "--single"])
def test_up_is_refused_if_the_planned_nodes_do_not_fit(flag: str) -> None:
    centre = DataCentre()
    refused = centre.run(f"up {flag} --pod-network-cidr 10.244.0.0/24 --config {centre.config('cp-1 w-1')}")
    assert refused.code and "CIDRCapacity" in refused.text and not refused.changes


def filled_range() -> DataCentre:
    """Return a cluster that has refused w-2, and require the advice of each command on the way there."""
    centre = DataCentre()
    assert tells_how_to_recreate(
        centre.run("init --pod-network-cidr 10.244.0.0/23", on="cp-1").require_success().text
    )
    last = join(centre, "w-1").require_success().text
    assert tells_how_to_recreate(last) and "--pod-network-cidr" not in last
    full = join(centre, "w-2").text
    assert "CIDRFull" in full and "cannot grow" in full and tells_how_to_recreate(full)
    assert "node remove" not in full and "delete node" not in full
    return centre


@pytest.mark.slow
def test_a_range_that_fills_up_gets_no_advice_to_remove_a_running_node() -> None:
    assert set(nodes(filled_range())) == {"cp-1", "w-1"}


@pytest.mark.long
def test_every_fix_for_a_range_that_fills_up_can_be_followed() -> None:
    centre = filled_range()
    lost = centre.fork()
    lost["w-1"].power_off()
    lost.wait(120)
    (removal,) = re.findall(r"`sudo kubeboot (node remove \S+)` on a control plane", join(lost, "w-2").text)
    lost.run(removal, on="cp-1", answers="yes\n").require_success()
    join(lost, "w-2").require_success()
    assert set(nodes(lost)) == {"cp-1", "w-2"}

    assert tells_how_to_recreate(centre.run("init --pod-network-cidr 10.244.0.0/16", on="cp-1").text)
    for name in ("w-1", "cp-1"):
        centre.run("reset", on=name, answers="yes\n").require_success()
    centre.run("init --pod-network-cidr 10.244.0.0/16", on="cp-1").require_success()
    for name in ("w-1", "w-2"):
        join(centre, name).require_success()
    assert len(set(filter(None, nodes(centre).values()))) == 3


@pytest.mark.slow
def test_a_cluster_with_a_range_for_one_node_can_still_be_updated_and_restored() -> None:
    centre = DataCentre()
    config = f"--config {centre.config('cp-1', single=False, networking={'podSubnet': '10.244.0.0/24'})}"
    centre.run(f"up {config}").require_success()
    centre.run(f"up {config}").require_success()
    assert not centre.run("init --upload-certs", on="cp-1").require_success().out.strip()
    centre.run(f"backup create site.backup {PASSPHRASE} {config}").require_success()
    centre.install("cp-1")
    centre.run(f"restore site.backup --yes {PASSPHRASE} {config}").require_success()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prefix", "existing", "added"),
    [
        (23, "cp-1", "w-1 w-2"),
        long(22, "cp-1 w-1", "w-2 w-3"),
        long(22, "cp-1 w-1", "w-2 w-3 w-4 w-5"),
        long(22, "cp-1 w-1", "cp-2 cp-3 w-2"),
    ],
)
def test_machines_that_join_in_one_run_share_the_free_pod_ranges(
    prefix: int, existing: str, added: str
) -> None:
    centre, networking = DataCentre(), {"podSubnet": f"10.244.0.0/{prefix}"}
    centre.run(f"up --config {centre.config(existing, networking=networking)}").require_success()
    machines = f"{existing} {added}"
    report = centre.run(f"up --config {centre.config(machines, networking=networking)}")
    excess = max(0, len(machines.split()) - 2 ** (24 - prefix))
    assert bool(report.code) == ("CIDRFull" in report.text) == bool(excess)
    assert all(nodes(centre).values()) and len(nodes(centre)) <= len(machines.split()) - excess
