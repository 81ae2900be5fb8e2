"""`kubeboot verify` on simulated clusters: what it reports, skips and removes."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.host.model import Chain
from kubeboot.operations.verify import prober
from tests.fakes.datacentre import verify_pods
from tests.fakes.datacentre.centre import KILLED, DataCentre
from tests.fakes.datacentre.copies import built_once

pytestmark = [pytest.mark.sim, pytest.mark.slow]
NODES = "cp-1 w-1 w-2"
NO_PERL = {
    "reason": "StartError",
    "message": 'exec: "/usr/bin/perl": stat /usr/bin/perl: no such file or directory',
}


@built_once
def _created() -> DataCentre:
    centre = DataCentre()
    centre.run(f"up --config {centre.config(NODES)}").require_success()
    return centre


@pytest.fixture
def centre() -> DataCentre:
    return _created()


def verify(centre: DataCentre, code: int = 0) -> Any:
    result = centre.run("verify -o json", on="cp-1")
    assert result.code == code, result.text
    assert leftovers(centre) == []
    return result.events[-1]


def leftovers(centre: DataCentre) -> list[str]:
    return [key for key in centre.cluster_of("cp-1").entries() if "kubeboot-verify-" in key]


def results(report: Any, node: str | None) -> dict[str, str]:
    return {
        check["name"]: each["result"]
        for check in report["checks"]
        for each in check["nodes"]
        if each["node"] == node
    }


def add_default_class(centre: DataCentre, provisioner: str = "example.com/disks") -> None:
    meta = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    centre.cluster_of("cp-1").ensure("storage.k8s.io/v1", "StorageClass", meta, provisioner=provisioner)


def test_a_sound_cluster_passes_and_what_it_lacks_is_skipped(centre: DataCentre) -> None:
    report = verify(centre)
    checks = "pod logs exec same-node across-nodes full-size service node-port dns api network-policy"
    for node in NODES.split():
        assert results(report, node) == dict.fromkeys(checks.split(), "passed")
    assert results(report, None) == {"volume": "skipped", "gateway": "skipped"}


def test_a_closed_port_is_blamed_only_on_its_node(centre: DataCentre) -> None:
    centre["w-1"].blocked_ports.add(8472)
    report = verify(centre, 1)
    assert [(each["check"], each["node"]) for each in report["failures"]] == [("across-nodes", "w-1")]
    assert (results(report, "w-1")["service"], results(report, "w-2")["service"]) == ("skipped", "passed")


def test_the_text_names_the_node_and_the_hop(centre: DataCentre) -> None:
    centre["w-2"].chains.append(Chain("ip", "filter", "FORWARD", "forward", "drop"))
    result = centre.run(f"verify --config {centre.config(NODES)}")
    assert result.code == 1
    assert "[FAILED same-node] w-2: TCP from a pod on w-2 to a pod on w-2 (10.244." in result.out


def test_nothing_passes_on_a_node_that_is_not_ready(centre: DataCentre) -> None:
    centre["w-2"].power_off()
    centre.wait(120)
    found = results(verify(centre, 1), "w-2")
    assert (found.pop("pod"), set(found.values())) == ("failed", {"skipped"})


def test_a_missing_policy_agent_fails_only_if_the_cluster_should_have_one(centre: DataCentre) -> None:
    centre.cluster_of("cp-1").delete("daemonsets", "kube-system/kube-network-policies")
    assert {each["check"] for each in verify(centre, 1)["failures"]} == {"network-policy"}
    centre.run("init --network-policies=false", on="cp-1").require_success()
    assert results(verify(centre), None)["network-policy"] == "skipped"


@pytest.mark.parametrize(
    ("machine_has_perl", "code", "expected"), [(True, 0, "passed"), (False, 1, "skipped")]
)
def test_an_image_without_perl_gives_way_to_the_machines_own(
    centre: DataCentre, monkeypatch: pytest.MonkeyPatch, machine_has_perl: bool, code: int, expected: str
) -> None:
    usual = verify_pods.status

    def status(pod: Any, node: Any) -> Any:
        if usual(pod, node) and not (machine_has_perl and "hostPath" in str(pod["spec"])):
            return {"phase": "Failed", "containerStatuses": [{"state": {"terminated": NO_PERL}}]}
        return usual(pod, node)

    monkeypatch.setattr(verify_pods, "status", status)
    assert set(results(verify(centre, code), "w-1").values()) == {expected}


def test_a_volume_is_tested_unless_the_claim_could_take_one_of_the_users(centre: DataCentre) -> None:
    add_default_class(centre)
    assert results(verify(centre), "w-1")["volume"] == "passed"
    centre.cluster_of("cp-1").ensure(
        "v1", "PersistentVolume", {"name": "mine"}, spec={"storageClassName": "disks"}
    )
    assert results(verify(centre), None)["volume"] == "skipped"


def test_only_the_retained_volume_of_a_test_claim_is_released(centre: DataCentre) -> None:
    store, namespaces = (
        centre.cluster_of("cp-1"),
        {"pvc-1": "kubeboot-verify-0", "mine": "kubeboot-verify-0", "shop-1": "shop"},
    )
    for name, namespace in namespaces.items():
        spec = {"persistentVolumeReclaimPolicy": "Retain", "claimRef": {"namespace": namespace, "uid": "1"}}
        store.ensure("v1", "PersistentVolume", {"name": name}, spec=spec)
    assert "still deleting the PersistentVolume pvc-1;" in centre.run("verify", on="cp-1").err
    policies = [each["spec"]["persistentVolumeReclaimPolicy"] for each in store.list("persistentvolumes")]
    assert policies == ["Delete", "Retain", "Retain"]


@pytest.mark.parametrize("changes", [1, 6, 13])
def test_the_next_run_removes_what_a_kill_has_left(centre: DataCentre, changes: int) -> None:
    assert centre.run("verify", on="cp-1", kill_after=changes).code == KILLED
    assert leftovers(centre)
    verify(centre)


def test_ctrl_c_leaves_nothing(centre: DataCentre, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(prober, "run", interrupt)
    verify(centre, 130)


def test_a_namespace_of_the_user_stays_despite_its_name(centre: DataCentre) -> None:
    centre.cluster_of("cp-1").ensure("v1", "Namespace", {"name": "kubeboot-verify-mine"})
    centre.run("verify", on="cp-1").require_success()
    assert centre.cluster_of("cp-1").get("namespaces", "kubeboot-verify-mine")
