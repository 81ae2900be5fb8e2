"""`up` and its advice repair any damaged cluster, and never lose, invent or split one.

`KUBEBOOT_SEED=N pytest tests/faults/test_damage.py -m long` runs 300 cases from that seed on.
"""

from __future__ import annotations

import os

import pytest

from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.etcd import Etcd
from tests.faults import damage
from tests.faults.damage import COLD, OFF, SNAPSHOT, Case
from tests.faults.operator import Operator

pytestmark = [pytest.mark.sim, pytest.mark.slow]

FIRST = int(os.environ.get("KUBEBOOT_SEED", "0"))
SAMPLE = (1, 2, 3, 4, 5, 6)
KEYS = ("ca.key", "front-proxy-ca.key", "etcd/ca.key", "sa.key", "encryption.yaml")
PKI = "/etc/kubernetes/pki"


def shared_keys(cluster: Cluster) -> set[tuple[str, bytes]]:
    files = ((key, cluster[name].content(f"{PKI}/{key}")) for name in cluster.names for key in KEYS)
    return {(key, data) for key, data in files if data}


def versions(cluster: Cluster) -> dict[tuple[str, str], str]:
    programs = ((name, cluster[name].programs) for name in cluster.names)
    kinds = ("etcd", "kube-apiserver", "kubelet")
    return {(name, kind): each[kind].version for name, each in programs for kind in kinds if kind in each}


def require_one_cluster(cluster: Cluster) -> None:
    serving = {each.store for each in cluster.centre.running(Etcd) if each.is_ready()}
    assert len(serving) <= 1, "two clusters serve at once"


def serving_store(cluster: Cluster):
    return next((each.store for each in cluster.centre.running(ApiServer) if each.store), None)


def prepare(case: Case) -> Operator:
    """Save a snapshot, and create an object that is only in etcd."""
    cluster = damage.lived(case.shape, case.history).fork()
    member = max(cluster.centre.running(Etcd), key=lambda each: each.is_ready(), default=None)
    store = member.store if member else next(iter(cluster.centre.stores.values()))
    cluster.centre.write(SNAPSHOT, "")
    with open(f"{cluster.centre.directory}/{SNAPSHOT}", "wb") as file:  # noqa: PTH123
        file.write(cluster.centre.snapshot(store))
    store.ensure("v1", "ConfigMap", {"name": "orders", "namespace": "default"})
    return Operator(cluster, case, cluster.fork())


def check(case: Case) -> None:
    operator = prepare(case)
    cluster, keys, ran = operator.cluster, shared_keys(operator.cluster), versions(operator.cluster)
    damage.inflict(cluster, case)
    holders = [name for name in damage.members(case.shape) if name not in case.dropped]
    logs = [name for name in holders if any("/member/wal/" in path for path in cluster[name].files)]
    has_keys = {key for key, _ in shared_keys(cluster.only(" ".join({*cluster.names} - case.dropped)))} == {
        key for key, _ in keys
    }
    cluster.centre.watch = lambda: require_one_cluster(cluster)
    try:
        report = operator.up()
        assert all(ran.get(each, found) == found for each, found in versions(cluster).items())
        if is_repairable(case, len(logs), len(holders)) and has_keys:
            assert serving_store(cluster), "one run has not brought the API back"
            assert not report.code or case.history.progress or case.dropped, "one run was not enough"
        for _ in range(4):
            if report.code:
                operator.follow(report)
                report = operator.up()
        assert not report.code and operator.commands <= 5, "the advice does not end"
        require_one_cluster(cluster)
        assert operator.has_restored_data == (not logs), "a restore is needed exactly if no data is left"
        assert operator.has_restored_data or serving_store(cluster).get("configmaps", "default/orders")
        assert case.history.kind == "rotation" or shared_keys(operator.cluster) == keys
        assert len(shared_keys(operator.cluster)) == len({key for key, _ in keys}), (
            "the machines' keys differ"
        )
        assert operator.cluster.run("plan").code == 0, "a further run has something to do"
    except AssertionError as error:
        raise AssertionError("\n".join((str(error)[:600], str(case), *operator.log))) from error


def is_repairable(case: Case, with_data: int, members: int) -> bool:
    """Return whether a majority has the data, and nothing is left that only the operator can decide."""
    needs_decision = (OFF, f"{damage.DATA}/wal", f"{damage.DATA}/wal/kubeboot-marker", "/etc/kubernetes")
    hides_history = (
        case.dropped and case.history.dropped == COLD and "/var/lib/kubeboot" in case.damage.values()
    )
    lost = [*case.damage.values()]
    if members > 1 and any(path.endswith("ca.crt") and lost.count(path) == members for path in lost):
        return False
    return (
        2 * with_data > members and not hides_history and {*case.damage.values()}.isdisjoint(needs_decision)
    )


@pytest.mark.parametrize("seed", SAMPLE)
def test_a_sample_of_damage(seed: int) -> None:
    check(damage.generate(seed))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(FIRST, FIRST + 300))
def test_generated_damage(seed: int) -> None:
    check(damage.generate(seed))


@pytest.mark.long
def test_the_data_of_members_without_a_log_is_set_aside() -> None:
    check(Case(damage.STACKED, damage.History(), dict.fromkeys(("cp-1", "cp-2"), f"{damage.DATA}/wal")))
