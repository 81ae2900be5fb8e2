"""The switch between VXLAN and WireGuard, with all invariants: no two Nodes lose each other's pods."""

from __future__ import annotations

import functools
from collections.abc import Callable

import pytest

from kubeboot.components.network import backend_switch, firewall
from kubeboot.components.network.flannel_backends import BY_ENCRYPTION, VXLAN, WIREGUARD, Backend
from kubeboot.engine.journal import STATE_DIR
from kubeboot.host.model import Listener
from kubeboot.operations.up.network_switch.stages import ClusterSwitch
from tests.fakes.datacentre import pod_network
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, Result
from tests.fakes.datacentre.machine import Machine
from tests.fakes.entries import File
from tests.model import facts
from tests.model.commands import Inventory
from tests.model.script import Script
from tests.preflight import seeds
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
OTHER = {"none": "wireguard", "wireguard": "none"}
both_directions = pytest.mark.parametrize("wanted", ["wireguard", long("none")])


class Site(Script):
    def __init__(self, encryption: str = "none", topology: str = "small") -> None:
        super().__init__(topology)
        if encryption != "none":
            self.up(encryption).require_success()

    def up(
        self,
        encryption: str = "",
        kill: int | None = None,
        machines: Inventory | None = None,
        **settings: object,
    ) -> Result:
        flag = f"--network-encryption {encryption}" if encryption else ""
        wants = {facts.ENCRYPTION.fact: encryption == "wireguard"} if encryption else {}
        return self.fleet(f"up {flag}", machines, kill, settings=settings, wants=wants)

    def back_up(self) -> None:
        file = f"saved-{self.centre.next_number()}"
        self.fleet(f"backup create {file} {PASSPHRASE}").require_success()
        self.backup = self.cluster.record(file)

    def restore(self) -> Result:
        machines = self.cluster.members
        self.estate.install("a-cp-1")
        line = f"restore {self.backup.file} {PASSPHRASE}"
        return self.fleet(line, machines, restores=self.backup).require_success()

    def stop_at_probe(self, wanted: str) -> Result:
        self.worker.blocked_ports.add(BY_ENCRYPTION[wanted].ipv4.port)
        return self.up(wanted)

    @property
    def worker(self) -> Machine:
        return self.centre["a-w-1"]

    @property
    def backend(self) -> Backend | None:
        return pod_network.carrier(self.centre["a-cp-1"], self.worker)


@functools.cache
def switched(wanted: str, topology: str) -> tuple[Site, Result]:
    """Return a site that was backed up and then switched, and the result. It is shared, so fork it."""
    site = switched("wireguard", topology)[0].fork() if wanted == "none" else Site("none", topology)
    site.back_up()
    return site, site.up(wanted).require_success()


@functools.cache
def _blocked(wanted: str) -> tuple[Site, Result]:
    site = Site(OTHER[wanted])
    return site, site.stop_at_probe(wanted)


def blocked(wanted: str) -> Site:
    """Return a site whose switch has stopped, because the worker blocks the new port."""
    return _blocked(wanted)[0].fork()


@pytest.mark.parametrize("topology", ["small", *map(long, ("stacked", "dedicated", "adopted"))])
def test_a_cluster_switches_and_returns_without_restarting_anything_else(topology: str) -> None:
    for wanted in ("wireguard", "none"):
        site, result = switched(wanted, topology)
        assert result.disruptions == []
        assert site.backend == BY_ENCRYPTION[wanted]


def test_the_plan_lists_the_stages_and_no_outage() -> None:
    site = Site()
    plan = site.centre.run(f"plan --network-encryption wireguard {site.config()}")
    assert plan.code == 10 and not plan.changes
    assert "through WireGuard (UDP 51820): a-cp-1, a-w-1" in plan.text and "delete flannel.1" in plan.text
    assert "recreates its tunnel" not in plan.text


@both_directions
@pytest.mark.parametrize("every", [long(12), pytest.param(1, marks=pytest.mark.chaos)])
def test_a_killed_switch_resumes_or_goes_back(wanted: str, every: int) -> None:
    changes = Site(OTHER[wanted]).up(wanted).changes
    recorded = [change.subject for change in changes].index("configmaps/kube-system/kubeboot-config")
    assert all(change.subject.startswith((STATE_DIR, "leases/")) for change in changes[:recorded])
    points = [
        n
        for n, change in enumerate(changes, 1)
        if n > recorded and not change.subject.startswith(f"{STATE_DIR}/")
    ]
    for point in points[every - 1 :: every]:
        for choice in ("", OTHER[wanted]):
            site = Site(OTHER[wanted])
            assert site.up(wanted, kill=point).code == KILLED
            site.up(choice).require_success()
            assert site.backend == BY_ENCRYPTION[choice or wanted]


@pytest.mark.long
def test_the_invariants_notice_traffic_that_moves_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site()
    monkeypatch.setattr(ClusterSwitch, "probe", lambda self: None)
    with pytest.raises(AssertionError, match="lost the pods of a-w-1"):
        site.stop_at_probe("wireguard")


@both_directions
def test_a_blocked_port_stops_the_switch_before_traffic_moves(wanted: str) -> None:
    site, result = blocked(wanted), _blocked(wanted)[1]
    assert result.code and f"allow UDP {BY_ENCRYPTION[wanted].ipv4.port} between all Nodes" in result.out
    assert site.backend == BY_ENCRYPTION[OTHER[wanted]]
    assert "switch of networking.encryption" in site.centre.run("status", on="a-cp-1").text
    site.worker.blocked_ports.clear()
    site.up().require_success()
    assert site.backend == BY_ENCRYPTION[wanted]


def test_a_blocked_switch_can_be_abandoned() -> None:
    site = blocked("wireguard")
    site.up(networking={"encryption": None}).require_success()
    assert site.backend == VXLAN


@both_directions
def test_a_node_that_rebooted_during_the_switch_is_reconnected(wanted: str) -> None:
    site = blocked("wireguard")
    site.worker.blocked_ports.clear()
    site.worker.power_off()
    site.worker.power_on()
    site.centre.wait()
    assert site.backend is None
    site.centre.run(f"up --network-encryption {wanted} {site.config()}").require_success()
    assert site.backend == BY_ENCRYPTION[wanted]


def test_a_reset_during_the_switch_removes_the_temporary_rules() -> None:
    site = blocked("wireguard")
    assert site.worker.rule_table
    site.centre.run("reset --yes", on="a-w-1").require_success()
    assert not site.worker.rule_table and backend_switch.NFT_TABLE not in site.worker.nft


def remove_module(machine: Machine) -> None:
    machine.files[seeds.MODULES] = File(machine.content(seeds.MODULES).replace(b"wireguard", b"other"))


FAULTS: dict[str, Callable[[Machine], object]] = {
    "NodesMissing": Machine.power_off,
    "KernelModule-wireguard": remove_module,
    "Port-51820": lambda machine: machine.listener_table.append(Listener("udp", "::", 51820, 7, "vpn")),
}


@pytest.mark.parametrize("finding", FAULTS)
def test_nothing_changes_unless_every_node_can_switch(finding: str) -> None:
    site = Site()
    FAULTS[finding](site.worker)
    result = site.up("wireguard")
    assert result.code and not result.changes
    assert any(finding in line and "a-w-1" in line for line in result.err.splitlines())


def test_init_names_the_command_that_switches() -> None:
    result = Site().centre.run("init --network-encryption wireguard", on="a-cp-1")
    assert result.code and "kubeboot up --network-encryption" in result.text


def test_ipv6_cannot_be_added_in_the_same_run() -> None:
    ranges = {"podSubnet": "10.244.0.0/16,fd00:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"}
    result = Site().up("wireguard", networking=ranges)
    assert "without the IPv6 ranges first" in result.out and not result.changes


@pytest.mark.long
def test_a_new_machine_joins_after_the_switch() -> None:
    site = Site()
    (new,) = site.estate.spares(1)
    site.up("wireguard", machines=site.cluster.members | {new: "worker"}).require_success()
    assert pod_network.carrier(site.centre[new], site.worker) == WIREGUARD


@pytest.mark.long
def test_an_adoption_neither_includes_a_switch_nor_is_undone_after_one() -> None:
    site = Site("none", "kubeadm")
    config = site.config(networking={"encryption": "wireguard"})
    assert "KB_IMMUTABLE" in site.centre.run(f"adopt --yes {config}").text
    site = Site("wireguard", "adopted")
    assert (
        "no longer possible after the switch" in site.centre.run(f"adopt --undo --yes {site.config()}").text
    )


@both_directions
def test_a_restore_gives_surviving_workers_the_backend_of_the_backup(wanted: str) -> None:
    site = switched(OTHER[wanted], "small")[0].fork()
    site.restore()
    assert site.backend == BY_ENCRYPTION[wanted]


@pytest.mark.long
def test_a_backup_from_during_the_switch_is_restored_and_finished() -> None:
    site = blocked("wireguard")
    site.worker.blocked_ports.clear()
    site.back_up()
    assert "cut off until `kubeboot up` finishes the switch" in site.restore().text
    site.up().require_success()
    assert site.backend == WIREGUARD


def test_a_firewall_of_one_machine_is_open_for_both_backends_until_the_end() -> None:
    def run_script(host: Machine) -> None:
        host.files[firewall.STATE] = File(str(host.sha256(firewall.SCRIPT)).encode())

    site = Site()
    site.worker.leave(firewall.SCRIPT)
    site.worker.on_start[firewall.UNIT] = run_script
    site.stop_at_probe("wireguard")
    assert b"udp dport { 8472, 51820 }" in site.worker.content(firewall.SCRIPT)
    site.worker.blocked_ports.clear()
    site.up().require_success()
    assert b"udp dport { 51820 }" in site.worker.content(firewall.SCRIPT)


@pytest.mark.long
def test_the_other_network_settings_change_together_with_the_switch() -> None:
    site = Site()
    for encryption, is_on in (("wireguard", True), ("none", False)):
        gateway = {"gateway": {"nodeAddresses": is_on}}
        site.up(encryption, networking={"restrictPorts": is_on}, addons=gateway).require_success()
        assert bool(site.centre.cluster_of("a-w-1").get("services", "projectcontour/envoy-nodes")) == is_on
