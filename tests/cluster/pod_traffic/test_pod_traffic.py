"""A command reports success only after a pod has reached another pod and DNS, or says that none has."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.host.model import Chain
from kubeboot.host.pod_packets import PodProbe, PodReplies
from tests.fakes.datacentre import pod_probe
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine

pytestmark = [pytest.mark.sim, pytest.mark.slow]
DROP = Chain("ip", "filter", "FORWARD", "forward", "drop")
VXLAN_PORT = 8472


@built_once
def _created() -> DataCentre:
    centre = DataCentre()
    assert_passed(centre.run(f"up --config {centre.config('cp-1 w-1', kubernetesVersion='1.36')}"))
    return centre


@pytest.fixture
def centre() -> DataCentre:
    return _created()


def join(centre: DataCentre, name: str) -> Result:
    line = centre.run("token create --print-join-command", on="cp-1").require_success().out
    return centre.run(line.partition("kubeboot ")[2], on=name)


def assert_passed(result: Result) -> None:
    assert "pod traffic and DNS" not in result.require_success().text


def assert_broken(result: Result, node: str, *texts: str) -> None:
    assert result.code == 1, result.text
    for text in (f"the pod network does not work on {node}", *texts):
        assert text in result.text


def test_init_fails_until_the_machine_forwards_packets() -> None:
    centre = DataCentre()
    centre["cp-1"].chains.append(DROP)
    for _ in range(2):
        assert_broken(
            centre.run("init --single", on="cp-1"),
            "cp-1",
            "same Node",
            "policy of the chain ip filter FORWARD",
        )
    centre["cp-1"].chains.remove(DROP)
    result = centre.run("init --single", on="cp-1")
    assert_passed(result)
    assert "the cluster is ready" in result.text


def test_a_worker_without_pods_finds_its_blocked_tunnel(centre: DataCentre) -> None:
    centre["w-2"].blocked_ports.add(VXLAN_PORT)
    assert_broken(join(centre, "w-2"), "w-2", "pods on other Nodes", "UDP 8472", "cp-1")
    centre["w-2"].blocked_ports.clear()
    assert_passed(join(centre, "w-2"))


def test_up_fails_only_the_broken_machine(centre: DataCentre) -> None:
    centre["w-1"].chains.append(DROP)
    result = centre.run(f"up --config {centre.config('cp-1 w-1')}")
    assert_broken(result, "w-1", "not finished: w-1;")


@pytest.mark.long
@pytest.mark.parametrize("line", ["upgrade apply 1.37 --yes", "up --network-encryption wireguard"])
def test_a_staged_change_ends_with_the_check(centre: DataCentre, line: str) -> None:
    line = f"{line} --config {centre.config('cp-1 w-1')}"
    centre["w-1"].chains.append(DROP)
    for _ in range(2):
        assert_broken(centre.run(line), "w-1")
    centre["w-1"].chains.remove(DROP)
    assert_passed(centre.run(line))


@pytest.mark.long
def test_a_restore_ends_with_the_check(centre: DataCentre) -> None:
    flags = f"saved {PASSPHRASE} --config {centre.config('cp-1 w-1')}"
    centre.run(f"backup create {flags}").require_success()
    centre.install("cp-1")
    assert_passed(centre.fork().run(f"restore {flags}"))
    centre["cp-1"].chains.append(DROP)
    assert_broken(centre.run(f"restore {flags}"), "cp-1")


def test_a_dead_node_that_is_still_ready_fails_no_other(centre: DataCentre) -> None:
    centre["w-1"].power_off()
    assert_passed(join(centre, "w-2"))


def test_a_policy_that_isolates_dns_is_neither_a_failure_nor_a_pass(centre: DataCentre) -> None:
    meta = {"name": "only-pods", "namespace": "kube-system"}
    centre.cluster_of("cp-1").ensure("networking.k8s.io/v1", "NetworkPolicy", meta, spec={"podSelector": {}})
    text = join(centre, "w-2").require_success().text
    assert "NetworkPolicy" in text
    assert "it is Ready" not in text


@pytest.mark.parametrize("seconds", [40, 1000])
def test_kube_proxy_may_be_late(centre: DataCentre, monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    start = centre.now

    def send(machine: Machine, probe: PodProbe) -> PodReplies:
        servers = (
            each for each in probe.name_servers if each != "10.96.0.10" or centre.now > start + seconds
        )
        return pod_probe.send(machine, dataclasses.replace(probe, name_servers=tuple(servers)))

    monkeypatch.setattr(Machine, "probe_pod_network", send)
    if seconds < 60:
        assert_passed(join(centre, "w-1"))
    else:
        assert_broken(join(centre, "w-1"), "w-1", "DNS Service at 10.96.0.10", "kube-proxy on w-1")


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"networking": {"podNetwork": "none"}}, "were not checked on cp-1: no pod network is installed yet"),
        ({"dns": {"managed": False}}, "could not be confirmed on cp-1: no DNS pod is Ready"),
    ],
)
def test_a_missing_part_is_not_reported_as_working(settings: dict[str, object], said: str) -> None:
    centre = DataCentre()
    text = centre.run(f"init --config {centre.config('', **settings)}", on="cp-1").require_success().text
    assert said in text
    assert "the cluster is ready" not in text
