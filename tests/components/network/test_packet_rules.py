"""Packet rules removed by a firewall: the step that detects this, and the script that restores them."""

from __future__ import annotations

import dataclasses
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.base import templating
from kubeboot.components.network import packet_rules
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, NetworkPolicies
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Process
from kubeboot.kube.clients.api import NoApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NODE = NodeSettings("worker-1", "192.0.2.21", "worker")
TABLES = [("ip", "kube-proxy"), ("ip", "flannel-ipv4"), ("inet", "kube-network-policies")]
POD = "/kubepods.slice/kubepods-pod1.slice/cri-containerd-1.scope"


def running(spec: ClusterSpec = ClusterSpec()) -> tuple[FakeHost, Step]:  # noqa: B008 - frozen
    """Return a machine with running pods, and the step that maintains their rules."""
    host = FakeHost("worker-1")
    *written, service = packet_rules.steps(spec, NODE)
    for step in written:
        converges(step, host)
    service.apply(Target(host, NoApi()), Values())
    host.nft += TABLES
    for pid, name in enumerate(("kube-proxy", "flanneld", "netpol"), 100):
        host.process_table[pid] = Process(pid, name, POD)
    return host, service


def test_a_machine_with_all_its_rules_needs_no_change() -> None:
    host, service = running()
    assert service.check(Target(host, NoApi()).view, Values()) == Ok()


def test_rules_that_were_flushed_are_found_and_restored_by_the_same_command() -> None:
    host, service = running()
    target = Target(host, NoApi())
    host.nft.clear()
    found = service.check(target.view, Values())
    assert found == Drift(
        "restore the packet rules of kube-proxy, flanneld, netpol, which were removed", "change"
    )
    assert service.settle is not None
    assert "kube-proxy" in (service.settle.unmet_reason(target.view, Values()) or "")
    host.on_start[packet_rules.UNIT] = lambda host: host.nft.extend(TABLES)
    service.apply(target, Values())
    assert service.check(target.view, Values()) == Ok()
    assert service.settle.unmet_reason(target.view, Values()) is None


def test_no_table_is_expected_from_a_component_that_writes_none() -> None:
    spec = ClusterSpec(kube_proxy={"mode": "iptables"}, network_policies=NetworkPolicies(enforced=False))
    host, service = running(spec)
    host.nft[:] = [("ip", "flannel-ipv4")]
    assert service.check(Target(host, NoApi()).view, Values()) == Ok()


def test_processes_of_another_cluster_in_a_container_on_the_machine_are_ignored() -> None:
    host, service = running()
    host.nft.clear()
    for pid, process in host.process_table.items():
        host.process_table[pid] = dataclasses.replace(process, cgroup=f"/docker/1{POD}")
    assert service.check(Target(host, NoApi()).view, Values()) == Ok()


def test_machines_without_pods_have_no_such_service() -> None:
    assert packet_rules.steps(ClusterSpec(), dataclasses.replace(NODE, role="etcd")) == ()


# --- the script, against an nft that keeps its tables in a file


NFT = """#!/bin/sh
case "$*" in
    "list chains") sed 's/$/ {\\n\\tchain first {\\n\\t}\\n}/' tables; echo >>listed ;;
    "monitor tables") touch monitors; exec tail -n +1 -f events ;;
esac
"""
RULES = "table ip kube-proxy\ntable ip flannel-ipv4\ntable inet kube-network-policies\n"


@dataclasses.dataclass
class Machine:
    """A directory with a fake nft, and the script that runs in that directory."""

    root: Path
    script: subprocess.Popen[bytes] | None = None
    programs: list[subprocess.Popen[bytes]] = dataclasses.field(default_factory=list)

    def start(self, *writers: str, patience: int = 0, shared: str = "", cilium: str = "kb-agent") -> None:
        path = self.root / "restore"
        text = templating.read("kube-proxy/restore-packet-rules.sh").replace("cilium-agent", cilium)
        path.write_text(re.sub("/var/run/cilium/state/|/proc/net/", "", text))
        env = {"PATH": f"{self.root}:{os.environ['PATH']}", "KUBEBOOT_RULES_PATIENCE": str(patience)}
        env["KUBEBOOT_LABEL_RULES"] = "add table inet labels"
        env["KUBEBOOT_TABLE_EVENTS"] = shared
        with (self.root / "said").open("wb") as said:
            self.script = subprocess.Popen(
                ["sh", str(path), *writers], cwd=self.root, env=env, stdout=said, start_new_session=True
            )

    def program(self, name: str) -> subprocess.Popen[bytes]:
        """Start a process with this name, which must be unique among all tests."""
        shutil.copy("/bin/sleep", self.root / name)
        self.programs.append(subprocess.Popen([str(self.root / name), "60"]))
        return self.programs[-1]

    def flush(self, left: str = "") -> None:
        """Flush the tables, as nftables.service does when it stops."""
        (self.root / "tables").write_text(left)
        with (self.root / "events").open("a") as events:
            events.write("delete table ip kube-proxy\n")

    def said(self) -> str:
        return (self.root / "said").read_text()

    def told(self) -> str:
        """Return the logged arguments of systemctl."""
        path = self.root / "told"
        return path.read_text() if path.exists() else ""


def until(holds: Callable[[], bool], seconds: float = 10.0) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.02)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    made = Machine(tmp_path)
    for name, text in (("nft", NFT), ("systemctl", '#!/bin/sh\necho "$*" >>told\n')):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "tables").write_text(RULES)
    (tmp_path / "events").write_text("")
    yield made
    if made.script is not None:
        os.killpg(made.script.pid, 9)
        made.script.wait()
    for program in made.programs:
        program.kill()
        program.wait()


@pytest.mark.needs("linux")
def test_a_process_whose_table_is_flushed_is_terminated_and_the_firewall_is_reopened(
    machine: Machine,
) -> None:
    loser, other = machine.program("kb-proxy-1"), machine.program("kb-flannel-1")
    machine.start("kb-proxy-1:kube-proxy", "kb-flannel-1:flannel-ipv4")
    time.sleep(0.3)
    assert loser.poll() is None, "nothing is missing"
    machine.flush("table ip flannel-ipv4\n")
    until(lambda: loser.poll() is not None)
    until(lambda: "try-reload-or-restart kubeboot-firewall.service" in machine.told())
    assert other.poll() is None
    assert machine.said() == "restarting kb-proxy-1: its packet rules were removed\n"


@pytest.mark.needs("linux")
def test_rules_that_were_flushed_before_the_script_started_are_restored_too(machine: Machine) -> None:
    loser = machine.program("kb-proxy-2")
    machine.flush()
    machine.start("kb-proxy-2:kube-proxy")
    until(lambda: loser.poll() is not None)


@pytest.mark.needs("linux")
def test_a_program_that_has_never_written_its_table_is_terminated_only_once(machine: Machine) -> None:
    first = machine.program("kb-proxy-3")
    machine.flush()
    machine.start("kb-proxy-3:kube-proxy")
    until(lambda: first.poll() is not None)
    second = machine.program("kb-proxy-3")
    machine.flush()
    time.sleep(0.3)
    assert second.poll() is None
    machine.flush(RULES)
    time.sleep(0.3)
    machine.flush()
    until(lambda: second.poll() is not None)


@pytest.mark.needs("linux")
def test_a_process_that_waits_for_the_api_server_before_writing_its_table_is_left_alone(
    machine: Machine,
) -> None:
    machine.flush()
    machine.start("kb-proxy-5:kube-proxy")
    time.sleep(0.3)
    waiting = machine.program("kb-proxy-5")
    machine.flush()
    time.sleep(0.3)
    assert waiting.poll() is None


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    ("chain", "installs_rules", "legacy_tables", "is_restarted"),
    [
        ("KUBE-FIREWALL", True, "", True),
        ("CILIUM_POST_nat", True, "", False),
        ("OLD_CILIUM_POST_nat", True, "", False),
        ("KUBE-FIREWALL", False, "", False),
        ("KUBE-FIREWALL", True, "nat\n", False),
    ],
)
def test_ciliums_agent_is_restarted_only_for_rules_that_it_has_lost(
    machine: Machine, chain: str, installs_rules: bool, legacy_tables: str, is_restarted: bool
) -> None:
    (machine.root / "agent-runtime-config.json").write_text(json.dumps({"InstallIptRules": installs_rules}))
    (machine.root / "ip_tables_names").write_text(legacy_tables)
    machine.flush(f"table ip nat {{\n\tchain {chain}\n")
    agent, last = f"kb-a-{os.getpid()}", f"kb-z-{os.getpid()}"
    for name in (agent, last):
        machine.program(name)
    machine.start(f"{agent}:CILIUM_POST_nat", f"{last}:lost", cilium=agent)
    until(lambda: last in machine.said())
    assert (agent in machine.said()) == is_restarted


@pytest.mark.needs("linux")
def test_a_process_that_has_just_started_gets_time_to_write_its_table(machine: Machine) -> None:
    starting = machine.program("kb-proxy-4")
    machine.flush()
    machine.start("kb-proxy-4:kube-proxy", patience=2)
    time.sleep(0.3)
    assert starting.poll() is None
    machine.flush(RULES)
    time.sleep(2)
    assert starting.poll() is None


@pytest.mark.slow
@pytest.mark.needs("linux")
def test_the_monitor_of_the_port_restriction_is_used_only_while_that_runs(machine: Machine) -> None:
    owner, first, second = map(machine.program, ("kb-ports", "kb-shared-1", "kb-shared-2"))
    shared, listed = machine.root / "shared", machine.root / "listed"
    shared.write_text(f"{owner.pid}\n")
    machine.start("kb-shared-1:kube-proxy", "kb-shared-2:flannel-ipv4", shared=str(shared))
    until(lambda: listed.exists() and len(listed.read_text()) == 2)
    machine.flush("table ip flannel-ipv4\n")
    with shared.open("a") as events:
        events.write("\n")
    first.wait(10)
    assert not (machine.root / "monitors").exists()
    owner.kill()
    owner.wait()
    until((machine.root / "monitors").exists)
    machine.flush()
    second.wait(10)


@pytest.mark.needs("linux")
@pytest.mark.slow
def test_of_two_processes_the_newer_is_restarted(machine: Machine) -> None:
    """The enforcer's successor stays without a table if its terminating predecessor still had the queue."""
    older = machine.program("kb-netpol-2")
    time.sleep(1.1)  # Ages are whole seconds.
    newer = subprocess.Popen([str(machine.root / "kb-netpol-2"), "60"])
    machine.programs.append(newer)
    machine.start("kb-netpol-2:kube-network-policies-2")
    until(lambda: newer.poll() is not None)
    assert older.poll() is None
