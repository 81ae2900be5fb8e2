"""`up` and its advice repair any damaged cluster, and never lose, invent or split one.

`KUBEBOOT_SEED=N pytest tests/faults/test_damage.py -m long` runs 500 cases from that seed on.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.etcd import Etcd
from tests.faults import damage
from tests.faults.damage import COLD, DATA, ETCD_FILES, FOREIGN, OFF, REMOVED, ROLLED_BACK, SHARED, Case, Harm
from tests.faults.operator import Operator
from tests.faults.writer import Writer, quorums, serving

pytestmark = [pytest.mark.sim, pytest.mark.slow]

FIRST = int(os.environ.get("KUBEBOOT_SEED", "0"))
SAMPLE = (1, 2, 5)
"""The histories are a killed upgrade, a finished rotation, and none."""
FOUND = (
    1050, 1057, 1109, 1143, 5064, 5174, 5210, 5221, 5298,
    5324, 5343, 5362, 5374, 5391, 5412, 5421, 5476, 5489, 7031, 7042, 7070, 7074, 7213, 7296,
)  # fmt: skip
"""Each of these seeds has shown another fault."""


def shared_keys(cluster: Cluster) -> set[tuple[str, bytes]]:
    files = ((path, cluster[name].content(path)) for name in cluster.names for path in SHARED)
    return {(path, data) for path, data in files if data and not path.endswith((".crt", ".pub"))}


def versions(cluster: Cluster) -> dict[tuple[str, str], str]:
    programs = ((name, cluster[name].programs) for name in cluster.names)
    kinds = ("etcd", "kube-apiserver", "kubelet")
    return {(name, kind): each[kind].version for name, each in programs for kind in kinds if kind in each}


def prepare(case: Case) -> Operator:
    """Save a snapshot, and create an object that is only in etcd."""
    cluster = damage.lived(case.shape, case.history).fork()
    member = max(cluster.centre.running(Etcd), key=lambda each: each.is_ready(), default=None)
    store = member.store if member else next(iter(cluster.centre.stores.values()))
    snapshot = cluster.centre.write(damage.SNAPSHOT, "")
    Path(cluster.centre.directory, snapshot).write_bytes(cluster.centre.snapshot(store))
    writer = Writer(cluster.centre)
    writer.write(store)
    return Operator(cluster, case, cluster.fork(), writer)


def check(case: Case) -> None:
    operator = prepare(case)
    try:
        _check(case, operator)
    except AssertionError as error:
        raise AssertionError("\n".join((str(error)[:600], str(case), *operator.log))) from error


def _check(case: Case, operator: Operator) -> None:
    cluster, keys, ran = operator.cluster, shared_keys(operator.cluster), versions(operator.cluster)
    was_serving = bool(serving(cluster.centre))
    damage.inflict(cluster, case)
    holders = [name for name in damage.members(case.shape) if name not in case.dropped]
    with_data = [name for name in holders if keeps_data(case.damage.get(name))]
    report = operator.up()
    if Harm(ROLLED_BACK) not in case.damage.values():
        assert all(ran.get(each, found) == found for each, found in versions(cluster).items())
    if is_repairable(case, len(with_data), len(holders)) and 0 not in case.kills:
        is_left_to_upgrade = not was_serving and report.last.get("reason") == "KB_UPGRADE"
        assert serving(cluster.centre) or is_left_to_upgrade, "one run has not brought the API back"
        assert not report.code or case.history.progress or case.dropped, "one run was not enough"
    while report.code:
        operator.follow(report)
        report = operator.up()
    (store,) = quorums(cluster.centre)
    current = [name for name in with_data if case.damage.get(name) != Harm(ROLLED_BACK)]
    assert with_data or operator.has_restored_data, "the data has come from nowhere"
    assert not (current and operator.has_restored_data), "a restore has replaced current data"
    writer = operator.writer
    assert writer.found_in(store) >= writer.acknowledged - writer.dropped, "a write is lost"
    found = shared_keys(operator.cluster)
    assert (case.history.kind == "rotation" and case.history.progress) or found == keys, "a key has changed"
    assert len(found) == len({path for path, _ in keys}), "the machines' keys differ"
    assert operator.cluster.run("plan").code == 0, "a further run has something to do"


def keeps_data(harm: Harm | None) -> bool:
    return not (harm and harm.path and any(f"{each}/".startswith(f"{harm.path}/") for each in ETCD_FILES))


def is_repairable(case: Case, with_data: int, members: int) -> bool:
    """Return whether a majority has the data, and nothing is left that only the operator can decide."""
    harms = [*case.damage.values()]
    needs_decision = (f"{DATA}/wal", f"{DATA}/wal/kubeboot-marker", "/etc/kubernetes")
    if any(each.kind in (OFF, ROLLED_BACK, FOREIGN) or each.path in needs_decision for each in harms):
        return False
    if case.history.dropped == COLD and Harm(REMOVED, "/var/lib/kubeboot") in harms:
        return False
    return 2 * with_data > members and all(_has_intact_copy(case, path) for path in SHARED)


def _has_intact_copy(case: Case, path: str) -> bool:
    names = damage.members(case.shape) if "/etcd/" in path else [n for n in case.shape.split() if "cp" in n]
    harms = (case.damage.get(name, Harm(COLD)) for name in names if name not in case.dropped)
    return any(not (each.path and f"{path}/".startswith(f"{each.path}/")) for each in harms)


@pytest.mark.parametrize("seed", SAMPLE)
def test_a_sample_of_damage(seed: int) -> None:
    check(damage.generate(seed))


@pytest.mark.long
@pytest.mark.parametrize("seed", sorted({*range(FIRST, FIRST + 500), *FOUND}))
def test_generated_damage(seed: int) -> None:
    check(damage.generate(seed))


@pytest.mark.long
def test_members_without_a_log_found_no_cluster() -> None:
    harm = Harm(REMOVED, f"{DATA}/wal")
    check(Case(damage.STACKED, damage.History(), {"cp-1": harm, "cp-2": harm}))
