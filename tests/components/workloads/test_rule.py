"""The rule that protects applications, as tables of cases. docs/applications.md states it.

A moment is a string with one word for each pod: its state, and optionally `@NODE` and `:TRAIT`s. The position
of the word is the pod's ordinal, and `-` stands for a pod that does not exist. The run disrupts the workload
at the first moment of a history, and the expected values are those of the last.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from kubeboot.components.workloads import expectations, health, returns
from kubeboot.components.workloads.budgets import Cover
from kubeboot.components.workloads.expectations import Expectation, Observation
from kubeboot.components.workloads.health import Health, Sighting
from kubeboot.components.workloads.replicas import Controller, Crash, Workload, controller_of, replica_of
from kubeboot.components.workloads.shares import Standing
from kubeboot.components.workloads.view import Budget
from tests.preflight.cluster import pod

_POD = replica_of(pod("web"))
_UNREADY, _UNPLACED = {"reason": "NotReady"}, {"reason": "Unschedulable", "node": "", "is_pending": True}
_LOST = {"is_cut_off": True, "is_given_up": True}
WORDS: Mapping[str, Mapping[str, Any]] = {
    "ready": {},
    "fresh": {"report_age": 1},
    "replaced": {"report_age": 10},
    "lasting": {"report_age": 100},
    "starting": _UNREADY,
    "late": {**_UNREADY, "is_late": True},
    "crashed": {"reason": "CrashLoopBackOff", "crash": Crash(30, None), "uptime": 0},
    "flapping": {"crash": Crash(30, 0), "uptime": 40},
    "recovered": {"crash": Crash(30, 0), "uptime": 45},
    "unplaced": _UNPLACED,
    "unplaceable": {**_UNPLACED, "is_late": True},
    "taken": {"is_taken": True},
    "ending": {"reason": "Terminating"},
    "doubted": {"is_doubted": True},
    "down": {"is_cut_off": True},
    "lost": _LOST,
    "misplaced": {"reason": "Pending", "is_pending": True, **_LOST},
    # Traits.
    "awaited": {"is_awaited": True},
    "younger": {"since": 2000.0},
    "new": {"labels": {"controller-revision-hash": "new"}},
    "edited": {"images": 1},
}


def workload(kind: str) -> Workload:
    return Workload("default", "web", kind, "example.org/v1" if kind == "Database" else "apps/v1")


def sightings(kind: str, moment: str, first: int = 0) -> list[Sighting]:
    found = []
    for number, word in enumerate(moment.split(), first):
        if word != "-":
            words, _, node = word.partition("@")
            own, name = workload("ReplicaSet" if kind == "Deployment" else kind), f"web-{number}"
            fields = {"name": name, "uid": name, "node": node or f"w-{number}", "since": 1000.0}
            fields |= {"controller": own, "workload": workload(kind)}
            fields |= {"labels": {"controller-revision-hash": "old"}}
            for each in words.split(":"):
                fields |= WORDS[each]
            seen = {key: fields.pop(key) for key in Sighting._fields if key in fields}
            found.append(Sighting(dataclasses.replace(_POD, **fields), **seen))  # type: ignore[arg-type]
    return found


def stand(kind: str, wanted: int | None, *history: str | Mapping[str, Any], **more: Any) -> Standing:
    """A mapping in the history changes the controller or the observation for the moments after it."""
    controller = Controller(workload=workload(kind), wanted=wanted)
    now, before = Observation(controller=controller, pods=(), **more), Expectation(generation=0)
    is_first = True
    for moment in history:
        if not isinstance(moment, str):
            own = {key: value for key, value in moment.items() if hasattr(controller, key)}
            others = {key: value for key, value in moment.items() if key not in own}
            now = dataclasses.replace(now, controller=dataclasses.replace(now.controller, **own), **others)
            continue
        now = dataclasses.replace(now, pods=sightings(kind, moment))
        standing, after, flap = expectations.assess(now, before)
        assert expectations.assess(now, before) == (standing, after, flap)
        if kind == "DaemonSet" and is_first:
            after = dataclasses.replace(after, nodes=frozenset({"w-0"}))
        now, before, is_first = dataclasses.replace(now, flap=flap), after, False
    return standing


def table(names: str, rows: Mapping[str, Sequence[object]]) -> Any:
    return pytest.mark.parametrize(names, [*rows.values()], ids=[*rows])


def many(count: int, word: str = "ready") -> str:
    return " ".join([word] * count)


def budget(required: int) -> Budget:
    return Budget("default", "shared", {}, required, is_closed=False)


@pytest.mark.parametrize(
    ("word", "min_ready", "expected"),
    [
        ("ready", 0, Health.READY),
        ("fresh", 0, Health.STARTING),
        ("replaced", 0, Health.READY),
        ("replaced", 30, Health.STARTING),
        ("starting", 0, Health.STARTING),
        ("unplaced", 0, Health.STARTING),
        ("misplaced", 0, Health.STARTING),
        ("doubted", 0, Health.STARTING),
        ("doubted:down", 0, Health.STARTING),
        ("late", 0, Health.FAILING),
        ("down", 0, Health.FAILING),
        ("crashed", 0, Health.CRASHED),
        ("flapping", 0, Health.CRASHED),
        ("recovered", 0, Health.READY),
        ("taken", 0, Health.LEAVING),
        ("ending", 0, Health.LEAVING),
        ("late:ending", 0, Health.FAILING),
    ],
)
def test_the_health_of_a_pod(word: str, min_ready: int, expected: Health) -> None:
    assert health.judge(sightings("Deployment", word)[0], min_ready) is expected


D, S, A, OPERATOR = "Deployment", "StatefulSet", "DaemonSet", "Database"
THREE, BUSY, QUIET = many(3), {"has_changed": True}, {"has_changed": False}


@table(
    "kind, wanted, history, spare, owed",
    {
        "a single replica": (D, 1, ["ready"], 1, 0),
        "ten replicas lose one": (D, 10, [many(10)], 1, 0),
        "eleven lose half": (D, 11, [many(11)], 5, 0),
        "missing ones use up the half": (D, 12, [f"{many(8)} {many(4, 'starting')}"], 2, 0),
        "the last two of many": (D, 12, [f"ready ready {many(10, 'crashed')}"], 1, 0),
        "a budget widens the share": (D, 6, [{"budget": budget(3)}, many(6)], 3, 0),
        "a budget narrows it": (D, 20, [{"budget": budget(19)}, many(20)], 1, 0),
        "a closed budget leaves one": (D, 3, [{"budget": budget(3)}, THREE], 1, 0),
        "an open budget keeps one": (D, 3, [{"budget": budget(0)}, THREE], 2, 0),
        # Before the first disruption.
        "a starting replica": (S, 3, ["ready ready starting"], 0, 0),
        "a replica that is being created": (D, 3, [BUSY, "ready ready"], 0, 0),
        "a replica that is never created": (D, 3, ["ready ready"], 1, 0),
        "a terminating replica": (S, 3, ["ready ready ending"], 0, 0),
        "a rollout's surge": (D, 3, [f"{THREE} starting"], 1, 0),
        "a rollout without surge": (D, 3, ["ready ready ending starting"], 0, 0),
        "already late": (D, 3, ["ready ready late"], 1, 0),
        "already crashed": (D, 3, ["ready ready crashed"], 1, 0),
        "already flapping": (D, 3, ["ready ready flapping"], 1, 0),
        "already without a place": (D, 5, [f"{THREE} unplaceable unplaceable"], 1, 0),
        "already lost with its Node": (S, 3, ["ready ready lost"], 1, 0),
        # A wait that has not succeeded is no permission.
        "late during the wait": (S, 2, ["ready starting", "ready late:awaited"], 0, 0),
        "crashed during the wait": (D, 2, ["ready starting", "ready crashed:awaited"], 0, 0),
        "never ended during the wait": (S, 2, ["ready ending", "ready late:ending:awaited"], 0, 0),
        "ready during the wait": (S, 2, ["ready starting", "ready replaced:awaited"], 1, 0),
        "a failed surge is not missing": (D, 2, ["ready ready late:awaited"], 1, 0),
        "scaled down during the wait": (S, 2, ["ready late:awaited", {"wanted": 1}, "ready"], 1, 0),
        # After a disruption.
        "an eviction that the view lacks": (D, 3, [THREE, "taken ready ready"], 0, 1),
        "a slow end": (S, 3, [THREE, "ending ready ready"], 0, 1),
        "a starting replacement": (D, 3, [THREE, "starting ready ready"], 0, 1),
        "a replacement that is barely ready": (D, 3, [THREE, "fresh ready ready"], 0, 1),
        "a ready replacement": (D, 3, [THREE, "replaced ready ready"], 1, 0),
        "a late replacement": (D, 3, [THREE, "late ready ready"], 0, 1),
        "a denied replacement": (D, 3, [THREE, "- ready ready"], 0, 1),
        "a status from before the reboot": (D, 3, [THREE, "doubted ready ready"], 0, 1),
        "a crash minutes later": (D, 3, [THREE, "lasting ready ready", "crashed ready ready"], 0, 1),
        "ready between crashes": (D, 3, [THREE, "flapping ready ready"], 0, 1),
        "a crash closes a large share": (D, 12, [many(12), f"crashed {many(11)}"], 0, 1),
        "a failing pod's replacement fails": (D, 3, ["ready ready late", "ready ready starting"], 1, 0),
        "a flapping pod's replacement": (D, 1, ["flapping", "replaced", "crashed"], 1, 0),
        "a replacement that outlasts it": (D, 1, ["flapping", "lasting", "crashed"], 0, 1),
        "a repaired replica is owed": (D, 2, ["ready late", "ready lasting", "ready late"], 0, 1),
        "a Node that fails meanwhile": (S, 3, [THREE, "ready ready down"], 0, 1),
        "a Node that is given up": (S, 3, [THREE, "ready ready lost"], 1, 0),
        "a replacement on a lost Node": (D, 2, ["ready ready", "misplaced ready"], 0, 0),
        "scaled down": (D, 3, [THREE, "late ready ready", {"wanted": 2}, "ready ready"], 1, 0),
        "scaled to nothing": (D, 3, [THREE, "late ready ready", {"wanted": 0}, ""], 1, 0),
        "scaled up": (D, 2, ["ready ready", {"wanted": 3}, "ready ready starting"], 0, 0),
        "scaled up in vain": (D, 2, ["ready ready", {"wanted": 3}, "ready ready late"], 1, 0),
        # An operator's pods.
        "an operator's replacement": (OPERATOR, 3, [THREE, "- ready ready"], 0, 1),
        "an edit lowers nothing": (OPERATOR, 3, [THREE, {"generation": 1}, "- ready ready"], 0, 1),
        "fewer instances": (OPERATOR, 3, [THREE, {"generation": 1, "wanted": 2}, "ready ready"], 1, 0),
        "no declared number": (OPERATOR, None, [THREE, "- ready ready"], 0, 1),
        "no pod yet after an edit": (OPERATOR, None, [THREE, {"generation": 1, **BUSY}, "ready ready"], 0, 1),
        "no pod after an edit": (OPERATOR, None, [THREE, {"generation": 1, **QUIET}, "ready ready"], 1, 0),
        # The run disrupts a DaemonSet on w-0.
        "daemons": (A, 5, [{"max_unavailable": 3}, many(5)], 3, 0),
        "two daemons keep one": (A, 2, [{"max_unavailable": 3}, many(2)], 1, 0),
        "a starting daemon": (A, 5, [{"max_unavailable": 2}, f"{many(4)} starting"], 1, 0),
        "a rebooted daemon": (A, 3, [THREE, "doubted ready ready"], 0, 1),
        "a daemon that is not created": (A, 3, [THREE, "- ready ready"], 0, 1),
        "a daemon that fails elsewhere": (A, 3, [THREE, "ready ready crashed"], 1, 0),
        "a daemon that was waited for": (A, 3, [THREE, "ready ready late:awaited"], 0, 0),
        "a daemon's Node is removed": (A, 3, [THREE, {"wanted": 2}, "- ready ready"], 1, 0),
        "a daemon's Node is lost": (A, 3, [THREE, {"lost_nodes": {"w-0"}}, "lost ready ready"], 1, 0),
    },
)
def test_what_may_go_down_and_what_is_owed(
    kind: str, wanted: int | None, history: Sequence[Any], spare: int, owed: int
) -> None:
    standing = stand(kind, wanted, *history)
    assert (standing.spare, standing.owed) == (spare, owed)


def test_a_replica_without_a_place_is_written_off() -> None:
    before = Expectation(generation=0, floor=3, peak=3).without_one()
    now = Observation(
        controller=Controller(workload=workload(D), wanted=3), pods=sightings(D, "unplaced ready ready")
    )
    standing = expectations.assess(now, before).standing
    assert (standing.spare, standing.owed) == (1, 0)


@table(
    "moment, lacks_room",
    {
        "no Node fits": ("unplaced ready ready", True),
        "another replica is starting": ("unplaced starting ready", False),
        "nothing is missing": (THREE, False),
    },
)
def test_whether_only_room_is_lacking(moment: str, lacks_room: bool) -> None:
    assert stand(D, 3, THREE, moment).lacks_room is lacks_room


PARALLEL, ON_DELETE = {"podManagementPolicy": "Parallel"}, {"updateStrategy": {"type": "OnDelete"}}


def partition(number: int) -> dict[str, Any]:
    return {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": number}}}


def obstacle(kind: str, spec: Mapping[str, Any], moment: str, going: str, **more: Any) -> str:
    """The template is new if any pod is, or if `spec` has `is_edited`."""
    revisions = {
        "currentRevision": "old",
        "updateRevision": "new" if "new" in moment or spec.get("is_edited") else "old",
    }
    failure = {"type": "ReplicaFailure", "status": "True", "message": spec.get("refusal")}
    status = {**revisions, "conditions": [failure] * ("refusal" in spec)}
    obj = {"metadata": {}, "spec": {"replicas": len(moment.split()), **spec}, "status": status}
    controller = controller_of(workload(kind), obj)
    assert controller
    pods = sightings(kind, moment, spec.get("ordinals", {}).get("start", 0))
    standing = expectations.assess(
        Observation(controller=controller, pods=pods), Expectation(generation=0)
    ).standing
    evicted = [seen.pod for seen in pods if seen.pod.name.removeprefix("web-") in going.split()]
    found = returns.find_obstacle(standing, evicted, **more)
    return f"{found.cause}; {found.advice}" if found else ""


@table(
    "kind, spec, moment, going, words",
    {
        "all are ready": (S, {}, THREE, "1", ""),
        "all go together": (S, {}, THREE, "0 1 2", ""),
        "behind a lost Node": (S, {}, "lost ready", "1", "bring back w-0"),
        "behind a late pod": (S, {}, "late:edited ready ready", "2", "only once web-0 is ready"),
        "behind a starting pod": (S, {}, "ready starting ready", "2", "only once web-1 is ready"),
        "behind a flapping pod": (S, {}, "flapping:edited ready", "1", "only once web-0 is ready"),
        "behind an unplaceable pod": (S, {}, "unplaceable ready", "1", "only once web-0 is ready"),
        "behind a terminating pod": (S, {}, "ending ready", "1", "only once web-0 is ready"),
        "behind a gap": (S, {}, "- ready", "1", "not even created web-0"),
        "before a gap": (S, {}, "ready -", "0", "not even created web-1"),
        "before a lost Node": (S, {}, "ready lost", "0", ""),
        "before a lost Node and a gap": (S, {}, "ready lost -", "0", ""),
        "before a pod that needs it": (S, {}, "ready taken", "0", "only while web-0 is ready"),
        "the tenth is not before the second": (S, {}, f"{many(10)} lost", "2", ""),
        "ordinals that start later": (S, {"ordinals": {"start": 5}}, "ready ready", "6", ""),
        "a surplus pod that serves alone": (S, {"replicas": 1}, "late:edited ready", "1", "web-0"),
        "parallel, with a lost Node": (S, PARALLEL, "lost ready", "1", ""),
        # Revisions.
        "a stuck rollout": (S, {}, "ready late:new", "0", "rollout undo"),
        "a crashing rollout": (S, PARALLEL, "ready crashed:new", "0", "revision with which web-1"),
        "a rollout that has yet to work": (S, PARALLEL, "ready starting:new", "0", "revision"),
        "a revision that fits nowhere": (S, PARALLEL, "ready unplaceable:new", "0", "revision"),
        "a rollout that is stuck halfway": (S, {}, "ready late:new ready:new", "0", "web-1"),
        "a revision that works": (S, {}, "ready ready:new", "0", ""),
        "an unproven revision on a lost Node": (S, PARALLEL, "ready lost:new", "0", "bring back w-1"),
        "a proven revision on a lost Node": (S, PARALLEL, "ready ready:new lost:new", "0", ""),
        "below the partition": (S, partition(1), "ready late:new", "0", ""),
        "at the partition": (S, partition(1), "ready ready late:new", "1", "revision"),
        "a partition after the start": (
            S,
            {**partition(1), "ordinals": {"start": 5}},
            "ready late:new",
            "5",
            "",
        ),
        "updated on deletion": (S, ON_DELETE, "ready late:new", "0", "revision"),
        "an untried revision": (S, {**ON_DELETE, "is_edited": True}, "ready ready", "0", ""),
        "only the old revision fails": (S, PARALLEL, "crashed ready ready:new", "1", ""),
        # Siblings from the same template.
        "a later member fails": (S, {}, "ready late", "0", "web-1 fails with the same template"),
        "a sibling is late": (D, {}, "ready ready late:younger", "0", "same template"),
        "a sibling crashes": (D, {}, "ready ready crashed", "0", "same template"),
        "an operator's instance fails": (OPERATOR, {}, "ready ready late", "0", "same template"),
        "a younger sibling works": (D, {}, "ready ready:younger crashed", "0", ""),
        "the last ready pod": (D, {}, "ready:younger crashed", "0", "same template"),
        "an edited sibling": (D, {}, "ready crashed:edited", "0", ""),
        "a sibling on a lost Node": (D, {}, "ready lost", "0", ""),
        "a sibling without room": (D, {}, "ready unplaceable", "0", ""),
        "a sibling that cannot end": (D, {}, "ready late:ending", "0", ""),
        "pods are denied": (D, {"refusal": "an owner is required"}, "ready -", "0", "an owner is required"),
        "the eviction frees the quota": (D, {"refusal": "exceeded quota: few"}, "ready -", "0", ""),
    },
)
def test_whether_a_controller_can_bring_back_an_evicted_pod(
    kind: str, spec: Mapping[str, Any], moment: str, going: str, words: str
) -> None:
    found = obstacle(kind, spec, moment, going)
    assert words in found and bool(found) == bool(words), found


def test_a_deployments_old_pod_returns_although_its_rollout_is_stuck() -> None:
    old, new = sightings(D, "ready late")
    other = dataclasses.replace(new.pod.controller, name="web-new")
    pods = [old, new._replace(pod=dataclasses.replace(new.pod, controller=other))]
    now = Observation(controller=Controller(workload=workload(D)), pods=pods)
    assert not returns.find_obstacle(expectations.assess(now, Expectation(generation=0)).standing, [old.pod])


def test_the_return_of_the_node_restores_what_is_tied_to_it() -> None:
    assert not obstacle(S, {}, "unplaced ready", "1", tied=["web-0"])
    assert not obstacle(S, {}, "unplaced - ready", "2", tied=["web-0"])
    assert obstacle(S, {}, "unplaced late ready", "2", tied=["web-0"])


def test_a_removal_frees_no_room_for_the_replacement() -> None:
    assert "Unschedulable" in obstacle(D, {}, "ready unplaceable", "0", needs_room=True)


@table(
    "required, moment, going, may_stop, may_evict",
    {
        "within the budget": (1, "ready ready", "0", True, True),
        "another Node is rebooting": (1, "ready doubted", "0", False, False),
        "another Node is lost": (1, "ready lost", "0", False, False),
        "the API server knows of the failure": (1, "ready late", "0", False, True),
        "enough remain": (1, "ready ready doubted", "0", True, True),
        "not enough remain": (1, "ready ready doubted", "0 1", False, False),
        "one Node has them all": (1, "ready ready", "0 1", True, True),
        "the budget never opens": (2, "ready ready", "0", True, True),
    },
)
def test_a_budget_holds_for_all_its_pods(
    required: int, moment: str, going: str, may_stop: bool, may_evict: bool
) -> None:
    standing = stand(S, len(moment.split()), moment)
    cover = Cover(budget(required), standing.ready, standing.unready)
    uids = [f"web-{each}" for each in going.split()]
    assert (not cover.against_stop(uids), not cover.against_eviction(uids)) == (may_stop, may_evict)


def test_a_budget_waits_for_a_pod_that_is_not_created_but_not_for_its_own_node() -> None:
    standing = stand(S, 2, "ready unplaced")
    assert Cover(budget(1), standing.ready, (), [workload(S)]).against_stop(["web-0"])
    assert not Cover(budget(1), standing.ready, standing.unready).against_stop(["web-0"], ["web-1"])
