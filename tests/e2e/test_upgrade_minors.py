"""Adopt a kubeadm cluster of the oldest minor version, and upgrade it to the newest with one command.

Two control planes are replaced first, because etcd 3.6 can resurrect members that were removed under 3.5.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lablib import build, build_layers, lock

from tests.e2e.support import image_archive, kubeadm_cluster
from tests.e2e.support.harness import Lab, await_health, repeatedly
from tests.e2e.support.kube import images, kubectl, versions
from tests.e2e.support.traffic import delete_written, in_use
from tests.e2e.support.upgrading import NEW, upgrading_until
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]

VERSIONS = {minor: lock.load(minor=minor).kubernetes for minor in lock.earlier_minors()}
OLDEST = VERSIONS["1.33"]
KUBEADMS_ETCD = "3.5.24"
ETCD = (KUBEADMS_ETCD, "3.5.33", "3.6.16", "3.7.3")
"""The etcd versions that each member runs, in order."""
PLANES = ("cp-1", "cp-2", "cp-3")
API_SERVICE = ("10.96.0.1", "443")
"""Used before the adoption, when no machine has a local load balancer."""
REMOVE_POD_NETWORK = """
rm -f /etc/cni/net.d/* /run/flannel/subnet.env
[ ! -e /sys/class/net/cni0 ] || ip link delete cni0
"""
"""`kubeadm reset` leaves these behind, and new pods would get unreachable addresses of the old pod CIDR."""
PKI = "/etc/kubernetes/pki/etcd"
ASK_ETCD = (
    "curl", "--silent", "--max-time", "2", "--cacert", f"{PKI}/ca.crt", "--data", "{}",
    "--cert", f"{PKI}/healthcheck-client.crt", "--key", f"{PKI}/healthcheck-client.key", "--write-out", r"\n",
)  # fmt: skip


@dataclasses.dataclass
class EtcdSeen:
    """The member lists that etcd has reported, and the sequence of versions for each member ID."""

    lists: set[tuple[str, ...]] = dataclasses.field(default_factory=set)
    versions: dict[str, list[str]] = dataclasses.field(default_factory=dict)

    def look(self, lab: Lab) -> None:
        """Query each member directly. A member that is being replaced does not respond."""
        paths = ("cluster/member/list", "maintenance/status")
        urls = (f"https://{lab[name].address}:2379/v3/{path}" for name in PLANES for path in paths)
        for line in lab["cp-1"].run(*ASK_ETCD, *urls, check=False).out.splitlines():
            answer = json.loads(line or "{}")
            if "members" in answer:
                self.lists.add(tuple(sorted(each.get("name", "") for each in answer["members"])))
            if "version" in answer:
                had = self.versions.setdefault(answer["header"]["member_id"], [])
                had += [answer["version"]] if had[-1:] != [answer["version"]] else []


@contextmanager
def watching_etcd(lab: Lab, *expected: str) -> Iterator[None]:
    """Assert that etcd keeps its three members during the block, and each runs these versions in order."""
    seen = EtcdSeen()
    seen.look(lab)
    with repeatedly(lambda: seen.look(lab), every=2):
        yield
    seen.look(lab)
    assert seen.lists == {PLANES}
    assert list(seen.versions.values()) == [list(expected)] * 3


@contextmanager
def losing_nothing(lab: Lab, *api_server: str) -> Iterator[None]:
    """Assert that no Service request fails during the block, and that no acknowledged write is lost."""
    with in_use(lab, *api_server) as (web, api):
        yield
    cp = lab["cp-1"]
    stored = kubectl(cp, "get", "configmaps", "-l", "by=user", "-o", "name").split()
    delete_written(cp)
    assert len(api.good) > 100 and {f"configmap/written-{number}" for number in api.good} <= {*stored}
    assert len(web.good) > 100 and web.failed == []


def import_kubeadms_etcd(lab: Lab, directory: Path) -> None:
    """Import an image of kubeadm's etcd version that lacks etcdutl, like the images up to 3.5.21."""
    programs = {
        **build.executables(lock.load(minor="1.33", etcd=f"v{KUBEADMS_ETCD}"), "etcd"),
        **build.executables(lock.load(minor="1.33"), "etcdctl"),
    }
    files = {f"/usr/local/bin/{name}": build_layers.Node(path, 0o755) for name, path in programs.items()}
    image = lock.Image(f"registry.k8s.io/etcd:{KUBEADMS_ETCD}-0", command=("/usr/local/bin/etcd",))
    data = image_archive.write_files(image, files, directory)
    for name in PLANES:
        lab[name].run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=data)


def test_kubeadm_creates_the_cluster_and_replaces_two_control_planes(lab: Lab, tmp_path: Path) -> None:
    kubeadm_cluster.make(
        lab,
        version=OLDEST,
        etcd_image=f"{KUBEADMS_ETCD}-0",
        before_init=lambda: import_kubeadms_etcd(lab, tmp_path),
    )
    before, after = EtcdSeen(), EtcdSeen()
    before.look(lab)
    for name in PLANES[1:]:
        lab[name].run("kubeadm", "reset", "--force")
        lab[name].run("sh", "-ec", REMOVE_POD_NETWORK)
        kubectl(lab["cp-1"], "delete", "node", name)
        kubeadm_cluster.join_control_plane(lab, name)
    kubectl(lab["cp-1"], "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=300s")
    after.look(lab)
    assert list(after.versions.values()) == [[KUBEADMS_ETCD]] * 3
    assert len(before.versions.keys() - after.versions.keys()) == 2


def test_adoption_keeps_the_kubernetes_version_and_upgrades_etcd_to_a_later_patch(lab: Lab) -> None:
    with watching_etcd(lab, *ETCD[:2]), losing_nothing(lab, *API_SERVICE):
        kubeboot(lab, "adopt")
    assert set(versions(lab).values()) == {OLDEST} and OLDEST in images(lab)
    kubeboot(lab, "plan")


def test_the_plan_lists_each_intermediate_minor_version(lab: Lab) -> None:
    shown = kubeboot(lab, "upgrade", "plan", "1.37", "-o", "json", code=10).out
    found = json.loads(shown.splitlines()[-1])
    assert (found["from"], found["to"]) == (OLDEST, NEW)
    assert [step["to"] for step in found["steps"]] == [*list(VERSIONS.values())[1:], NEW]


def test_an_abort_rolls_back_to_the_last_completed_minor_version(lab: Lab, tmp_path: Path) -> None:
    """At the time of the abort, all API servers, the addons and one worker are at 1.36."""
    with watching_etcd(lab, *ETCD[1:3]), losing_nothing(lab):
        with upgrading_until(lab, f"Wait for worker-1 to run {VERSIONS['1.36']}", tmp_path / "home") as run:
            run.kill()
        kubeboot(lab, "upgrade", "abort")
    assert set(versions(lab).values()) == {VERSIONS["1.35"]}
    assert VERSIONS["1.35"] in images(lab) and VERSIONS["1.36"] not in images(lab)


def test_repeating_the_command_upgrades_to_the_newest_minor_version(lab: Lab) -> None:
    with watching_etcd(lab, *ETCD[2:]), losing_nothing(lab):
        kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW} and images(lab) >= {NEW, "3.7.3-0"}
    await_health(lab["cp-1"])
    kubeboot(lab, "plan")
