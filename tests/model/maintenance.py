"""One random maintenance of a cluster whose applications change meanwhile. Its seed makes all choices."""

from __future__ import annotations

import collections
import dataclasses
import functools
import random
from collections.abc import Callable, Iterator
from typing import Any

from tests.fakes.api import merge
from tests.fakes.datacentre import applications, faults, pods
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import Cluster, Report
from tests.fakes.datacentre.threads import Threads
from tests.fleet.workloads import scenes
from tests.fleet.workloads.scenes import Operation
from tests.model import happenings
from tests.model.session import require_none
from tests.model.shares import TIMEOUT, Referee
from tests.model.timeline import Timeline

REPEAT = "pytest -s tests/model/test_maintenance.py --chaos -m chaos"
UNDRAINED = Operation("os reboot --no-drain")
_REMOVALS = (scenes.REMOVE, Operation("up --yes", machines="cp-1 w-3 w-4"))
_OPERATIONS = (
    *5 * [scenes.REBOOT], *2 * [UNDRAINED, scenes.UPGRADE], scenes.UPDATE, scenes.RESTART, scenes.PATCH,
    *_REMOVALS,
)  # fmt: skip
_NAMES = ("blog", "cart", "mail", "shop")
_MOVABLE = ("small", "small", "small", "large", "budget", "stateful", "database", "canary", "daemon")
_TIED = ("apart", "local", "together", "shared volume", "two nodes", "one node")
"""A removal would leave these without a place."""


@dataclasses.dataclass(frozen=True)
class _Application:
    name: str
    shape: str
    kind: str


class Maintenance:
    def __init__(self, seed: int) -> None:
        self.dice = dice = random.Random(seed)  # noqa: S311
        self.operation = dice.choice(_OPERATIONS)
        self.workers = [f"w-{number + 1}" for number in range(dice.choice((4, 4, 6)))]
        has_batches = self.operation.line.startswith(("os", "upgrade"))
        self.max_unavailable = dice.choice((1, 2, 3, 5)) if has_batches else 1
        self.options = f"--max-unavailable {self.max_unavailable}" * has_batches
        self.cluster: Cluster = self.operation.cluster(machines=" ".join(("cp-1", *self.workers)))
        self.applications: list[_Application] = []
        self._budgeted: list[str] = []
        self.log = [f"{self.operation} {self.options} with {len(self.workers)} workers"]
        self.counts: collections.Counter[str] = collections.Counter()

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    @property
    def _changing(self) -> list[_Application]:
        """A single new replica of an application with a shared volume could land on the wrong Node."""
        return [each for each in self.applications if each.shape != "shared volume"]

    # --- before the command ---

    def prepare(self) -> None:
        cluster, is_removal = self.cluster, self.operation in _REMOVALS
        for name in self.workers:
            if self.chance(0.2):
                cluster[name].clock_skew = self.dice.choice((-3600, -25, 25, 3600))
                self.log.append(f"the clock of {name} is {cluster[name].clock_skew} s ahead")
        for name in _NAMES[: self.dice.randint(1, len(_NAMES))]:
            shape = self.dice.choice(_MOVABLE if is_removal else _MOVABLE + _TIED)
            *others, obj = self._objects(name, shape)
            self.applications.append(_Application(name, shape, obj["kind"]))
            self.log.append(f"{name}: {shape} {obj['kind']} {obj['spec'].get('replicas', '')}")
            for each in (*others, obj):
                cluster.put(each)
            cluster.centre.hazards.room.clear()
        self._share_a_budget()
        for _ in range(5):
            cluster.centre.wait(2 * scenes.SLOW)
        self._spoil()
        if not is_removal and len(self._changing) == len(self.applications) and self.chance(0.25):
            happenings.fill(cluster, self.dice.choice((0, 0, 1, 2)))
            self.log.append(f"the Nodes have room for {cluster.centre.hazards.room}")
        for app in self._changing:
            if self.chance(0.25):
                self._happen(self.dice.choice((self.roll_out, self.lose_pod, self.scale)), app)
        cluster.centre.wait(self.dice.choice((1, 5, 20)))

    def _objects(self, name: str, shape: str) -> Iterator[Any]:
        """Yield what the application needs, and finally its controller."""
        dice, few = self.dice, self.dice.sample(self.workers, 2)
        new = functools.partial(applications.workload, name=name, starts_in=dice.choice((0, 10, 45, 45)))
        self.cluster.centre.hazards.images[name] = pods.Image(ends_within=dice.choice((0, 0, 20)))
        if shape in ("two nodes", "daemon", "shared volume"):
            for node in few:
                self.cluster.patch("nodes", node, metadata={"labels": {name: "yes"}})
        match shape:
            case "small":
                strategy = applications.rolling(*dice.choice(((0, 1), (1, 0), ("25%", "25%"))))
                yield merge(new("Deployment", replicas=dice.choice((1, 2, 2, 3, 3, 5))), {"spec": strategy})
            case "large":
                yield new("Deployment", replicas=dice.choice((10, 11, 12, 16)))
            case "budget":
                replicas = dice.choice((4, 6, 12))
                limits = ({"maxUnavailable": 1}, {"maxUnavailable": 3}, {"minAvailable": 1})
                yield applications.budget(name, **dice.choice(limits))
                yield new("Deployment", replicas=replicas)
            case "stateful":
                policy = dice.choice(("OrderedReady", "Parallel"))
                obj = new("StatefulSet", replicas=dice.choice((2, 3, 5)))
                yield merge(obj, {"spec": {"podManagementPolicy": policy}})
            case "database":
                yield from (applications.DATABASES, new("Database", replicas=dice.choice((3, 5))))
            case "canary":
                yield from (applications.ROLLOUTS, new("Rollout", replicas=dice.choice((4, 6))))
            case "daemon":
                yield new("DaemonSet", nodeSelector={name: "yes"} if self.chance(0.6) else {})
            case "apart":
                yield new("Deployment", replicas=len(self.workers), **applications.one_per_node(name))
            case "local":
                for number in range(3):
                    yield from applications.local_volume(f"data-{name}-{number}", dice.choice(self.workers))
                claims = {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
                yield merge(new("StatefulSet"), {"spec": {**claims, "podManagementPolicy": "Parallel"}})
            case "together":
                yield new("Deployment", replicas=dice.choice((2, 3)), **applications.beside(name))
            case "shared volume":
                # The scheduler ignores that the replicas need the same Node, so it gets no choice.
                yield from applications.disk(name)
                self.cluster.centre.hazards.room[few[0]] = 0
                yield new("Deployment", replicas=2, nodeSelector={name: "yes"}, **applications.mounting(name))
            case "two nodes":
                yield new("Deployment", replicas=dice.choice((2, 4, 12)), nodeSelector={name: "yes"})
            case "one node":
                yield new("Deployment", replicas=2, **scenes.on(few[0]))

    def _share_a_budget(self) -> None:
        """Only in a reboot without a drain is kubeboot alone in enforcing it."""
        if self.operation is UNDRAINED:
            shapes = ("small", "large", "stateful", "two nodes", "one node")
            names = [each.name for each in self.applications if each.shape in shapes]
            selector = {"matchExpressions": [{"key": "app", "operator": "In", "values": names}]}
            if len(names) > 1:
                self.cluster.put(applications.budget("shared", maxUnavailable=1, selector=selector))
                self.log.append(f"one budget selects {names}")
                self._budgeted = names

    def _spoil(self) -> None:
        """Let pods fail before the command, unless that would close a budget."""
        able = (each for each in self._changing if each.shape not in ("budget", "database"))
        able = (each for each in able if each.name not in self._budgeted)
        spoiled = [each for each in able if self.chance(0.25)]
        for app in spoiled:
            own, fault = happenings.pods_of(self.cluster, app.name), self.dice.choice(list(happenings.FAULTS))
            count = self.dice.choice((1, 1, max(len(own) - 2, 1), len(own)))
            self.log.append(f"{count} pods of {app.name} are {fault}")
            for pod in self.dice.sample(own, count):
                happenings.spoil_pod(self.cluster, pod, fault)
            if count == len(own):
                self.cluster.centre.hazards.images[app.name] = happenings.FAULTS[fault]
        for _ in range(self.dice.choice((3, 12)) if spoiled else 0):
            self.cluster.centre.wait(TIMEOUT / 10)

    # --- what happens to an application ---

    def _happen(self, event: Callable[[_Application], object], app: _Application) -> None:
        self.log.append(f"{self.cluster.centre.now:.0f}: {event.__name__} {app.name} {event(app) or ''}")
        self.counts[event.__name__] += 1

    def roll_out(self, app: _Application) -> None:
        if app.shape != "apart":  # its rollout would never end
            happenings.roll_out(self.cluster, app.name)

    def scale(self, app: _Application) -> object:
        if app.shape in ("apart", "local", "daemon", "budget"):
            return None
        spec = happenings.owner_of(self.cluster, app.name)["spec"]
        least = 3 if app.kind == "Database" else 1
        replicas = max(spec.get("replicas", spec.get("instances")) + self.dice.choice((-2, -1, 1, 2)), least)
        happenings.scale(self.cluster, app.name, replicas)
        return replicas

    def edit(self, app: _Application) -> None:
        if app.kind != "DaemonSet":
            happenings.edit(self.cluster, app.name, revisionHistoryLimit=self.dice.randrange(10**6))

    def lose_pod(self, app: _Application) -> object:
        for pod in self._some_pod(app):
            happenings.delete_pod(self.cluster, pod)
            return pod["metadata"]["name"]
        return None

    def crash_pod(self, app: _Application) -> object:
        for pod in self._some_pod(app):
            happenings.spoil_pod(self.cluster, pod, "crashing")
            return pod["metadata"]["name"]
        return None

    def spoil_image(self, app: _Application) -> object:
        late = (pods.Image(crashes_after=seconds) for seconds in (5, 45, 90))
        image = self.dice.choice((*late, pods.Image(can_be_pulled=False)))
        self.cluster.centre.hazards.images[app.name] = image
        return image

    def deny_pods(self, app: _Application) -> None:
        self.cluster.centre.hazards.denials[app.name] = "webhook"

    def restart_api_server(self, _: _Application) -> None:
        happenings.restart_api_server(self.cluster)

    def _some_pod(self, app: _Application) -> list[Any]:
        ready = [each for each in happenings.pods_of(self.cluster, app.name) if pods.is_ready(each)]
        return self.dice.sample(ready, min(len(ready), 1))

    # --- the command ---

    def run(self) -> None:
        referee = Referee(self.cluster, self.max_unavailable)
        report = self._attempt(referee, events=self.dice.choice((0, 2, 4)), is_killed=self.chance(0.3))
        if report.code == KILLED or (report.code and self.chance(0.3)):
            self.cluster.centre.wait(self.dice.choice((1, 60)))
            report = self._attempt(referee, events=self.dice.choice((0, 2)))
        if report.code:
            self.log.append("everything is repaired")
            happenings.repair(self.cluster)
            self.cluster.centre.wait(2 * scenes.SLOW)
            report = self._attempt(referee)
        require_none(f"{name} stays cordoned" for name in self.cluster.cordoned if report.code == 0)
        self.counts += referee.counts

    def switch_commands(self) -> None:
        """Let an application stop the command, and run another one instead of repairing it."""
        referee = Referee(self.cluster, self.max_unavailable)
        for app in self.dice.sample(self._changing, min(len(self._changing), 1)):
            self._happen(self.spoil_image, app)
        if self._attempt(referee).code:
            is_os = self.operation.line.startswith("os") and self.chance(0.5)
            other = Operation(f"node remove {self.dice.choice(self.workers[1:])}")
            other = scenes.UPGRADE if is_os else scenes.REBOOT if self.operation is scenes.REMOVE else other
            self.operation, self.options = other, "" if other.is_local else self.options
            self.log.append(f"{other} follows")
            self._attempt(referee, is_other=True)
            self.counts["switched"] += 1

    def _attempt(
        self, referee: Referee, events: int = 0, *, is_killed: bool = False, is_other: bool = False
    ) -> Report:
        """Another command than the unfinished one may end in any way, but is bound by the same rule."""
        dice, timeline = self.dice, Timeline(self.cluster)
        kinds = (self.roll_out, self.scale, self.scale, self.edit, self.lose_pod, self.lose_pod)
        kinds += (self.crash_pod, self.spoil_image, self.deny_pods, self.restart_api_server)
        for _ in range(events if self._changing else 0):
            action = functools.partial(self._happen, dice.choice(kinds), dice.choice(self._changing))
            timeline.after(dice.randint(0, 6), action, dice.choice((5, 10, 20, 40, 60)))
        if is_killed:
            timeline.after(dice.randint(1, 8), _kill, dice.choice((0, 10, 30)))

        def before(disruption: Any) -> None:
            self.log.append(f"{self.cluster.centre.now:.0f}:     {' '.join(disruption)}")
            referee.before(disruption)

        timeline.observe, timeline.before = referee.observe, before
        referee.begin()
        self.log.append(f"{self.cluster.centre.now:.0f}: the command begins")
        with timeline.running():
            report = self.operation.run(self.cluster, self.options)
        self.log.append(f"{self.cluster.centre.now:.0f}: exit code {report.code}")
        self.counts[{0: "succeeded", KILLED: "killed"}.get(report.code, "stopped")] += 1
        require_none(referee.violations if is_other else referee.verdict(report))
        return report


def _kill() -> None:
    Threads.active.is_killed = True


def run(seed: int, course: Callable[[Maintenance], None] = Maintenance.run) -> Maintenance:
    """Run a maintenance. An exception has its course as notes."""
    maintenance = Maintenance(seed)
    try:
        maintenance.prepare()
        with faults.injected(faults.Plan(lags_from=float(seed % 60) if seed % 4 == 3 else None)):
            course(maintenance)
    except Exception as error:
        error.__notes__ = [
            *maintenance.log,
            f"to repeat it: KUBEBOOT_SEED={seed} KUBEBOOT_SEQUENCES=1 {REPEAT}",
        ]
        raise
    return maintenance
