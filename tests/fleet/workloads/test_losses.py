"""No command loses a pod, a local volume or unsent writes, unless a flag asks for exactly that."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

import pytest

from kubeboot.host.model import Mount
from tests.fakes.datacentre import applications, earlier
from tests.fakes.datacentre.clusters import NEW, Cluster, Report, at, created
from tests.fleet.workloads.scenes import plain
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
MACHINES = {"w-1": "cp-1 w-1 w-2", "cp-2": "cp-1 cp-2 w-1"}
"""The cluster for each machine that a command takes away."""
STATIC = {"kubelet": {"cpuManagerPolicy": "static", "kubeReserved": {"cpu": "200m"}}}
POINT = "/var/lib/kubelet/pods/1/volumes/kubernetes.io~nfs/data"


@dataclasses.dataclass(frozen=True)
class Way:
    """A command that drains, removes or resets the machine `node`."""

    line: str
    node: str = "w-1"
    on: str = "workstation"
    machines: Any = None
    """The machines in the Cluster file, if they are not the present ones."""
    settings: Mapping[str, object] | None = None
    is_silent: bool = False
    """Whether the kubelet has been stopped."""
    is_behind: bool = False
    """Whether the control plane has been upgraded."""

    def cluster(self, *objects: Any) -> Cluster:
        cluster = created(MACHINES[self.node])
        if self.is_behind:
            cluster.run_on("cp-1", f"upgrade apply {NEW} --yes").require_success()
        return self.prepare(cluster, *objects)

    def prepare(self, cluster: Cluster, *objects: Any) -> Cluster:
        for each in objects:
            cluster.put(each)
        if self.is_silent:
            cluster[self.node].stop("kubelet.service")
        cluster.centre.wait(60)
        return cluster

    def run(self, cluster: Cluster, options: str = "", **more: Any) -> Report:
        line = self.line
        if line == "join":
            printed = cluster.centre.run("token create --print-join-command", on="cp-1").out
            line = printed[printed.index("join") :].strip()
        if self.on != "workstation" or "--config" in line:
            return cluster.run_on(self.on, f"{line} {options}", **more)
        return cluster.only(self.machines or cluster.machines).run(f"{line} {options}", self.settings, **more)


def silent(way: Way) -> Way:
    return dataclasses.replace(way, is_silent=True)


REMOVE = Way("node remove w-1", on="cp-1")
UP = Way("up --yes", machines="cp-1 w-2")
DEMOTE = Way("up --yes", "cp-2", machines={"cp-1": "control-plane", "cp-2": "worker", "w-1": "worker"})
RESET, RESET_WORKER = Way("reset --yes", "cp-2", on="cp-2"), Way("reset --yes", on="w-1")
UPGRADE = Way(f"upgrade apply {NEW}")


def bare_pod(node: str) -> dict[str, Any]:
    return plain("Pod", "notes", spec={"nodeName": node, "containers": [{"name": "a", "image": "web"}]})


def has_pod(cluster: Cluster) -> bool:
    pod = cluster.store.get("pods", "default/notes")
    return bool(pod) and "deletionTimestamp" not in pod["metadata"]


def require_kept_pod(way: Way, cluster: Cluster) -> None:
    report = way.run(cluster)
    assert report.code and "default/notes" in report.text and "UnmanagedPods" in report.text
    assert has_pod(cluster) and not cluster.cordoned and cluster.store.get("nodes", way.node)
    way.run(cluster, "--ignore-preflight-errors UnmanagedPods").require_success()
    assert not has_pod(cluster)


@pytest.mark.parametrize(
    "way",
    [
        REMOVE, silent(UP), Way("up", settings=STATIC), Way("upgrade node", on="w-1", is_behind=True),
        *map(long, (UP, DEMOTE, silent(REMOVE), UPGRADE, Way("os reboot --limit w-1"))),
        long(Way("join", on="w-1", is_behind=True)),
        long(Way("up", is_behind=True)),
    ],
)  # fmt: skip
def test_a_pod_without_a_controller_stops_every_drain(way: Way) -> None:
    require_kept_pod(way, way.cluster(bare_pod(way.node)))


def test_a_pod_that_appears_after_the_checks_stops_the_drain() -> None:
    cluster, way = created("cp-1 w-1 w-2"), Way("os reboot --limit w-1")
    report = way.run(cluster, listen=at("os/cordon", lambda: cluster.store.put("pods", bare_pod("w-1"))))
    assert report.failures == {"w-1": "KB_PREFLIGHT"} and has_pod(cluster) and not cluster.cordoned


def require_kept_volume(way: Way, cluster: Cluster) -> None:
    report = way.run(cluster, "--ignore-preflight-errors all")
    assert report.code and "KB_LOCAL_VOLUMES" in report.text and "default/data" in report.text
    assert not report.disruptions and not cluster.cordoned and cluster.store.get("nodes", way.node)
    way.run(cluster, "--ignore-preflight-errors LocalVolumes").require_success()


@pytest.mark.parametrize("way", [silent(UP), silent(REMOVE), RESET, *map(long, (UP, REMOVE, DEMOTE))])
def test_a_reachable_machine_with_a_local_volume_is_not_removed(way: Way) -> None:
    require_kept_volume(way, way.cluster(*applications.local_volume("data", way.node)))


@pytest.mark.parametrize("way", [UP, long(REMOVE)])
def test_a_lost_machine_is_removed_and_its_claims_are_named(way: Way) -> None:
    cluster = way.cluster(bare_pod("w-1"), *applications.local_volume("data", "w-1"))
    cluster["w-1"].power_off()
    cluster.centre.wait(120)
    assert "default/data existed only on w-1" in "".join(way.run(cluster).require_success().warnings)


def mount(cluster: Cluster, node: str, mode: str = "rw") -> None:
    cluster[node].mount_table.append(Mount("nas:/data", POINT, "nfs4", (mode,)))
    cluster[node].stuck_mounts.add(POINT)


def require_kept_mount(way: Way, cluster: Cluster) -> None:
    mount(cluster, way.node)
    for options in ("", "--force" if way.line.startswith("reset") else ""):
        report = way.run(cluster, options)
        assert report.code == 1 and all(
            each in report.text for each in ("KB_UNMOUNT", POINT, "--force-unmount")
        )
        assert POINT in [each.point for each in cluster[way.node].mounts()]
        if not way.line.startswith("down"):
            taints = cluster.store.get("nodes", way.node)["spec"].get("taints") or ()
            assert not [each for each in taints if each["key"].endswith("out-of-service")]
    way.run(cluster, "--force-unmount").require_success()
    assert POINT not in [each.point for each in cluster[way.node].mounts()]


@pytest.mark.parametrize(
    "way", [RESET, silent(UP), Way("down --yes"), *map(long, (RESET_WORKER, UP, DEMOTE, silent(DEMOTE)))]
)
def test_a_writable_volume_is_not_forced_off_and_its_node_stays(way: Way) -> None:
    cluster = way.cluster()
    require_kept_mount(way, cluster)
    assert way.node == "w-1" or way.line.startswith("up") or not cluster.store.get("nodes", way.node)


def test_an_attached_volume_is_not_released_before_it_is_unmounted() -> None:
    way, app = silent(UP), applications.workload("StatefulSet", "db", 1, **applications.mounting("data"))
    cluster = way.cluster(*applications.disk("data"), app)
    attached = cluster.store.list("volumeattachments")
    assert [each["spec"]["nodeName"] for each in attached] == ["w-1"]
    mount(cluster, "w-1")
    assert way.run(cluster).failures == {"w-1": "KB_UNMOUNT"}
    assert cluster.store.list("volumeattachments") == attached


def test_a_read_only_volume_is_forced_off() -> None:
    cluster = RESET_WORKER.cluster()
    mount(cluster, "w-1", "ro")
    RESET_WORKER.run(cluster).require_success()


@pytest.mark.long
def test_a_cluster_of_version_1_4_has_the_same_guards() -> None:
    def revived(way: Way, *objects: Any) -> Cluster:
        return way.prepare(earlier.revived(earlier.V1_4), *objects)

    require_kept_pod(REMOVE, revived(REMOVE, bare_pod("w-1")))
    require_kept_volume(silent(REMOVE), revived(silent(REMOVE), *applications.local_volume("data", "w-1")))
    down = Way("down --yes --config cluster.yaml")
    require_kept_mount(down, revived(down))
