"""Follow the members of a stacked etcd from kubeadm's version 3.5 through their upgrades."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lablib import build, build_layers, lock

from tests.e2e.support import (
    image_archive,
)
from tests.e2e.support.harness import Lab, Machine, repeatedly

KUBEADMS_ETCD = "3.5.24"
PKI = "/etc/kubernetes/pki/etcd"
ASK_ETCD = (
    "curl", "--silent", "--max-time", "2", "--cacert", f"{PKI}/ca.crt", "--data", "{}",
    "--cert", f"{PKI}/healthcheck-client.crt", "--key", f"{PKI}/healthcheck-client.key", "--write-out", r"\n",
)  # fmt: skip


def _members(lab: Lab) -> tuple[str, ...]:
    return tuple(machine.name for machine in lab.machines if machine.role == "control_plane")


@dataclasses.dataclass
class EtcdSeen:
    """The member lists that etcd has reported, and the sequence of versions for each member ID."""

    lists: set[tuple[str, ...]] = dataclasses.field(default_factory=set)
    versions: dict[str, list[str]] = dataclasses.field(default_factory=dict)

    def look(self, lab: Lab) -> None:
        """Query each member directly. A member that is being replaced does not respond."""
        paths = ("cluster/member/list", "maintenance/status")
        urls = (f"https://{lab[name].address}:2379/v3/{path}" for name in _members(lab) for path in paths)
        for line in lab["cp-1"].run(*ASK_ETCD, *urls, check=False).out.splitlines():
            answer = json.loads(line or "{}")
            if "members" in answer:
                self.lists.add(tuple(sorted(each.get("name", "") for each in answer["members"])))
            if "version" in answer:
                had = self.versions.setdefault(answer["header"]["member_id"], [])
                had += [answer["version"]] if had[-1:] != [answer["version"]] else []


@contextmanager
def watching_etcd(lab: Lab, *expected: str) -> Iterator[None]:
    """Assert that etcd keeps its members during the block, and each runs these versions in order."""
    seen = EtcdSeen()
    seen.look(lab)
    with repeatedly(lambda: seen.look(lab), every=2):
        yield
    seen.look(lab)
    assert seen.lists == {_members(lab)}
    assert list(seen.versions.values()) == [list(expected)] * len(_members(lab))


def import_kubeadms_etcd(machine: Machine, directory: Path) -> None:
    """Import an image of kubeadm's etcd version that lacks etcdutl, like the images up to 3.5.21."""
    programs = {
        **build.executables(lock.load(minor="1.33", etcd=f"v{KUBEADMS_ETCD}"), "etcd"),
        **build.executables(lock.load(minor="1.33"), "etcdctl"),
    }
    files = {f"/usr/local/bin/{name}": build_layers.Node(path, 0o755) for name, path in programs.items()}
    image = lock.Image(f"registry.k8s.io/etcd:{KUBEADMS_ETCD}-0", command=("/usr/local/bin/etcd",))
    data = image_archive.write_files(image, files, directory)
    machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=data)
