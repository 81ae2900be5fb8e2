"""The script that tracks the location of etcd's data, run by a real sh on temporary directories."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.sim, pytest.mark.needs("linux")]

SCRIPT = Path(__file__).parents[3] / "templates/etcd/data.sh"


class Machine:
    """A machine with etcd data that kubeboot has marked."""

    def __init__(self, place: Path) -> None:
        self.place, self.data = place, place / "data"
        for name in ("etc/etcd-data", "etc/manifests", "data/member", "proc/1"):
            (place / name).mkdir(parents=True)
        (self.data / "kubeboot-marker").write_text("text")
        self.link = place / "etc/etcd-data/marker"
        self.link.symlink_to(self.data / "kubeboot-marker")
        self.manifest = place / "etc/manifests/etcd.yaml"
        self.manifest.write_text("old")
        self.starts("systemd")

    def starts(self, program: str) -> None:
        (self.place / "proc/1/comm").write_text(f"{program}\n")

    def run(self) -> str:
        settings = {
            "KUBEBOOT_ETCD_DATA_DIR": str(self.place / "etc"),
            "KUBEBOOT_ETCD_DATA_PROC": str(self.place / "proc"),
            "PATH": "/usr/bin:/bin",
        }
        done = subprocess.run(("sh", str(SCRIPT)), env=settings, capture_output=True, text=True, check=True)
        assert done.stderr == ""
        return done.stdout


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_unmoved_data_keeps_a_single_marker(machine: Machine) -> None:
    machine.run()
    named = machine.link.readlink()
    machine.run()
    assert machine.link.readlink() == named and named.read_text() == "text"
    assert sorted(path.name for path in machine.data.iterdir()) == [named.name, "member"]
    source, point = (machine.place / "etc/etcd-data/mount").read_text().split()
    assert source and machine.place.is_relative_to(point)


def test_the_old_copy_of_moved_data_can_no_longer_be_started(machine: Machine) -> None:
    machine.run()
    old = machine.place / "below the mount point"
    machine.data.rename(old)
    shutil.copytree(old, machine.data)  # the path now refers to a different directory
    assert machine.link.exists()
    machine.run()
    assert machine.link.exists()
    shutil.rmtree(machine.data)
    old.rename(machine.data)
    assert not machine.link.exists()
    assert "etcd waits for its data" in machine.run()
    assert not machine.link.exists()


def test_moving_data_back_to_its_first_disk_invalidates_the_copy_on_the_second(machine: Machine) -> None:
    machine.run()
    first, second = machine.place / "first", machine.place / "second"
    machine.data.rename(first)
    shutil.copytree(first, machine.data)
    machine.run()
    machine.data.rename(second)
    shutil.rmtree(first / "member")
    shutil.copytree(second, first, dirs_exist_ok=True)
    first.rename(machine.data)
    machine.run()
    machine.data.rename(first)
    second.rename(machine.data)
    assert not machine.link.exists()


def test_an_empty_directory_is_not_marked(machine: Machine) -> None:
    shutil.rmtree(machine.data)
    machine.data.mkdir()
    assert str(machine.data) in machine.run()
    assert list(machine.data.iterdir()) == []


@pytest.mark.parametrize("directory", ["data/member/wal", "another disk/log"])
def test_a_marker_does_not_outlive_the_log_beside_it(machine: Machine, directory: str) -> None:
    log_dir = machine.place / directory
    log_dir.mkdir(parents=True)
    if not log_dir.is_relative_to(machine.data):
        machine.link.with_name("wal-dir").write_text(f"{machine.data}\n{log_dir}\n")
    marker = machine.link.readlink().rename(log_dir / "kubeboot-marker")
    machine.link.unlink()
    machine.link.symlink_to(marker)
    (log_dir / "0-0.wal").touch()
    assert machine.run() == "" and machine.link.exists() and machine.link.readlink().parent == log_dir
    (log_dir / "0-0.wal").unlink()
    assert "has no write-ahead log" in machine.run() and not machine.link.exists()


@pytest.mark.parametrize(("program", "text"), [("systemd", "new"), ("etcd", "old")])
def test_a_pending_manifest_is_installed_only_while_etcd_is_not_running(
    machine: Machine, program: str, text: str
) -> None:
    machine.starts(program)
    waiting = machine.place / f"etc/etcd-data/{hashlib.sha256(b'old').hexdigest()}.yaml"
    waiting.write_text("new")
    machine.run()
    assert machine.manifest.read_text() == text
    assert waiting.exists() is (text == "old")


def test_a_manifest_that_was_changed_since_is_left_alone(machine: Machine) -> None:
    (machine.place / f"etc/etcd-data/{hashlib.sha256(b'older').hexdigest()}.yaml").write_text("new")
    machine.run()
    assert machine.manifest.read_text() == "old"
