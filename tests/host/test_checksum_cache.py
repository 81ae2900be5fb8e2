"""The checksum that is cached when a binary is installed is trusted as long as the file is unchanged."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.host import batch_reads, scripts, transfer
from kubeboot.host.api import HostTarget, NotFetchedYet
from kubeboot.host.commands import sh
from kubeboot.host.local import LocalHost
from kubeboot.host.shell import read
from kubeboot.host.ssh.batch import BatchView
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from tests.fakes import sshd as servers

pytestmark = pytest.mark.ssh

DATA = b"a binary" * 1000
SUM = hashlib.sha256(DATA).hexdigest()
LIE = "0" * 64


@pytest.fixture(params=["local", "ssh"])
def host(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[HostTarget]:
    monkeypatch.setattr(transfer, "CHECKSUMS_PATH", str(tmp_path / "home" / "sums"))
    (tmp_path / "home").mkdir()
    if request.param == "local":
        yield LocalHost("machine")
        return
    with servers.running(tmp_path / "sshd") as server:
        ssh = SshHost(Connection(Login(server.name, server.ssh_config)))
        yield ssh
        ssh.close()


def put(host: HostTarget, path: Path) -> None:
    """Install a binary and falsify its cached checksum, so that a test can see whether the cache is used."""
    host.put(str(path), (DATA,), SUM)
    noted = Path(transfer.CHECKSUMS_PATH).read_text()
    assert noted.split()[0] == SUM and noted.split()[-1] == str(path)
    Path(transfer.CHECKSUMS_PATH).write_text(noted.replace(SUM, LIE))


def batched(host: HostTarget, path: Path) -> str | None:
    """Return the checksum from a batched read, or from a direct read on a local host, which has no batch."""
    if not isinstance(host, SshHost):
        return host.sha256(str(path))
    view = BatchView(host.connection)
    with pytest.raises(NotFetchedYet), batch_reads.collecting():
        view.sha256(str(path))
    view.fetch()
    return view.sha256(str(path))


def test_a_cached_checksum_is_trusted(host: HostTarget, tmp_path: Path) -> None:
    put(host, tmp_path / "tool")
    assert host.sha256(str(tmp_path / "tool")) == batched(host, tmp_path / "tool") == LIE


def _same_size_and_times(path: Path) -> None:
    before = path.stat()
    path.write_bytes(DATA[::-1])
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def _replaced(path: Path) -> None:
    before = path.stat()
    path.with_suffix(".new").write_bytes(DATA[::-1])
    path.with_suffix(".new").rename(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def _linked(path: Path) -> None:
    path.rename(path.with_suffix(".old"))
    path.with_suffix(".old").write_bytes(DATA[::-1])
    path.symlink_to(path.with_suffix(".old"))


@pytest.mark.parametrize("touch", [_same_size_and_times, _replaced, _linked])
def test_a_modified_file_is_hashed_again(
    host: HostTarget, tmp_path: Path, touch: Callable[[Path], None]
) -> None:
    path = tmp_path / "tool"
    put(host, path)
    touch(path)
    true = hashlib.sha256(DATA[::-1]).hexdigest()
    assert host.sha256(str(path)) == batched(host, path) == true


def test_a_new_version_gets_a_new_cache_entry(host: HostTarget, tmp_path: Path) -> None:
    path = tmp_path / "tool"
    put(host, path)
    host.put(str(path), (b"newer",), hashlib.sha256(b"newer").hexdigest())
    assert host.sha256(str(path)) == hashlib.sha256(b"newer").hexdigest()
    assert len(Path(transfer.CHECKSUMS_PATH).read_text().splitlines()) == 2


def test_nothing_is_cached_on_a_machine_without_a_kubeboot_directory(
    host: HostTarget, tmp_path: Path
) -> None:
    Path(transfer.CHECKSUMS_PATH).parent.rmdir()
    host.put(str(tmp_path / "tool"), (DATA,), SUM)
    assert not Path(transfer.CHECKSUMS_PATH).parent.exists() and host.sha256(str(tmp_path / "tool")) == SUM
    assert host.sha256(str(tmp_path / "absent")) is None


@pytest.mark.needs("linux")
@pytest.mark.parametrize("openssl", ["exit 1", "echo rubbish", "exec sha256sum"])
def test_checksums_work_without_openssl_and_a_mismatch_is_always_detected(
    openssl: str, tmp_path: Path
) -> None:
    tool, notes = tmp_path / "openssl", tmp_path / "notes"
    tool.write_text(f"#!/bin/sh\n{openssl}\n")
    tool.chmod(0o755)
    (tmp_path / "tool").write_bytes(b"an old one")

    def replaced(sum: str) -> int:
        argv = scripts.replace(str(tmp_path / "tool"), sum, 0o755, "", str(notes)).argv
        path = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        return subprocess.run(argv, input=DATA, env=path, capture_output=True, check=False).returncode

    assert replaced(LIE) != 0 and (tmp_path / "tool").read_bytes() == b"an old one"
    assert replaced(SUM) == 0 and (tmp_path / "tool").read_bytes() == DATA
    assert notes.read_text().split()[0] == SUM


@pytest.mark.needs("linux")
@pytest.mark.parametrize("ctime", ["%Z", "%Z.000000000"])
def test_the_cache_is_not_trusted_if_stat_prints_whole_seconds(ctime: str, tmp_path: Path) -> None:
    """The stat of uutils before 0.7 does so, which hides a change in the same second as the cache entry."""
    stat, path, notes = tmp_path / "stat", tmp_path / "tool", tmp_path / "notes"
    stat.write_text(f'#!/bin/sh\nshift 2\nexec {shutil.which("stat")} -c "%d:%i %s %.9Y {ctime} %n" "$@"\n')
    stat.chmod(0o755)

    def run(*argv: str) -> str:
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        return subprocess.run(
            argv, input=DATA, env=environment, capture_output=True, check=True
        ).stdout.decode()

    run(*scripts.replace(str(path), SUM, 0o755, "", str(notes)).argv)
    notes.write_text(notes.read_text().replace(SUM, LIE))
    assert run(*sh("sha256", read.SHA256, str(notes), str(path))).split()[0] == SUM


def test_the_cache_is_not_trusted_on_a_file_system_with_whole_second_timestamps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        transfer, "_state", lambda path: f"1:2 3 1795228629.000000000 1795228629.000000000 {path}"
    )
    transfer.note_checksum("/tool", SUM, str(tmp_path / "notes"))
    assert transfer.noted_checksum("/tool", str(tmp_path / "notes")) is None
