"""kubeboot recognizes the data on which the real etcd 3.7 crashes, and makes it usable."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lablib import build, lock

from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.raft_snapshot import EnsureRaftSnapshot
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.local import LocalHost
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd import etcd_client
from tests.e2e.support import bare
from tests.e2e.support.harness import eventually
from tests.fakes.etcd import manifest

pytestmark = [pytest.mark.cluster, pytest.mark.long]

KUBERNETES = {"3.5": "1.33", "3.6": "1.36", "3.7": ""}
STEP = EnsureRaftSnapshot(id="upgrade/raft-snapshot", title="", on="cp-1")
CRASHES = {
    "3.5": True,
    "3.5 snapshot, 3.5": True,
    "3.5 restore, 3.5": True,
    "3.6 snapshot, 3.6 downgrade, 3.5 downgraded": True,
    "3.6": False,
    "3.5, 3.6 snapshot": False,
    "3.5, 3.6 restore": False,
}
"""Whether etcd 3.7 crashes after this history and a start of etcd 3.6."""


def program(version: str, name: str = "etcd") -> str:
    return str(build.executables(lock.load(minor=KUBERNETES[version]), name)[name])


class Member(LocalHost):
    """This computer as the machine of an etcd 3.6 member, whose manifest exists only in memory."""

    def __init__(self, home: Path) -> None:
        super().__init__("cp-1")
        port = bare.free_port()
        self.home, self.data, self.url = home, home / "data", f"http://127.0.0.1:{port}"
        self.flags = bare.etcd_flags(self.data, port)

    def read(self, path: str) -> bytes | None:
        if path == local_member.manifest_path("etcd"):
            return manifest("etcd:3.6.16-0").replace(b"/var/lib/etcd", bytes(self.data))
        return super().read(path) if Path(path).is_relative_to(self.home) else None

    @contextlib.contextmanager
    def running(self, version: str, *flags: str) -> Iterator[etcd_client.Client]:
        """Run etcd during the block, which starts once the cluster has this version."""
        client = etcd_client.Client(etcd_client.issue_credentials(bare.authority("unused")), (self.url,))
        command = [program(version), *self.flags, "--unsafe-no-fsync=false", *flags]
        with bare.process(command, self.home), contextlib.closing(client):
            eventually(f"etcd {version}", 60, lambda: f'"etcdcluster":"{version}.0"' in self._versions())
            yield client

    def _versions(self) -> str:
        command = ("curl", "--silent", "--max-time", "2", f"{self.url}/version")
        return subprocess.run(command, capture_output=True, text=True).stdout

    def back_up(self, client: etcd_client.Client) -> None:
        """Save the database, which also commits it to the disk."""
        with client.snapshot(self.url) as chunks:
            (self.home / "backup").write_bytes(b"".join(chunks))

    def live_through(self, event: str) -> None:
        """Run a version of etcd, and do what the event names after the version."""
        version, _, action = event.partition(" ")
        log = self.home / f"{Path(program(version)).name}.log"
        with self.running(version, *(("--snapshot-count=1",) if action == "snapshot" else ())) as client:
            for _ in range(3):
                client.write_values({"key": b"value"})
            if action == "downgrade":
                client.downgrade("3.5")
                eventually("the storage downgrade", 60, lambda: "ready to downgrade" in log.read_text())
            if action == "downgraded":
                eventually("the downgrade", 60, lambda: "has been downgraded" in log.read_text())
                client.write_values({"key": b"value"})
            self.back_up(client)
        if action == "restore":
            shutil.rmtree(self.data)
            flags = (flag for flag in self.flags if flag.startswith(("--data-dir", "--initial")))
            restore = (program(version, "etcdutl"), "snapshot", "restore", self.home / "backup", *flags)
            subprocess.run(restore, check=True, capture_output=True)


def require_crash(data: Path) -> None:
    command = (program("3.7"), *bare.etcd_flags(data, bare.free_port()))
    assert "panic: " in subprocess.run(command, capture_output=True, text=True, timeout=60).stderr


@pytest.mark.parametrize("history", CRASHES)
def test_etcd_3_7_starts_after_the_step(tmp_path: Path, history: str) -> None:
    member = Member(tmp_path)
    for event in history.split(", "):
        member.live_through(event)

    with member.running("3.6") as client:
        member.back_up(client)
        if CRASHES[history]:
            require_crash(shutil.copytree(member.data, tmp_path / "copy"))
        target, revision = Target(member, NoApi(), client), client.status(member.url)["header"]["revision"]
        assert isinstance(STEP.check(target.view, Values()), Drift if CRASHES[history] else Ok)
        STEP.apply(target, Values())
        assert STEP.check(target.view, Values()) == Ok()
        assert client.status(member.url)["header"]["revision"] == revision

    with member.running("3.7") as client:
        assert client.read_values("key") == {"key": b"value"}
