"""A reset removes what Cilium's agent has put on a machine, and nothing else."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.components.network import providers
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.plan import Plan
from kubeboot.host.model import BpfFilter, Chain, IptablesTable, Link, Mount, RoutingRule, Rule
from kubeboot.plans import node_settings
from kubeboot.steps import files
from tests.fakes import commands
from tests.fakes.host import FakeHost
from tests.operations.remove.test_reset import go

pytestmark = pytest.mark.sim

MAPS = "/sys/fs/bpf/tc/globals"
LOCAL = RoutingRule(4, 0, 255)
PROGRAM = BpfFilter("eth0", "ingress", "all", "1", "0x1", "cil_from_netdev-eth0")
RP_FILTER = "net.ipv4.conf.all.rp_filter"


def machine(pod_network: str = "cilium", *, has_bpf: bool = True) -> tuple[FakeHost, dict[str, object]]:
    """Return a machine that is prepared for its pod network, and its state before that."""
    world = commands.a_machine()
    host = world.host
    host.known_facts = dataclasses.replace(host.known_facts, commands=frozenset({"tc"}))
    host.sysctls[RP_FILTER] = "1"
    host.rule_table = [LOCAL]
    for path in ("/sys/fs/bpf", "/etc/sysctl.d"):
        host.mkdir(path)
    host.mount_table += [Mount("bpf", "/sys/fs/bpf", "bpf")] if has_bpf else []
    before = state(host)
    spec = ClusterSpec(networking=Networking.model_validate({"podNetwork": pod_network}))
    node = node_settings.derive(spec, host.facts(), "worker")
    steps = (*files.data_dir_steps(node.name), *providers.of(spec).machine_steps(node))
    assert commands.go(Plan("join", "", steps, {node.name: "worker"}), world).failures == ()
    return host, before


def state(host: FakeHost) -> dict[str, object]:
    tables = ("mount_table", "link_table", "rule_table", "filter_table", "chains", "earlier_rules", "sysctls")
    return {**host.snapshot(), **{name: getattr(host, name).copy() for name in tables}}


def run_agent(host: FakeHost) -> None:
    for path in (
        "/etc/cni/net.d/05-cilium.conflist",
        "/opt/cni/bin/cilium-cni",
        "/run/cilium/state/nodes.json",
        "/run/xtables.lock",
        "/sys/fs/bpf/cilium/socketlb/links/cgroup/cil_sock4_connect",
        f"{MAPS}/cilium_calls_netdev_00002",
    ):
        host.write(path, b"cilium")
    host.write("/etc/sysctl.d/99-zzz-override_cilium.conf", f"{RP_FILTER} = 0\n".encode())
    host.sysctls[RP_FILTER] = "0"
    if not any(mount.fstype == "bpf" for mount in host.mount_table):
        host.mount_table.append(Mount("bpf", "/sys/fs/bpf", "bpf"))
    host.mkdir("/run/cilium/cgroupv2")
    host.mount_table.append(Mount("none", "/run/cilium/cgroupv2", "cgroup2"))
    for name in ("cilium_host", "cilium_net", "cilium_vxlan", "lxc_health", "lxc0123456789ab"):
        host.link_table[name] = Link(name)
    host.filter_table.append(PROGRAM)
    host.rule_table = [RoutingRule(4, 9, 2004, "fwmark 0x200/0xf00"), RoutingRule(4, 100, 255)]
    host.chains += [Chain("ip", "filter", "CILIUM_INPUT"), Chain("ip", "filter", "OLD_CILIUM_INPUT")]
    feeder = 'counter packets 1 bytes 60 jump CILIUM_INPUT comment "cilium-feeder: CILIUM_INPUT"'
    host.earlier_rules.append(Rule("ip", "filter", "INPUT", feeder, "7"))


@pytest.mark.parametrize("has_bpf", [True, False])
def test_the_machine_is_as_it_was(has_bpf: bool) -> None:
    host, before = machine(has_bpf=has_bpf)
    run_agent(host)
    assert go(host)[0].failures == ()
    assert state(host) == before


def test_what_belongs_to_other_software_is_kept() -> None:
    host, _ = machine(has_bpf=False)
    run_agent(host)
    theirs = dataclasses.replace(PROGRAM, handle="0x2", name="shaper")
    host.filter_table.append(theirs)
    host.link_table["lxcbr0"] = Link("lxcbr0")
    host.write(f"{MAPS}/shaper", b"")
    host.write("/etc/cni/net.d/87-lab.conflist.cilium_bak", b'{"name": "lab"}')
    rules = ("INPUT -j mine", 'INPUT -m comment --comment "cilium-feeder: CILIUM_INPUT" -j CILIUM_INPUT')
    host.iptables_tables = [IptablesTable("ip6tables-legacy", "filter", ("mine", "CILIUM_INPUT"), rules)]
    assert go(host)[0].failures == ()
    assert host.filter_table == [theirs]
    assert "lxcbr0" in host.link_table
    assert host.listdir(MAPS) == ("shaper",)
    assert [mount.point for mount in host.mounts()] == ["/", "/sys/fs/bpf"]
    assert host.listdir("/etc/cni/net.d") == ("87-lab.conflist",)
    assert host.iptables_tables == [IptablesTable("ip6tables-legacy", "filter", ("mine",), rules[:1])]


def test_the_maps_stay_while_their_programs_cannot_be_detached_and_the_next_reset_finishes() -> None:
    host, before = machine()
    run_agent(host)
    with_tc = host.known_facts
    host.known_facts = dataclasses.replace(with_tc, commands=frozenset())
    [failure] = go(host)[0].failures
    assert "tc is not on the PATH" in failure.message
    assert host.listdir(MAPS)
    host.known_facts = with_tc
    assert go(host)[0].failures == ()
    assert state(host) == before


def test_the_machine_never_lacks_a_rule_for_its_own_addresses() -> None:
    host, _ = machine()
    run_agent(host)
    delete = host.delete_routing_rule

    def delete_and_check(rule: RoutingRule) -> None:
        delete(rule)
        assert any(each.table == 255 for each in host.rule_table)

    host.delete_routing_rule = delete_and_check  # type: ignore[method-assign]
    assert go(host)[0].failures == ()


def test_a_cilium_that_the_user_has_installed_is_left_alone() -> None:
    host, _ = machine("none")
    run_agent(host)
    go(host)
    assert "cilium_host" in host.link_table
    assert host.listdir(MAPS)
