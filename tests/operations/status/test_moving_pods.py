"""Moving a replica, as kubeboot does with CoreDNS after a join, is no ill health."""

from __future__ import annotations

import datetime

import pytest

from kubeboot.operations.status import status
from tests.fakes.healthy_cluster import api_of, well

NOW = datetime.datetime(2027, 1, 1, 12, tzinfo=datetime.UTC)
TIMES = {
    "leaving": {"deletionTimestamp": "2027-01-01T12:00:20Z"},
    "stuck": {"deletionTimestamp": "2027-01-01T11:50:00Z"},
}


@pytest.mark.parametrize(
    ("states", "unready"),
    [
        ("ready ready leaving", ""),
        ("ready starting leaving", ""),
        ("ready ready stuck", "stuck"),
        ("ready failing leaving", "failing"),
        ("starting leaving", "starting leaving"),
    ],
)
def test_a_move_is_healthy_while_another_replica_serves(states: str, unready: str) -> None:
    api = api_of(well())
    for number, state in enumerate(states.split()):
        owners = [{"kind": "ReplicaSet", "name": "coredns-5d78", "controller": True}]
        meta = {"name": f"{state}-{number}", "namespace": "kube-system", "ownerReferences": owners}
        began = NOW - datetime.timedelta(seconds=2 if state == "starting" else 600)
        conditions = [{"type": "Ready", "status": str(state == "ready")}]
        reported = {"phase": "Running", "startTime": began.isoformat(), "conditions": conditions}
        api.put(
            {"apiVersion": "v1", "kind": "Pod", "metadata": meta | TIMES.get(state, {}), "status": reported}
        )
    found = {pod.name.partition("-")[0] for pod in status.read_status(None, api, NOW).unready_pods}
    assert found & set(states.split()) == set(unready.split())
