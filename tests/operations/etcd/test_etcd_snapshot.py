"""kubeboot reads snapshots written by etcd 3.7.3, and saves a snapshot either completely or not at all."""

from __future__ import annotations

import base64
import errno
import gzip
import json
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.cluster.etcd import local
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.host import files
from kubeboot.host.open_file import open_file
from kubeboot.kube.etcd import etcd_api, etcd_client, etcd_snapshot
from kubeboot.operations.etcd import snapshot
from tests.fakes import tls
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.tls import Reply, Request, Server

RECORDED = gzip.decompress((Path(__file__).parents[2] / "golden" / "etcd-snapshot.db.gz").read_bytes())
"""A snapshot of one member with 401 keys. `etcdutl snapshot status` reports revision 402, 155648 bytes."""
CA = tls.authority("etcd-ca")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    made = tmp_path / "etcd.db"
    made.write_bytes(RECORDED)
    return made


def test_the_revision_size_and_members_are_read_from_a_snapshot(file: Path) -> None:
    found = snapshot.status(str(file))
    assert (found.revision, found.size, found.members) == (402, 155648, ("cp-1",))
    cluster, members = snapshot.read_cluster(str(file))
    assert (cluster.uid, [member.name for member in members]) == ("", ["cp-1"])


def test_the_latest_value_of_each_key_is_read(file: Path) -> None:
    found = dict(etcd_snapshot.read_values(str(file)))
    assert len(found) == 401 and found["/registry/example/key-399"].startswith(b"vvv")


def test_the_cluster_version_is_read_from_a_database(file: Path) -> None:
    """This also works for a large database on another machine, because only a few pages are read."""

    class Counted(FakeHost):
        read_bytes = 0

        def read_part(self, path: str, offset: int, max_bytes: int) -> bytes | None:
            part = super().read_part(path, offset, max_bytes)
            self.read_bytes += len(part or b"")
            return part

    host = Counted()
    host.files["/db"] = File(RECORDED + bytes(100 << 20))
    opened = open_file(host, "/db")
    assert opened is not None and etcd_snapshot.read_cluster_version(opened, "/db") == "3.7.0"
    assert host.read_bytes < 1 << 20 and open_file(host, "/no") is None


@pytest.mark.parametrize(
    ("damage", "says"),
    [
        (lambda data: data[:-100], "truncated"),
        (lambda data: data[:-32], "truncated"),
        (lambda data: b"", "truncated"),
        (lambda data: data[:9000] + b"!" + data[9001:], "sum"),
        (lambda data: b"x" * 1024 + b"y" * 32, "sum"),
    ],
)
def test_a_damaged_snapshot_is_rejected(file: Path, damage: Callable[[bytes], bytes], says: str) -> None:
    file.write_bytes(damage(RECORDED))
    with pytest.raises(errors.KubebootError, match=says) as raised:
        snapshot.status(str(file))
    assert raised.value.reason == "KB_SNAPSHOT"


@pytest.mark.parametrize("length", [0, 40, 4096, 9000])
def test_a_file_that_is_not_an_etcd_database_is_rejected(file: Path, length: int) -> None:
    file.write_bytes(RECORDED[16 : 16 + length])
    with pytest.raises(etcd_snapshot.InvalidDatabase, match="not an etcd database"):
        etcd_snapshot.read(str(file))
    with pytest.raises(errors.KubebootError, match="not an etcd database"):
        snapshot.read_cluster(str(file))


def test_a_missing_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(errors.KubebootError, match="no such file"):
        snapshot.status(str(tmp_path / "gone.db"))


def test_the_members_of_an_unavailable_etcd_are_read_from_its_database(tmp_path: Path) -> None:
    mine = LocalMember("cp-1", "image", str(tmp_path), "", "https://192.0.2.11:2380")
    silent = etcd_client.Client(etcd_client.issue_credentials(CA), ["https://127.0.0.1:1"])
    assert local.known_members(mine, silent) == ()
    (tmp_path / "member" / "snap").mkdir(parents=True)
    (tmp_path / "member" / "snap" / "db").write_bytes(RECORDED[:-32])
    assert [member.name for member in local.known_members(mine, silent)] == ["cp-1"]


def chunks(size: int = 32768) -> Iterator[bytes]:
    """Yield the recorded snapshot in chunks, with the checksum in a separate last chunk."""
    body = RECORDED[:-32]
    yield from (body[at : at + size] for at in range(0, len(body), size))
    yield RECORDED[-32:]


@pytest.mark.parametrize("size", [1000, 32768])
def test_a_complete_stream_is_passed_on_unchanged(size: int) -> None:
    assert b"".join(snapshot.verified_chunks(chunks(size))) == RECORDED


@pytest.mark.parametrize("data", [RECORDED[:-1], RECORDED[1:], b""])
def test_an_incomplete_stream_is_refused(data: bytes) -> None:
    with pytest.raises(errors.KubebootError, match="is not complete"):
        list(snapshot.verified_chunks(iter([data])))


def gateway(request: Request) -> Reply:
    """Respond as etcd's gateway does: stream one line for every 32 KiB, and the checksum last."""
    if request.path.endswith("status"):
        return tls.reply({"leader": "0"})
    if request.path.endswith("list"):
        return tls.reply({"members": []})
    lines = (json.dumps({"result": {"blob": base64.b64encode(part).decode()}}) for part in chunks())
    return Reply(200, "\n".join([*lines, ""]).encode())


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    with tls.serving(gateway, "localhost", signer=CA, clients=CA.certificate) as made:
        mine = LocalMember("cp-1", "image", "/var/lib/etcd", made.url, "https://192.0.2.11:2380")
        monkeypatch.setattr(local, "find_local_member", lambda see: mine)
        client = etcd_client.Client(etcd_client.issue_credentials(CA), [made.url])
        monkeypatch.setattr(local, "connect", lambda see: client)
        yield made
        client.close()


def save(path: Path, *, force: bool = False) -> list[object]:
    said: list[object] = []
    found = snapshot.save(str(path), said.append, force=force)
    assert (found.revision, found.path) == (402, str(path))
    return said


def test_a_member_without_a_leader_is_saved_with_a_warning(server: Server, tmp_path: Path) -> None:
    path = tmp_path / "new" / "etcd.db"
    assert "has no leader" in str(save(path))
    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (RECORDED, 0o600)


def test_an_existing_file_is_overwritten_only_with_force(server: Server, file: Path) -> None:
    file.write_bytes(b"precious")
    with pytest.raises(errors.UsageProblem, match="already exists"):
        save(file)
    assert file.read_bytes() == b"precious"
    save(file, force=True)
    assert file.read_bytes() == RECORDED
    with pytest.raises(errors.UsageProblem, match="not a regular file"):
        save(file.parent, force=True)


def test_a_full_disk_leaves_no_file(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(fd: int, data: bytes) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(files, "_write_all", full)
    with pytest.raises(errors.KubebootError, match="no space left on device") as raised:
        save(tmp_path / "etcd.db")
    assert raised.value.reason == "KB_DISK"
    assert list(tmp_path.iterdir()) == []


def test_an_interrupted_stream_leaves_no_file(server: Server, tmp_path: Path) -> None:
    def breaks(request: Request) -> Reply:
        found = gateway(request)
        return Reply(found.status, found.body[:-60]) if request.path.endswith("snapshot") else found

    server.answer = breaks
    with pytest.raises(errors.KubebootError, match="etcd reports"):
        save(tmp_path / "etcd.db")
    assert list(tmp_path.iterdir()) == []


def test_saving_fails_if_no_member_is_available(server: Server, tmp_path: Path) -> None:
    server.answer = lambda request: tls.reply({"message": "etcdserver: no leader"}, 503)
    with pytest.raises(etcd_api.EtcdUnavailable, match="a snapshot cannot be taken"):
        save(tmp_path / "etcd.db")
    assert list(tmp_path.iterdir()) == []
