"""An etcd file that changes while it is read, and a watch cache that lags, give no answer at all."""

from __future__ import annotations

import math

import pytest

from kubeboot.components.etcd import live_member
from tests.fakes.datacentre import faults
from tests.fakes.datacentre.clusters import at, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.datacentre.faults import Plan
from tests.faults.scenes import HA, THREE
from tests.model import happenings
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

API_SERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"
CLIENT_KEY = "/etc/kubernetes/pki/etcd/healthcheck-client.key"


def test_a_healthy_cluster_does_not_depend_on_the_files_of_its_members() -> None:
    cluster = created(HA)
    with faults.injected(Plan(torn_reads=math.inf)) as plan:
        result = cluster.run("up").require_success()
    assert not result.changed and not result.warnings
    assert len(plan.database_reads) == 3 and max(plan.database_reads.values()) < 40


def test_a_member_is_asked_although_its_client_key_is_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    answers, ask = [], live_member.ask
    monkeypatch.setattr(live_member, "ask", lambda *given: answers.append(found := ask(*given)) or found)
    cluster = created(HA)
    cluster["cp-2"].write(CLIENT_KEY, cluster["cp-2"].read(CLIENT_KEY)[:100])
    with faults.injected(Plan(torn_reads=math.inf)) as plan:
        cluster.run("status")
    assert plan.database_reads["cp-2"] and answers and all(answers)


@pytest.mark.parametrize(
    ("reads", "has_api"),
    [(math.inf, True), (2, False), long(math.inf, False), long(1, True), long(2, True), long(5, False)],
)
@pytest.mark.parametrize("is_earlier", [False, long(True)])
def test_dropped_members_stay_down_while_the_survivor_rewrites_its_file(
    reads: float, has_api: bool, is_earlier: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They would accept writes as a second cluster whenever the survivor is away."""
    centre = (revived(V1_4) if is_earlier else created(HA)).centre
    config = "cluster.yaml" if is_earlier else centre.config(HA)
    for name in ("cp-1", "cp-3"):
        centre[name].disable("kubelet.service")
        centre[name].power_off()
        centre[name].power_on()
    centre.wait()
    centre.run("etcd recover --yes", on="cp-2").require_success()
    centre["cp-2"].remove(API_SERVER)
    if not has_api:
        monkeypatch.setattr(live_member, "connect", lambda _: None)
    centre.wait()
    with faults.injected(Plan(torn_reads=reads)):
        result = centre.run(f"up --config {config}")
    assert result.code
    assert [name for name in ("cp-1", "cp-2", "cp-3") if "etcd" in centre[name].programs] == ["cp-2"]
    assert reads == math.inf or "kube-apiserver" in centre["cp-2"].programs, result.text


@pytest.mark.parametrize("lag", [100.0, long(math.inf)])
def test_nothing_is_disrupted_on_the_word_of_a_lagging_cache(lag: float) -> None:
    """The pods on w-2 fail after the cache has stopped, so those on w-1 are the last ones that serve."""
    cluster, plan = created(THREE), Plan(lag=lag)
    cluster.deploy()
    cluster.centre.wait(60)
    last = [pod for pod in happenings.pods_of(cluster, "web") if pod["spec"]["nodeName"] == "w-1"]
    assert 0 < len(last) < 3

    def fail() -> None:
        if plan.lags_from is None:
            plan.lag_from_now(cluster.centre)
            for pod in happenings.pods_of(cluster, "web"):
                if pod["spec"]["nodeName"] != "w-1":
                    happenings.spoil_pod(cluster, pod, "crashing")

    with faults.injected(plan):
        result = cluster.run("os reboot --yes --limit w-1", listen=at("draining", fail))
    assert plan.lags_from is not None and result.code
    assert result.replicas("web").lowest == len(last) and not result.disrupted("reboot")
