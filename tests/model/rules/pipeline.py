"""The commands of a pipeline: a saved plan that is applied, and an edited version."""

from __future__ import annotations

import dataclasses

from tests.fakes.datacentre.centre import KILLED
from tests.model import facts
from tests.model.commands import WORKER, Command, Consent
from tests.model.invocation import Invocation
from tests.model.operator import GivenUp, Operator
from tests.model.rules import rule
from tests.model.rules.maintenance import LATEST, is_one_behind
from tests.model.rules.members import list_all, removable
from tests.model.session import require_none
from tests.model.truth import Cluster


def _apply_plan(op: Operator, command: Command) -> None:
    """A plan fails exactly if `up` does. Otherwise it is all the consent that `up` needs, also to resume."""
    file = f"{len(op.log)}.plan"
    plan = Invocation.of(op.centre, dataclasses.replace(command, line=f"plan --out {file}")).run()
    if plan.code not in (0, 10):
        require_none([] if op.execute(command).code else [f"only the plan failed: {plan.out[-600:]}"])
        raise GivenUp
    command = dataclasses.replace(command, line=f"up --plan {file}", consent=Consent.PLAN)
    result = op.execute(command, op.kill_point(command) if op.chance(0.5) else None)
    result = op.repeat(command) if result.code == KILLED else result
    require_none([f"the plan succeeded, but `up` did not: {result.out[-600:]}"] if result.code else [])


def _all_listed(op: Operator, cluster: Cluster) -> Command:
    if not op.estate.is_calm(cluster) or cluster.owners_etcd:
        raise GivenUp
    list_all(op, cluster)
    return Command.up(cluster)


@rule("up", weight=2)
def apply_reviewed_plan(op: Operator, cluster: Cluster) -> None:
    command, setting = _all_listed(op, cluster), op.pick(facts.SETTINGS)
    value = op.pick(setting.off) if True in cluster.wanted[setting.fact] else setting.on
    may_remove = setting not in (facts.DUAL_STACK, facts.ENCRYPTION) and op.chance(0.3)
    members = cluster.without(*removable(cluster, WORKER)) if may_remove else cluster.members
    sources = (dataclasses.replace(command.sources[0], machines=members),)
    settings = setting.document(value)
    _apply_plan(op, dataclasses.replace(command, sources=sources, members=members, settings=settings))


@rule("up", when=lambda cluster: is_one_behind(cluster) and not cluster.has_cilium)
def edit_the_version(op: Operator, cluster: Cluster) -> None:
    command = _all_listed(op, cluster)
    op.type(command)
    settings, wants = {"kubernetesVersion": LATEST}, {facts.VERSION: LATEST}
    _apply_plan(op, dataclasses.replace(command, settings=settings, wants=wants))
