"""The one rule of maintenance, judged from the truth at each disruption and at the end of a command.

Counting the replicas that are already missing or starting, a workload is never short of more than its share.
No ready pod is evicted that its controller cannot bring back, and a wait that has not succeeded is no
permission. A budget holds for all the pods that it selects.
Where the rule leaves a choice, such as for an additional replica that never starts, both ways are accepted.
"""

from __future__ import annotations

import collections
import dataclasses
import json
import math
from collections.abc import Iterable, Iterator

from tests.fakes.datacentre import pods
from tests.fakes.datacentre.centre import KILLED, Disruption
from tests.fakes.datacentre.clusters import Cluster, Report
from tests.fakes.datacentre.store import name_of
from tests.model.replicas import Application, Reader, Replica

NEWS = 2.0
"""Seconds within which kubeboot must know of a change that it has not made itself."""
TIMEOUT = 600.0
"""The default of --workload-timeout."""
_SMALL = 10
_ADVICE = 60.0


@dataclasses.dataclass
class _Account:
    """What an application is owed."""

    wanted: int
    excused: int = 0
    """The replicas that were failing when the run began, and that no healthy one has replaced yet."""
    tolerated: int = 0
    """The same for the first disruption. A run may stop for those that failed in between, or ignore them."""
    expected: int = 0
    """The replicas that have served at a disruption. Only scaling down lowers it."""
    scaled: float = -NEWS
    is_disrupted: bool = False
    found_on: dict[str, int] = dataclasses.field(default_factory=dict)
    """The most replicas that served on each Node, or could only start there, when one was disrupted."""
    due: int = 0
    """The evicted pods that have no replacement yet."""
    replacements: set[str] = dataclasses.field(default_factory=set)
    hidden_crash: str = ""
    """A replacement that had crashed when the run itself evicted it, until healthy pods serve."""


class Referee:
    """Follows a command, and the later ones that resume it. `violations` has what it has seen."""

    def __init__(self, cluster: Cluster, max_unavailable: int) -> None:
        self._cluster, self._reader, self._max_unavailable = cluster, Reader(cluster), max_unavailable
        self._accounts: dict[str, _Account] = {}
        self._applications: dict[str, Application] = {}
        self._known: set[str] = set()
        self._ready: dict[str, float] = {}
        """The pods that have looked ready, and since when they no longer do."""
        self._failed: dict[str, float] = {}
        self._taken: set[str] = set()
        """The pods that the run has disrupted, until they serve again."""
        self._stuck: dict[str, float] = {}
        self._obstacles: set[str] = set()
        """The applications for which this command may stop."""
        self._now = 0.0
        self.violations: list[str] = []
        self.counts: collections.Counter[str] = collections.Counter()
        """How often each case was judged, which shows whether the generated runs reach it."""

    def begin(self) -> None:
        """Is called before each command. What an earlier one has disrupted is still owed."""
        self._obstacles, self._stuck = set(), {}
        for name, each in self._reader.read().items():
            failing = sum(pod.has_failed and not pod.is_leaving for pod in each.replicas)
            self._accounts.setdefault(name, _Account(each.wanted, failing)).hidden_crash = ""
            if any(self._may_be_awaited(pod) for pod in each.replicas) and _has_working(each):
                self._obstacles.add(name)
        self.observe()

    def observe(self) -> None:
        now = self._now = self._cluster.centre.now
        self._applications = self._reader.read()
        for name, each in self._applications.items():
            account = self._accounts.setdefault(name, _Account(each.wanted))
            if each.wanted != account.wanted:
                account.wanted, account.scaled = each.wanted, now
            healthy = sum(pod.serves and not pod.is_doomed for pod in each.replicas)
            account.expected = min(account.expected, each.wanted)
            account.excused = min(account.excused, max(each.wanted - healthy, 0))
            account.tolerated = min(account.tolerated, max(each.wanted - healthy, 0))
            account.hidden_crash = account.hidden_crash if healthy < account.expected else ""
            for pod in each.replicas:
                self._follow(pod, account)
            is_denied = name in self._cluster.centre.hazards.denials
            if is_denied or sum(pod.has_failed for pod in each.replicas) > account.excused:
                self._obstacles.add(name)
            if any(self._witness(each, pod) for pod in each.replicas if pod.looks_ready):
                self._obstacles.add(name)
            if not self._lacks_room(each):
                self._stuck.pop(name, None)
            elif now - self._stuck.setdefault(name, now) > _ADVICE:
                self._obstacles.add(name)

    def _may_be_awaited(self, pod: Replica) -> bool:
        """A pod that has not crashed is starting until it is too old, so a run may wait for it in vain."""
        return pod.has_failed and not pod.has_crashed and self._cluster.centre.now - pod.born < TIMEOUT

    def _witness(self, app: Application, pod: Replica) -> Replica | None:
        """Return a failed sibling that holds up the pod's replacement, or that is made like it."""
        failed = (
            each for each in app.replicas if each is not pod and each.has_failed and not each.is_leaving
        )
        for each in () if app.kind == "DaemonSet" else failed:
            if each.template == pod.template or (app.is_ordered and each.ordinal < pod.ordinal):
                return each
        return None

    def _cannot_return(self, app: Application, pod: Replica) -> str:
        """Judge only what the API has shown in time. A younger pod that works outweighs a failed one."""
        witness = self._witness(app, pod)
        if witness is None or not self._has_failed(witness):
            return ""
        if not (app.is_ordered and witness.ordinal < pod.ordinal):
            is_broken = self._cluster.centre.hazards.images.get(pods.image_of(pod.obj), pods.Image())
            is_outweighed = any(each.looks_ready and each.born > witness.born for each in app.replicas)
            is_starting = not witness.has_crashed and self._now - witness.born < TIMEOUT + NEWS
            if (
                is_outweighed
                or is_starting
                or (is_broken.can_be_pulled and is_broken.crashes_after == math.inf)
            ):
                return ""
        return f"could not bring the pod back, as {name_of(witness.obj)} had shown"

    def _exceeded_budgets(self, disruption: Disruption) -> Iterator[str]:
        """The API server enforces budgets for evictions. One Node's pods may exceed one if no other lacks."""
        for budget in self._cluster.store.list("poddisruptionbudgets") if disruption.op == "reboot" else ():
            selected = [
                pod
                for app in self._applications.values()
                for pod in app.replicas
                if pods.selects(budget["spec"]["selector"], pods.labels_of(pod.obj)) and not pod.is_leaving
            ]
            others = [pod for pod in selected if pod.node != disruption.machine]
            left = sum(map(self._counts, others))
            lacking = [pod for pod in others if not self._counts(pod) and self._now - pod.born >= NEWS]
            is_hit = any(pod.serves and not pod.has_failed for pod in selected if pod not in others)
            if is_hit and lacking and left < budget["status"]["desiredHealthy"]:
                yield f"reboot {disruption.machine} at {self._now:.0f}: {name_of(budget)} has {left} pods"

    def _follow(self, pod: Replica, account: _Account) -> None:
        if pod.uid not in self._known and account.due:
            account.due -= 1
            account.replacements.add(pod.uid)
        self._known.add(pod.uid)
        if pod.serves:
            self._taken.discard(pod.uid)
        if pod.looks_ready:
            self._ready[pod.uid] = float("inf")
        elif pod.uid in self._ready:
            self._ready[pod.uid] = min(self._ready[pod.uid], self._now)
        if pod.has_failed:
            self._failed.setdefault(pod.uid, self._now)
        else:
            self._failed.pop(pod.uid, None)

    def _lacks_room(self, application: Application) -> bool:
        """Return whether only another Node would help. A Deployment with a replica elsewhere needs none."""
        if not any("Insufficient" in str(pod.obj["status"]) for pod in application.replicas):
            return False
        cordoned = self._cluster.cordoned
        places = {pod.node for pod in application.replicas if pod.serves and not pod.has_failed}
        may_continue = application.kind == "Deployment" and application.allowance is None and len(places) > 1
        return not cordoned or (bool(places & cordoned) and not may_continue)

    def _counts(self, pod: Replica) -> bool:
        """Return whether the pod serves, as far as anyone can know."""
        seemed_to = self._now - self._ready.get(pod.uid, -NEWS) < NEWS
        return pod.uid not in self._taken and (pod.serves or seemed_to)

    def _has_failed(self, pod: Replica) -> bool:
        return self._now - self._failed.get(pod.uid, self._now) >= NEWS

    def before(self, disruption: Disruption) -> None:
        self.observe()
        self.violations += self._exceeded_budgets(disruption)
        for each in self._applications.values():
            if disruption.op == "reboot":
                hit = [pod for pod in each.replicas if pod.node == disruption.machine]
            else:
                hit = [pod for pod in each.replicas if name_of(pod.obj) == disruption.subject]
            account = self._accounts[each.name]
            if lost := [pod for pod in hit if pod.serves and not pod.has_failed]:
                if not account.is_disrupted:
                    account.tolerated = sum(pod.has_failed for pod in each.replicas)
                if problem := self._judge(each, account, lost, disruption):
                    what = f"{disruption.op} {disruption.subject or disruption.machine}"
                    self.violations.append(f"{what} at {self._now:.0f}: {each.name} {problem}")
                account.is_disrupted = True
                if disruption.op == "reboot":
                    account.replacements |= {pod.uid for pod in lost}
                else:
                    account.due += 1
            account.hidden_crash = account.hidden_crash or self._find_crashed(hit, account)
            self._taken |= {pod.uid for pod in hit}

    def _find_crashed(self, among: Iterable[Replica], account: _Account) -> str:
        own = (pod for pod in among if pod.uid in account.replacements)
        return next((name_of(pod.obj) for pod in own if pod.has_crashed and self._has_failed(pod)), "")

    def _judge(self, app: Application, account: _Account, lost: list[Replica], how: Disruption) -> str:
        serving = [pod for pod in app.replicas if self._counts(pod)]
        sound = [pod for pod in serving if not pod.has_failed]
        coming = [pod for pod in app.replicas if pod not in serving and self._is_coming(app, pod)]
        failing = max(account.excused, account.tolerated, sum(pod.has_failed for pod in app.replicas))
        needed = max(account.expected, min(len(sound) + len(coming), app.wanted - failing))
        account.expected = max(account.expected, min(needed, len(sound)))
        is_tied = self._reader.cannot_leave(lost[0])
        is_alone = is_tied and all(pod.node in ("", how.machine) for pod in app.replicas)
        here = sum(pod.node == how.machine for pod in serving) + is_alone * sum(not p.node for p in coming)
        here = account.found_on[how.machine] = max(account.found_on.get(how.machine, 0), here)
        elsewhere = sum(pod.node != how.machine for pod in serving)
        left = len(serving) - len(lost)
        crashed = self._find_crashed(app.replicas, account) if len(sound) < account.expected else ""
        is_only_this_node = elsewhere + here >= needed
        self.counts["disruption"] += 1
        if self._now - account.scaled < NEWS:
            return ""
        if how.op == "evict" and (problem := self._cannot_return(app, lost[0])):
            return problem
        if (crashed := crashed or account.hidden_crash) and not (account.excused or account.tolerated):
            return f"was disrupted again, although its replacement {crashed} had crashed"
        if not left and not is_only_this_node:
            return "lost all its replicas, which were on several Nodes"
        if needed - left <= self._share(app):
            return ""
        if is_only_this_node and (how.op == "reboot" or is_tied):
            self.counts["together"] += 1
            return ""
        pending = sum(pod.has_no_place for pod in app.replicas)
        if app.kind == "Deployment" and elsewhere and pending and needed - left - pending <= self._share(app):
            self.counts["full"] += 1
            return ""
        if app.kind == "Deployment" and elsewhere and pending and is_only_this_node:
            self.counts["full"] += 1
            return ""
        return f"was left with {left} of {needed} replicas, but its share is {self._share(app)}"

    def _is_coming(self, app: Application, pod: Replica) -> bool:
        """Return whether the pod is starting, or its successor cannot be created until it has ended."""
        if pod.is_leaving:
            return app.kind in ("StatefulSet", "Database")
        return not pod.has_failed and NEWS <= self._now - pod.born < TIMEOUT - _ADVICE

    def _share(self, app: Application) -> int:
        if app.kind == "DaemonSet":
            return self._max_unavailable
        if app.allowance is not None:
            return max(app.allowance, 1)
        return 1 if app.wanted <= _SMALL else app.wanted // 2

    def verdict(self, report: Report) -> Iterator[str]:
        """Yield the violations of a command that has ended."""
        yield from self.violations
        if report.code == 0:
            yield from self._unready()
        elif report.code != KILLED:
            text = json.dumps(report.last)
            closed = (each for each in self._applications.values() if self._has_closed_budget(each))
            causes = self._obstacles | {each.name for each in closed if "BlockedBudget" in text}
            if not any(f"default/{name}" in text for name in causes):
                yield f"it stopped without a cause (in its way: {sorted(causes)}): {_errors(report)}"

    def _unready(self) -> Iterator[str]:
        for name, each in self._applications.items():
            account = self._accounts[name]
            ready = sum(self._counts(pod) and not self._has_failed(pod) for pod in each.replicas)
            if account.is_disrupted and ready < account.expected:
                yield f"it reported success while {name} had only {ready} of its {account.expected} replicas"

    def _has_closed_budget(self, app: Application) -> bool:
        missing = app.wanted - sum(pod.looks_ready for pod in app.replicas)
        return app.allowance is not None and missing >= app.allowance


def _has_working(app: Application) -> bool:
    return any(pod.looks_ready for pod in app.replicas)


def _errors(report: Report) -> object:
    return [
        each["message"] for each in report.last.get("hosts", ()) if each["state"] == "failed"
    ] or report.last
