"""The stages of all staged runs with their steps and edges, compared with tests/golden/stages-*.txt.

A new step appears here in the stage that runs it. Write the files again, and read their difference:

    UPDATE_GOLDEN=1 pytest tests/fleet/test_stages.py
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator

import pytest

from kubeboot import errors
from kubeboot.engine import plan as graph
from kubeboot.engine.plan import Plan, StepKey
from kubeboot.engine.step import CLUSTER
from kubeboot.fleet.options import FleetResult
from kubeboot.kube.records import unfinished_changes
from tests.cli.support import golden
from tests.fakes.typed import type_init
from tests.fleet.scenario import DEDICATED, NEW, STACKED, Scenario, Work

pytestmark = pytest.mark.sim

Run = Callable[[Scenario], FleetResult]
PATCH = "v1.36.9"
SMALL = ("cp-1", "w-1")
RUNS: dict[str, dict[str, tuple[tuple[str, ...], tuple[Run, ...]]]] = {
    "upgrade": {
        "to the next minor, and back": (STACKED, (lambda s: s.upgrade(NEW), Scenario.abort)),
        "to a patch, and back": (SMALL, (lambda s: s.upgrade(PATCH), Scenario.abort)),
        "with dedicated machines": (DEDICATED, (lambda s: s.upgrade(NEW),)),
    },
    "rotation": {
        "sa": (STACKED, (lambda s: s.rotate("sa"),)),
        "ca": (STACKED, (lambda s: s.rotate("ca"),)),
        "etcd-ca": (SMALL, (lambda s: s.rotate("etcd-ca"),)),
        "front-proxy-ca, and back": (
            SMALL,
            (
                lambda s: s.rotate("front-proxy-ca", until="sign"),
                lambda s: s.rotate("front-proxy-ca", undo=True),
            ),
        ),
    },
    "adoption": {"and back": (STACKED, (Scenario.adopt, Scenario.give_back))},
    "ipv6": {
        "stacked etcd": (STACKED, (Scenario.add_ipv6,)),
        "dedicated machines": (DEDICATED, (Scenario.add_ipv6,)),
    },
}


@pytest.mark.parametrize("change", RUNS)
def test_stages_have_the_recorded_steps_and_edges(change: str) -> None:
    lines: list[str] = []
    plans: dict[tuple[str, ...], str] = {}
    for title, (names, runs) in RUNS[change].items():
        scenario = Scenario(names)
        for run in runs:
            result = run(scenario)
            assert {host.state for host in result.hosts} <= {"changed", "ok"}, result
        lines += (f"# {change}: {title}", *_describe_log(scenario, plans), "")
    golden(f"stages-{change}.txt", "\n".join((*lines, *_list_plans(plans))))


def _describe_log(scenario: Scenario, plans: dict[tuple[str, ...], str]) -> Iterator[str]:
    """Yield a line for each notice and each batch of machines. Name each distinct plan in `plans`."""
    for entry in scenario.log:
        if isinstance(entry, str):
            yield entry
            continue
        parts = []
        for work in entry:
            steps = tuple(re.sub(rf"\b{work.machine}\b", "NODE", line) for line in _describe_plan(work.plan))
            name = plans.setdefault((f"command: {work.plan.command}", *steps), f"plan {len(plans) + 1}")
            parts.append(f"{work.machine}: {work.stage} [{name}]")
        yield f"  {'; '.join(parts)}"


def _list_plans(plans: dict[tuple[str, ...], str]) -> Iterator[str]:
    """Yield each plan in full, or as a diff against a similar earlier plan."""
    earlier: list[set[str]] = []
    for lines, name in plans.items():
        own = set(lines)
        base = min(earlier, key=lambda other: len(other ^ own), default=set())
        if len(base ^ own) < len(own) / 2:
            yield f"# {name}: as plan {earlier.index(base) + 1}, except"
            yield from (f"{'+' if line in own else '-'} {line}" for line in sorted(base ^ own))
        else:
            yield from (f"# {name}", *lines)
        yield ""
        earlier.append(own)


def _describe_plan(plan: Plan) -> Iterator[str]:
    """Yield each step with those that must succeed before it (`<-`) and those that need only finish.

    Transitive edges are omitted. `@` marks cluster-wide steps; `trees/*` stands for a whole group.
    """
    required, order = graph.required_steps(plan), graph.predecessors(plan)
    implied: dict[StepKey, set[StepKey]] = {}
    groups: dict[str, set[StepKey]] = {}
    for key in graph.topological_order(order):
        implied[key] = set().union(*(required[near] | implied[near] for near in required[key]))
        groups.setdefault(_name(key).partition("/")[0], set()).add(key)
    whole = {group: keys for group, keys in groups.items() if len(keys) > 2}

    def names(shown: Iterable[StepKey], edges: frozenset[StepKey]) -> str:
        short = {key: f"{group}/*" for group, keys in whole.items() if keys <= edges for key in keys}
        return " ".join(sorted({short.get(key) or _name(key) for key in shown}))

    for key in sorted(order, key=_name):
        needs = names(required[key] - implied[key], required[key])
        after = names(order[key] - required[key], order[key])
        yield _name(key) + (f" <- {needs}" if needs else "") + (f" (after {after})" if after else "")


def _name(key: StepKey) -> str:
    return f"@{key[1]}" if key[0] == CLUSTER else key[1]


# Resuming after a failed run.

INTERRUPTED: dict[str, Run] = {
    "upgrade": Scenario.upgrade,
    "rotation": lambda s: s.rotate("ca"),
    "adoption": Scenario.adopt,
    "ipv6": Scenario.add_ipv6,
}


@pytest.mark.slow
@pytest.mark.parametrize("change", INTERRUPTED)
def test_after_a_failure_in_any_stage_init_is_refused_and_the_same_command_finishes(change: str) -> None:
    """Each run gets one stage further than the one before it."""
    scenario, failed = Scenario(SMALL), list[str]()

    def fails(work: Work) -> bool:
        is_new = work.stage not in (*failed, "preparing", "recording", "finishing")
        failed.extend([work.stage] * is_new)
        return is_new

    scenario.fails = fails
    while "failed" in {host.state for host in INTERRUPTED[change](scenario).hosts}:
        assert scenario.work[-1].stage in (failed[-1], "uncordoning"), "no stage begins after a failure"
        if any(work.stage == "recording" for work in scenario.work):
            with pytest.raises(errors.Occupied, match="is still in progress"):
                type_init(scenario.world)
    assert len(failed) >= 4 and not unfinished_changes.read(scenario.api)
