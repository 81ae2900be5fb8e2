"""An upload arrives completely or not at all, and resumes where it was interrupted."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.host import command, commands, containerd, scripts
from kubeboot.host.api import ConnectionLost
from kubeboot.host.ssh import host as ssh_host
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.transfer import partial_name
from tests.fakes import proxy as proxies
from tests.fakes.proxy import Fault
from tests.fakes.ssh_machine import host_key, reached
from tests.fakes.sshd import Sshd

pytestmark = pytest.mark.ssh


def test_a_truncated_upload_leaves_nothing_and_can_be_repeated(sshd: Sshd, tmp_path: Path) -> None:
    chunks = [bytes([number]) * (1 << 20) for number in range(20)]
    sum = hashlib.sha256(b"".join(chunks)).hexdigest()

    def breaking() -> Iterator[bytes]:
        yield from chunks[:10]
        sshd.drop()
        yield from chunks[10:]

    path = tmp_path / "bin" / "kubelet"
    with reached(sshd) as host:
        with pytest.raises(ConnectionLost):
            host.put(str(path), breaking(), sum)
        assert not path.exists()
        host.put(str(path), chunks, sum)
    assert hashlib.sha256(path.read_bytes()).hexdigest() == sum


@pytest.mark.parametrize("left", [b"x" * 1000, b"other bytes" * 1000])
def test_an_interrupted_upload_resumes_unless_the_partial_file_has_other_content(
    sshd: Sshd, tmp_path: Path, left: bytes
) -> None:
    data = b"x" * 200_000
    sum = hashlib.sha256(data).hexdigest()
    path, there = tmp_path / "tool", tmp_path / partial_name("tool", sum)
    there.write_bytes(left)
    with reached(sshd) as host:
        if left[0] != data[0]:
            with pytest.raises(ConnectionLost, match="bytes of an earlier upload"):
                host.put(str(path), (data,), sum)
            assert list(tmp_path.glob(".tool*")) == []
        host.put(str(path), (data,), sum)
    assert path.read_bytes() == data
    assert list(tmp_path.glob(".tool*")) == []


@pytest.mark.needs("linux")
def test_late_bytes_from_an_earlier_connection_do_not_corrupt_an_upload(tmp_path: Path) -> None:
    """The bytes arrive after the partial file's size was measured and before the upload resumes."""
    data = b"0123456789" * 1000
    there = tmp_path / "part"
    there.write_bytes(data[:1500])
    tell = scripts.receive(str(tmp_path / "tool"), str(there), 1000)
    subprocess.run(tell.argv, input=data[1000:], check=True)
    assert there.read_bytes() == data


class Images:
    """A fake containerd on the machine that accepts one image, and the workstation that sends the image."""

    data = b"".join(hashlib.sha256(bytes([n])).digest() * (1 << 15) for n in range(4))
    names = ("registry.example/etcd:1",)

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.imported, self.parts = folder / "imported", folder / "images"
        sum = hashlib.sha256(self.data).hexdigest()
        script = 'cat >"$1.new" && sha256sum <"$1.new" | grep -q "$2" && mv "$1.new" "$1"'
        tell = command.Command(commands.sh("ctr", script, str(self.imported), sum))
        monkeypatch.setattr(containerd, "import_images", lambda pinned: tell)
        monkeypatch.setattr(ssh_host, "IMAGE_UPLOADS", str(self.parts))

    def chunks(self) -> Iterator[bytes]:
        return (self.data[at : at + 65536] for at in range(0, len(self.data), 65536))

    def into(self, host: SshHost) -> None:
        host.import_images(self.chunks(), self.names, pinned=True)

    def left(self) -> list[int]:
        return [path.stat().st_size for path in self.parts.glob(".*")] if self.parts.exists() else []


def test_an_image_is_streamed(sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made = Images(tmp_path, monkeypatch)
    with reached(sshd) as host:
        made.into(host)
    assert made.imported.read_bytes() == made.data and not made.parts.exists()


def test_an_interrupted_image_upload_resumes_through_a_file_in_this_run_and_the_next(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made, cuts = Images(tmp_path, monkeypatch), [Fault("cut", 1 << 20), Fault("cut", 3 << 20)]
    with proxies.through(sshd.port, cuts) as proxy:
        config = sshd.ssh_config.replace(f"Port {sshd.port}", f"Port {proxy.port}")
        key = host_key(sshd)
        (sshd.folder / "known_hosts").write_text(f"[127.0.0.1]:{proxy.port} {key}\n")
        with reached(sshd, config=config) as host:
            for _ in cuts:
                with pytest.raises(ConnectionLost):
                    made.into(host)
        (left,) = made.left()
        before = proxy.passed
        with reached(sshd, config=config) as host:
            made.into(host)
    assert left > 1 << 19 and proxy.passed - before < len(made.data) - left + (1 << 18)
    assert made.imported.read_bytes() == made.data and made.left() == []


def test_a_partial_upload_of_another_image_is_discarded(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = Images(tmp_path, monkeypatch)
    made.parts.mkdir()
    Path(ssh_host.upload_paths(made.names)[1]).write_bytes(b"other" * 1000)
    with reached(sshd) as host:
        with pytest.raises(ConnectionLost, match="bytes of an earlier upload"):
            made.into(host)
        assert made.left() == []
        made.into(host)
    assert made.imported.read_bytes() == made.data and made.left() == []


def test_a_partial_upload_from_a_failed_source_is_discarded(
    sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The partial upload ends with an extra byte, so that it cannot be mistaken for the complete image."""
    made = Images(tmp_path, monkeypatch)
    made.parts.mkdir()
    Path(ssh_host.upload_paths(made.names)[1]).write_bytes(made.data[:1000])

    def failing() -> Iterator[bytes]:
        yield made.data[:2000]
        raise RuntimeError("the mirror broke off")

    with reached(sshd) as host:
        with pytest.raises(RuntimeError, match="broke off"):
            host.import_images(failing(), made.names, pinned=True)
        assert made.left() == []
