"""`up --install-packages` and `plan` with real preflight checks on fake machines of several OS families."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import Event, HostFinished, StepFinished
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import execute
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import Facts, Nic
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.operations.up import apply, plan
from kubeboot.operations.up.create import NewCluster
from tests.fakes.distributions import DEBIAN, LEAP, ROCKY, boot, change_facts, installations, provides
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.fakes.typed import read

pytestmark = [pytest.mark.sim, pytest.mark.slow]

IMAGES = {"cp-1": DEBIAN, "cp-2": ROCKY, "w-1": LEAP}
ALL = {
    "cp-1": ["apt-get kmod nftables openssl"],
    "cp-2": [" ".join(("dnf", *ROCKY.packages))],
    "w-1": ["zypper gawk nftables"],
}


class Fleet:
    """Three new machines. `up` stops once they are prepared."""

    def __init__(self) -> None:
        self.hosts: dict[str, FakeHost] = {}
        self.told: list[Event] = []
        self.prepared: set[str] = set()
        for number, (name, image) in enumerate(IMAGES.items(), 11):
            address = f"192.0.2.{number}"
            nics = (Nic("eth0", (f"{address}/24",)),)
            facts = Facts(name, f"{number:032x}", nics=nics, default_nic="eth0", default_source=address)
            self.hosts[name] = boot(FakeHost(name, facts), image)

    def run(self, command: Any, spec: ClusterSpec | None = None, **options: Any) -> dict[str, HostFinished]:
        machines = tuple(
            Machine(name, frozenset({"worker" if name == "w-1" else "control_plane"})) for name in self.hosts
        )
        given = FleetOptions(spec or ClusterSpec(), Inventory("hosts.ini", machines), **options)
        command(given, self.told.append, lambda machine: self.hosts[machine.name])
        return {event.host: event for event in self.told if isinstance(event, HostFinished)}

    def work(self, task: Task) -> HostFinished:
        assert "nft" in task.machine.host.facts().commands
        self.prepared.add(task.name)
        return HostFinished(task.name, "changed", changed=1)

    @property
    def installed(self) -> dict[str, list[str]]:
        return {name: found for name, host in self.hosts.items() if (found := installations(host))}


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Fleet:
    made = Fleet()
    monkeypatch.setattr(ArtifactSources, "source", lambda self, arch: FakeSource())
    monkeypatch.setattr(execute.TaskRunner, "run", lambda self, task, stage: made.work(task))
    monkeypatch.setattr(NewCluster, "join_machines", lambda self: None)
    return made


def test_each_machine_uses_its_own_package_manager_while_it_is_locked(fleet: Fleet) -> None:
    locked: set[str] = set()

    def install(host: FakeHost) -> None:
        provides("nft")(host)
        locked.update({host.name} if journal.LOCK in host.locks else ())

    for host in fleet.hosts.values():
        host.repository["nftables"] = install
    results = fleet.run(apply.up, install_packages=True)
    assert fleet.installed == ALL and fleet.prepared == locked == set(IMAGES)
    assert results["cp-1"].changed == 2


def test_without_the_flag_nothing_is_installed(fleet: Fleet) -> None:
    assert fleet.run(apply.up)["cp-1"].reason == "KB_PREFLIGHT"
    assert fleet.installed == {} and "--install-packages" in str(fleet.told)


@pytest.mark.parametrize(
    ("unfit", "others"), [("cp-1", []), ("cp-2", ["cp-1", "w-1"]), ("w-1", ["cp-1", "cp-2"])]
)
def test_nothing_is_installed_where_another_error_stops_the_run(
    fleet: Fleet, unfit: str, others: list[str]
) -> None:
    change_facts(fleet.hosts[unfit], swap=("/swapfile",))
    assert fleet.run(apply.up, install_packages=True)[unfit].reason == "KB_PREFLIGHT"
    assert list(fleet.installed) == others


@pytest.mark.parametrize(("broken", "prepared"), [("cp-1", set()), ("w-1", {"cp-1", "cp-2"})])
def test_a_package_manager_failure_fails_its_machine(fleet: Fleet, broken: str, prepared: set[str]) -> None:
    fleet.hosts[broken].repository.clear()
    result = fleet.run(apply.up, install_packages=True)[broken]
    assert (result.state, result.reason) == ("failed", "KB_PACKAGES")
    assert fleet.prepared == prepared and fleet.hosts[broken].changes == []


def test_a_machine_is_checked_again_with_its_new_tools(fleet: Fleet) -> None:
    def reveal(host: FakeHost) -> None:
        provides("nft")(host)
        host.nft.append(("ip", "kube-proxy"))

    fleet.hosts["w-1"].repository["nftables"] = reveal
    result = fleet.run(apply.up, install_packages=True)["w-1"]
    assert result.reason == "KB_PREFLIGHT" and "packages were installed" in result.message
    assert "w-1" not in fleet.prepared


def test_plan_shows_the_step_and_changes_nothing(fleet: Fleet) -> None:
    fleet.run(plan.plan, install_packages=True)
    steps = [event for event in fleet.told if isinstance(event, StepFinished)]
    shown = {step.host: [step.summary.replace(" install", "")] for step in steps if "packages/" in step.step}
    assert shown == ALL and all(host.changes == [] for host in fleet.hosts.values())


@pytest.mark.parametrize(
    ("has_wget", "packages"), [(False, "curl gawk nftables tar"), (True, "gawk nftables tar")]
)
def test_a_machine_that_downloads_needs_tar_and_curl_or_wget(
    fleet: Fleet, has_wget: bool, packages: str
) -> None:
    host = fleet.hosts["w-1"]
    change_facts(host, commands=host.facts().commands - {"tar", "curl"} | ({"wget"} if has_wget else set()))
    host.repository |= {"tar": provides("tar"), "curl": provides("curl")}
    fleet.run(apply.up, read("artifacts: {delivery: fetch}").spec, install_packages=True)
    assert fleet.installed["w-1"] == [f"zypper {packages}"]


@pytest.mark.parametrize("flag", [True, False])
def test_a_machine_without_ip_gets_it_before_its_addresses_are_read(fleet: Fleet, flag: bool) -> None:
    host = fleet.hosts["cp-1"]
    facts = host.facts()

    def install(host: FakeHost) -> None:
        host.known_facts = dataclasses.replace(facts, commands=host.known_facts.commands | {"ip"})

    host.repository["iproute2"] = install
    change_facts(host, commands=facts.commands - {"ip"}, nics=(), default_nic="", default_source="")
    if flag:
        assert fleet.run(apply.up, install_packages=True)["cp-1"].state == "changed"
        assert fleet.installed["cp-1"] == ["apt-get iproute2 kmod nftables openssl"]
    else:
        with pytest.raises(errors.PreflightFailed) as caught:
            fleet.run(apply.up)
        assert caught.value.host == "cp-1" and "apt-get install iproute2" in (caught.value.output or "")
        assert fleet.installed == {}
