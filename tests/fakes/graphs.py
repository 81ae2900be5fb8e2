"""The steps and edges of plans as text, for golden files."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.engine import plan as graph
from kubeboot.engine.plan import Plan, StepKey
from kubeboot.engine.step import CLUSTER


def list_plans(plans: dict[tuple[str, ...], str]) -> Iterator[str]:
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


def describe_plan(plan: Plan) -> Iterator[str]:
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

    for key in order:
        needs = names(required[key] - implied[key], required[key])
        after = names(order[key] - required[key], order[key])
        yield _name(key) + (f" <- {needs}" if needs else "") + (f" (after {after})" if after else "")


def _name(key: StepKey) -> str:
    """Undo steps share one name, because they follow the journal, whose order depends on the threads."""
    if key[1].startswith("undo/"):
        return "undo/*"
    return f"@{key[1]}" if key[0] == CLUSTER else key[1]
