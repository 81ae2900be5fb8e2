"""After a random sequence, a machine leaves with something that must not be lost without its flag."""

from __future__ import annotations

import dataclasses
import random

import pytest

from kubeboot.host.model import Mount
from tests.fakes.datacentre import applications
from tests.fakes.datacentre.store import plural
from tests.fleet.workloads.test_losses import POINT, bare_pod
from tests.model import sequence
from tests.model.commands import CONTROL_PLANE, WORKER, Command, Force, Obstacle
from tests.model.operator import Operator
from tests.model.rules import members
from tests.model.truth import Cluster

pytestmark = [pytest.mark.sim, pytest.mark.long]
LOSSES = {
    "pod": ("default/notes", "--ignore-preflight-errors UnmanagedPods"),
    "volume": ("KB_LOCAL_VOLUMES", "--ignore-preflight-errors LocalVolumes"),
    "writes": ("KB_UNMOUNT", "--force-unmount"),
}
"""What the refusal must name, and the flag that accepts the loss."""


def leave_with(op: Operator, cluster: Cluster, name: str, loss: str) -> None:
    op.log.append(f"{name} holds the only copy of some data: {loss}")
    store, machine, (evidence, flag) = op.centre.cluster_of(name), op.centre[name], LOSSES[loss]
    for each in {"pod": [bare_pod(name)], "volume": applications.local_volume("data", name)}.get(loss, ()):
        store.put(plural(each["kind"]), each)
    if loss == "writes":
        machine.mount_table.append(Mount("nas:/data", POINT, "nfs4", ("rw",)))
        machine.stuck_mounts.add(POINT)
    op.centre.wait()
    staying = cluster.without(name)
    plain = Command.up(cluster)
    removal = dataclasses.replace(
        plain,
        sources=(dataclasses.replace(plain.sources[0], machines=staying),),
        members=staying,
        obstacles=(Obstacle(f"{name} would lose data", evidence, Force.MAY_STOP),),
    )
    assert op.execute(removal).code and store.get("nodes", name)
    forced = dataclasses.replace(removal, line=f"up {flag}", obstacles=(), ends=removal)
    assert op.execute(forced).code == 0 and not store.get("nodes", name)


@pytest.mark.parametrize("seed", range(6))
def test_a_removal_loses_nothing_without_its_flag(seed: int) -> None:
    op = sequence.run(seed)
    usable = (each for each in op.estate.clusters if each.is_managed and op.estate.is_calm(each))
    choices = [(each, name) for each in usable for name in members.removable(each, CONTROL_PLANE, WORKER)]
    cluster, name = random.Random(seed).choice(choices)  # noqa: S311
    try:
        members.list_all(op, cluster)
        leave_with(op, cluster, name, list(LOSSES)[seed % len(LOSSES)])
    except Exception as error:
        error.__notes__ = op.log
        raise
