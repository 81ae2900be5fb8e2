"""Every command that disrupts machines obeys their pools' limits and health checks."""

from __future__ import annotations

import dataclasses
import json
import random
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from tests.fakes.datacentre.centre import Disruptions, roles
from tests.fakes.datacentre.clusters import NEW, WORKERS, Cluster, Report, created
from tests.fakes.datacentre.copies import built_once
from tests.fleet.workloads.scenes import LIMIT, start, web
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
SECRET = "ceph health --password=hunter2"
STORAGE = {"storage": {"healthCheck": SECRET, "maxUnavailable": 1}}
MEMBERS = {"w-2": ["storage"], "w-3": ["storage"]}
RESTART = {"kubelet": {"maxPods": 60}}
DRAIN = {"kubelet": {"cpuManagerPolicy": "static", "reservedSystemCPUs": "0"}}
IPV6 = {
    "networking": {"podSubnet": "10.244.0.0/16,fd00:1::/56", "serviceSubnet": "10.96.0.0/12,fd00:2::/112"}
}


@dataclasses.dataclass
class Site:
    """A cluster, its Cluster file, and the checks that have run."""

    cluster: Cluster
    pools: Mapping[str, Any]
    members: Mapping[str, Sequence[str]]
    calls: list[tuple[str, str]] = dataclasses.field(default_factory=list)

    def __post_init__(self) -> None:
        for name in self.cluster.names:
            self.cluster[name].outdated = ("kernel",)
        self.cluster.centre.shell = lambda command, machine: self.calls.append((machine, command)) or (0, "")

    def file(self, **settings: object) -> str:
        centre = self.cluster.centre
        hosts = [
            {"name": name, "role": role, "address": centre[name].address, "pools": self.members.get(name, [])}
            for name, role in roles(self.cluster.machines).items()
        ]
        return centre.config("", **{"pools": self.pools, "hosts": hosts, **settings})

    def run(self, line: str, settings: Mapping[str, Any] | None = None, **more: Any) -> Report:
        return self.cluster.run_on("workstation", f"{line} --config {self.file(**settings or {})}", **more)

    def run_without_pools(self, line: str, settings: Mapping[str, Any] | None = None) -> Report:
        """The file still puts the machines into their pools, which keep what the cluster has stored."""
        marked = {name: {**pool, "healthCheck": "***"} for name, pool in self.pools.items()}
        return self.run(line, {**(settings or {}), "pools": marked})


def pooled(machines: str, pools: Mapping[str, Any], members: Mapping[str, Sequence[str]]) -> Site:
    """Return a cluster whose machines `up` has put into these pools, without running a check."""
    site = Site(created(machines), pools, members)
    site.run("up").require_success()
    assert not site.calls
    return site


@built_once
def _storage() -> Cluster:
    return pooled(WORKERS, STORAGE, MEMBERS).cluster


def storage() -> Site:
    return Site(_storage(), STORAGE, MEMBERS)


COMMANDS = [
    ("os reboot", {}),
    long("up", RESTART),
    long("up", DRAIN),
    long("os upgrade", {}),
    long(f"upgrade apply {NEW}", {}),
    long("up --yes", {"kubernetesVersion": NEW}),
    long("up --yes", IPV6),
    long("up --network-encryption wireguard", {}),
    long("certs rotate-ca sa", {}),
    long("certs rotate-ca ca", {}),
]


@pytest.mark.parametrize(("line", "settings"), COMMANDS)
def test_a_command_needs_the_check_and_runs_it_for_its_pool_only(line: str, settings: Any) -> None:
    site = storage()
    site.run_without_pools(line, settings).require_refusal("KB_HEALTH_CHECK", "storage", "--health-check")
    assert "needs a health check" in site.run_without_pools(f"{line} --dry-run", settings).out
    preview = site.run(f"{line} --dry-run", settings)
    assert "the health check of the pool storage would run before w-2, w-3" in preview.out and not site.calls
    report = site.run(line, settings).require_success()
    assert set(site.calls) == {("w-2", SECRET), ("w-3", SECRET)}
    assert "hunter2" not in preview.text + report.text + json.dumps(site.cluster.store.list("configmaps"))


def test_a_command_in_the_cluster_is_never_run_and_the_flag_stands_in() -> None:
    site = storage()
    planted = {"pools.yaml": json.dumps({"storage": {"healthCheck": "planted"}})}
    site.cluster.patch("configmaps", "kube-system/kubeboot-config", data=planted)
    site.cluster.run_on("workstation", "os reboot --from cp-1").require_refusal("KB_HEALTH_CHECK")
    site.cluster.run_on("workstation", "os reboot --from cp-1 --limit w-1").require_success()
    site.cluster.run_on(
        "workstation", "os reboot --from cp-1 --limit w-2 --health-check own"
    ).require_success()
    assert site.calls == [("w-2", "own")]


def test_plan_predicts_the_refusal_and_up_joins_nobody_before_it() -> None:
    site = storage()
    site.cluster = site.cluster.only(f"{WORKERS} w-4")
    assert site.run_without_pools("plan", RESTART).code == 1
    assert site.run_without_pools("plan --health-check true", RESTART).code == 10
    site.run_without_pools("up", RESTART).require_refusal("KB_HEALTH_CHECK")
    site.run_without_pools("up").require_success()
    assert not site.calls


def test_a_removal_needs_the_check_unless_it_is_forced() -> None:
    site = storage()
    site.cluster.run_on("cp-1", "node remove w-2").require_refusal("KB_HEALTH_CHECK", "--health-check")
    assert "needs a health check" in site.cluster.run_on("cp-1", "node remove w-2 --dry-run").out
    site.cluster.run_on("cp-1", "node remove w-1").require_success()
    site.cluster.run_on("cp-1", "node remove w-2 --force").require_success()
    site.cluster = site.cluster.only("cp-1")
    site.run_without_pools("up --remove w-1,w-2,w-3").require_refusal("KB_HEALTH_CHECK", "w-3")
    site.run("up --remove w-1,w-2,w-3").require_success()
    assert site.calls == [("w-3", SECRET)]


@pytest.mark.long
def test_a_machine_has_the_check_of_a_pool_until_it_has_left() -> None:
    site = storage()
    site.members, passing = {"w-2": ["storage"]}, site.cluster.centre.shell
    site.cluster.centre.shell = lambda _, machine: (int(machine == "w-3"), "")
    assert site.run(f"up {LIMIT}", RESTART).failures == {"w-3": "KB_HEALTH_CHECK"}
    site.cluster.centre.shell = passing
    site.run("up", RESTART).require_success()
    site.run("os reboot --limit w-3").require_success()
    assert site.calls == [("w-3", SECRET)]


@pytest.mark.long
def test_only_up_drops_a_check() -> None:
    site = storage()
    site.pools = {"storage": {}}
    site.run("os reboot").require_refusal("KB_HEALTH_CHECK")
    site.run("up", RESTART).require_success()
    site.run("os reboot").require_success()
    assert not site.calls


@pytest.mark.long
def test_rollbacks_repairs_and_down_need_no_check() -> None:
    site = storage()
    site.run(f"upgrade apply {NEW}").require_success()
    site.run("certs rotate-ca sa --until sign").require_success()
    site.calls.clear()
    site.cluster["w-2"].stop("kubelet.service")
    site.cluster.centre.wait(90)
    for line in ("certs rotate-ca sa --undo", "up", "upgrade abort", "down --yes"):
        site.run_without_pools(line).require_success()
    assert not site.calls


@pytest.mark.long
def test_commands_on_the_machine_itself_need_the_check() -> None:
    pools = {"all": {"healthCheck": SECRET}}
    site = pooled("cp-1 w-1", pools, {})
    cluster, changed = site.cluster, site.cluster.centre.config("", **RESTART)
    join = (
        cluster.run_on("cp-1", "token create --print-join-command")
        .last["joinCommand"]
        .partition("kubeboot ")[2]
    )
    for machine, line in (("cp-1", f"init --config {changed}"), ("w-1", join)):
        cluster.run_on(machine, line).require_refusal("KB_HEALTH_CHECK", "all")
        cluster.run_on(machine, f"{line} --health-check own").require_success()
        cluster.run_on(machine, line).require_success()
    cluster.run_on("cp-1", f"upgrade apply {NEW}").require_refusal("KB_HEALTH_CHECK")
    cluster.run_on("cp-1", f"upgrade apply {NEW} --health-check own").require_success()
    cluster.run_on("w-1", "upgrade node").require_refusal("KB_HEALTH_CHECK")
    cluster.run_on("w-1", "upgrade node --health-check own").require_success()
    assert [command for _, command in site.calls] == 4 * ["own"]


def test_a_change_reaches_one_machine_of_each_pool_first_and_a_failure_stops_it() -> None:
    members = {"w-1": ["a"], "w-2": ["a"], "w-3": ["b"], "w-4": ["b"]}
    site = pooled(f"{WORKERS} w-4", {"a": {}, "b": {}}, members)
    site.cluster["w-3"].fail_at("/var/lib/kubelet/config.yaml")
    states = site.run("up", RESTART).states
    assert [states[name] for name in members] == ["changed", "skipped", "failed", "skipped"]


@pytest.mark.parametrize("seed", [0, *map(long, range(1, 16))])
def test_generated_runs_obey_all_pools(seed: int) -> None:
    dice, workers = random.Random(seed), [f"w-{number}" for number in range(1, 7)]  # noqa: S311
    members = {name: dice.sample("abc", dice.choice((0, 1, 1, 2))) for name in workers}
    shares = {pool: dice.choice((1, 2, 3, "50%")) for pool in "abc"}
    pools = {
        pool: {"maxUnavailable": share, "healthCheck": f"check {pool}"} for pool, share in shares.items()
    }
    site = pooled(" ".join(("cp-1", *workers)), pools, members)
    cluster = start(site.cluster, *dice.choice(((), (web(12),))))
    flag = dice.choice(("", "--max-unavailable 2", "--max-unavailable 6"))
    line, settings = dice.choice(
        ((f"os reboot {flag}", {}), (f"upgrade apply {NEW} {flag}", {}), ("up", DRAIN))
    )
    seen: set[frozenset[str]] = set()

    def listen(_: Any) -> None:
        seen.add(frozenset(cluster.cordoned))
        for name in cluster.cordoned:
            assert {(name, f"check {pool}") for pool in members.get(name, ())} <= set(site.calls)

    site.run(line, settings, listen=listen, kill_after=Disruptions(dice.randint(3, 25)))
    cluster.centre.wait(90)
    site.run(line, settings, listen=listen).require_success()
    for pool, share in shares.items():
        own = {name for name in workers if pool in members[name]}
        limit = max(1, len(own) // 2) if share == "50%" else int(share)
        assert max(len(own & each) for each in seen) <= limit, (pool, members, seen)
    assert set().union(*seen) >= set(workers) and not cluster.cordoned
    assert {(name, command[-1]) for name, command in site.calls} == {
        (n, p) for n in workers for p in members[n]
    }


@pytest.mark.long
def test_a_machine_that_joins_a_pool_by_itself_has_its_check() -> None:
    site = storage()
    cluster = site.cluster
    join = cluster.run_on("cp-1", "token create --print-join-command").last["joinCommand"]
    cluster.run_on("w-4", f"{join.removeprefix('kubeboot ')} --pool storage").require_success()
    cluster.run_on("cp-1", "node remove w-4").require_refusal("KB_HEALTH_CHECK")
    cluster.run_on("workstation", "os reboot --from cp-1 --limit w-4").require_refusal("KB_HEALTH_CHECK")


@pytest.mark.parametrize(
    ("change", "is_disruptive"),
    [
        ({"sysctls": {"vm.max_map_count": 262144}}, True),
        long({"taints": [{"key": "storage", "effect": "NoExecute"}]}, True),
        long({"kubelet": {"maxPods": 60}}, True),
        long({"files": [{"path": "/etc/app.conf", "content": "a\n", "restart": "app"}]}, True),
        ({"maxUnavailable": 2}, False),
    ],
)
def test_a_change_that_can_disturb_pods_and_its_undo_wait(change: Any, is_disruptive: bool) -> None:
    site = storage()
    for name in MEMBERS:
        site.cluster[name].write("/etc/systemd/system/app.service", b"[Service]\nExecStart=/bin/app\n")
        site.cluster[name].daemon_reload()
        site.cluster[name].start("app.service")
    for pool in ({**STORAGE["storage"], **change}, STORAGE["storage"]):
        site.pools, site.calls[:] = {"storage": pool}, []
        site.run("up").require_success()
        assert site.calls == is_disruptive * [("w-2", SECRET), ("w-3", SECRET)]
