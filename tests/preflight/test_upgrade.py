"""Pre-upgrade checks find the cluster problems that would stop an upgrade halfway."""

from __future__ import annotations

import dataclasses
import itertools
from typing import Any

import pytest

from kubeboot.artifacts import releases
from kubeboot.components.etcd import etcd_version
from kubeboot.config import versions
from kubeboot.preflight import upgrade
from kubeboot.preflight.upgrade_context import Correction
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd, member
from tests.preflight.cluster import context, node, pod
from tests.preflight.test_admission import webhook


def workload(version: str = "v1alpha2") -> Any:
    meta = {"name": "train", "namespace": "default"}
    return {"apiVersion": f"scheduling.k8s.io/{version}", "kind": "workloads", "metadata": meta}


def found(*objects: Any, etcd: FakeEtcd | None = None, **changed: Any) -> dict[str, str]:
    problems = upgrade.find_problems(context(*objects, etcd=etcd, **changed))
    return {finding.name: finding.level for finding in problems}


def test_a_healthy_cluster_has_no_findings() -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.versions = dict.fromkeys(("cp-1", "cp-2", "cp-3"), "3.6.16")
    assert found(pod("a"), pod("b", nodeName="cp-1"), etcd=etcd) == {}


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ((node("cp-2", ready=False, control_plane=True),), {"NodeNotReady": "error"}),
        ((node("w-2", ready=False),), {"WorkerNotReady": "warning"}),
        ((node("w-2", version="v1.33.1"),), {"KubeletTooOld": "error"}),
        ((workload(),), {"RemovedApi": "error"}),
    ],
)
def test_problems_that_would_block_the_upgrade_or_cause_harm_are_reported(
    objects: tuple[Any, ...], expected: dict[str, str]
) -> None:
    assert found(*objects) == expected


def test_only_an_upgrade_to_a_release_candidate_is_a_warning() -> None:
    assert found(source="v1.37.3", target="v1.38.0-rc.0") == {"ReleaseCandidate": "warning"}
    assert found(source="v1.37.3", target="v1.38.0") == {}


def test_a_rollback_is_checked_against_the_running_versions() -> None:
    """Days after the upgrade, pods are evicted again, and 1.36 cannot read objects that only 1.37 has."""
    nodes = (node("cp-1", control_plane=True, version="v1.37.3"), node("w-1", version="v1.37.3"))
    back = {"source": "v1.37.3", "target": "v1.36.8"}
    objects = (*nodes, pod("a", owner=""), workload("v1beta1"))
    assert found(*objects, **back) == {"UnmanagedPods": "error", "RemovedApi": "error"}


@pytest.mark.parametrize(
    ("others", "drained"),
    [
        ((), {"cp-1", "w-1"}),
        ((node("w-1", version="v1.37.3"),), {"cp-1"}),
        ((node("cp-1", control_plane=True, taint="control-plane"),), {"cp-1"}),
        ((node("w-1", ready=False),), {"w-1"}),
    ],
    ids=["both", "one is new", "the other takes no pods", "the other is off"],
)
def test_a_node_is_drained_if_its_kubelet_changes_and_another_node_can_take_its_pods(
    others: tuple[Any, ...], drained: set[str]
) -> None:
    assert context(*others).drained == drained


class _CountingApi(FakeApi):
    """A fake API server that records each list request."""

    def __init__(self) -> None:
        super().__init__()
        self.lists: list[str] = []

    def list(self, api_version: str, kind: str, *more: Any, **options: Any) -> Any:
        self.lists.append(kind)
        return super().list(api_version, kind, *more, **options)


def test_every_list_is_read_once_for_all_checks() -> None:
    api = _CountingApi()
    upgrade.find_problems(context(pod("a"), webhook(), api=api))
    assert sorted(api.lists) == sorted(set(api.lists))
    assert {"Pod", "Node", "EndpointSlice"} <= set(api.lists)


@pytest.mark.parametrize(
    ("version", "names"), [("3.6.8", {"EtcdTooOld"}), ("3.5.24", {"EtcdTooOld"}), ("3.6.11", set())]
)
def test_etcd_must_run_a_patch_version_that_supports_the_upgrade(version: str, names: set[str]) -> None:
    etcd = FakeEtcd(member(1))
    etcd.versions = {"cp-1": version}
    assert set(found(etcd=etcd)) == names


@pytest.mark.parametrize(
    ("running", "target", "needed"),
    [
        ("3.5.24", "3.6.16", "3.5.32"),
        ("3.5.32", "3.6.16", None),
        ("3.4.37", "3.6.16", "3.5.32"),
        ("3.5.32", "3.7.0", "3.6.11"),
        ("3.5.24", "3.5.32", None),
        ("3.6.16", "3.5.32", None),
    ],
)
def test_a_required_intermediate_etcd_version_is_reported(
    running: str, target: str, needed: str | None
) -> None:
    assert upgrade.missed_etcd_stop(running, target) == needed


def test_an_old_patch_of_etcd_3_5_must_be_replaced_before_the_upgrade() -> None:
    etcd = FakeEtcd(member(1))
    etcd.versions = {"cp-1": "3.5.24"}
    (finding,) = upgrade.find_problems(dataclasses.replace(context(etcd=etcd), etcd_version="3.6.16"))
    assert (
        finding.message == "etcd member cp-1 runs 3.5.24, but the upgrade to 3.6.16 requires 3.5.32 or later"
    )
    assert finding.hint.startswith("run `kubeboot up`")


def test_the_pinned_releases_skip_no_required_intermediate_etcd_version() -> None:
    found = (releases.find_release(each.version, "amd64") for each in versions.RELEASES.values())
    images = (image.name for release in found for image in release.images if image.component == "etcd")
    way = itertools.pairwise(map(etcd_version.version_of_image, images))
    assert {upgrade.missed_etcd_stop(*step) for step in way} == {None}


@pytest.mark.parametrize(
    ("source", "target", "resources"),
    [
        ("1.33", "1.34", set()),
        ("1.34", "1.35", {"podcertificaterequests", "storageversionmigrations"}),
        ("1.35", "1.36", {"workloads"}),
        ("1.36", "1.37", {"podgroups", "workloads"}),
        ("1.35", "1.34", {"podcertificaterequests", "storageversionmigrations", "workloads"}),
    ],
)
def test_resources_that_the_target_minor_version_cannot_read_are_listed(
    source: str, target: str, resources: set[str]
) -> None:
    assert {resource for _, resource in upgrade.removed_resources(source, target)} == resources


def test_an_unhealthy_etcd_member_blocks_the_upgrade() -> None:
    etcd = FakeEtcd(member(1), member(2))
    etcd.versions, etcd.down = dict.fromkeys(("cp-1", "cp-2"), "3.6.16"), {"cp-2"}
    assert found(etcd=etcd) == {"EtcdUnhealthy": "error"}


def _mounting(name: str, level: str = "", policy: str = "") -> Any:
    options = {"seLinuxOptions": {"level": level}} if level else {}
    security = {**options, **({"seLinuxChangePolicy": policy} if policy else {})}
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    return pod(name, volumes=[volume], securityContext=security)


@pytest.mark.parametrize(
    ("pods", "names"),
    [
        ((_mounting("a", "s0:c1"), _mounting("b", "s0:c2")), {"SELinuxVolumes"}),
        ((_mounting("a", "s0:c1"), _mounting("b")), {"SELinuxVolumes"}),
        ((_mounting("a", "s0:c1"), _mounting("b", "s0:c1")), set()),
        ((_mounting("a", "s0:c1", "Recursive"), _mounting("b", "s0:c2", "Recursive")), set()),
        ((_mounting("a"), _mounting("b")), set()),
    ],
)
def test_pods_with_different_selinux_labels_on_one_volume_are_reported(
    pods: tuple[Any, ...], names: set[str]
) -> None:
    assert set(found(*pods, enforces_selinux=True)) == names
    assert found(*pods) == {}


@pytest.mark.parametrize(
    ("correction", "hint"),
    [
        (Correction(), "run `kubeboot up` with A, then run this command again"),
        (Correction("sudo kubeboot init"), "run `sudo kubeboot init` with A, then run this command again"),
        (
            Correction(is_under_way=True),
            "roll back with `kubeboot upgrade abort`; then run `kubeboot up` with A, and upgrade again",
        ),
    ],
)
def test_hints_name_a_command_that_works_in_the_current_state(correction: Correction, hint: str) -> None:
    assert correction.hint("with A") == hint
