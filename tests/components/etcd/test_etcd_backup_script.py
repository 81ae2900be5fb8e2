"""With recipients, the script of scheduled snapshots writes archives that kubeboot can read."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from kubeboot.components.backup import archive, saved_files
from kubeboot.config.spec import ClusterSpec, Snapshots
from tests.components.etcd.test_etcd_snapshot_script import SAVED, SHOP, Machine

pytestmark = [pytest.mark.sim, pytest.mark.needs("linux"), pytest.mark.slow]


class ControlPlane(Machine):
    """A control plane with a fake `age` that does not encrypt."""

    def __init__(self, place: Path) -> None:
        super().__init__(place)
        self.tool("age", f'printf "%s\\n" "$@" >{place}/arguments; cat')
        self.pki = place / "kubernetes/pki"
        (self.pki / "etcd").mkdir(parents=True)
        for path in saved_files.keys(ClusterSpec()):
            (place / path.removeprefix("/etc/")).write_text("old")

    def script(self, settings: Snapshots) -> str:
        return super().script(settings).replace("/etc/kubernetes", f"{self.place}/kubernetes")

    def back_up(self, code: int = 0) -> str:
        recipients = ("age1a", "ssh-ed25519 b it's me")
        return self.run(code=code, keep=1, recipients=recipients, command=f'cp "$1" {self.place}/copy')


def test_the_copy_is_a_backup_with_the_current_keys(tmp_path: Path) -> None:
    machine = ControlPlane(tmp_path)
    machine.back_up()
    rotated = {f"{machine.pki}/sa.key", f"{machine.pki}/encryption-until-today.yaml"}
    for path in rotated:
        Path(path).write_text("new")
    machine.back_up()
    with (tmp_path / "copy").open("rb") as file:
        content = archive.read(file)
        assert content.snapshot is not None and content.snapshot.read() == SAVED
    assert {path for path, saved in content.files.items() if saved.data == b"new"} == rotated
    assert [Path(name).suffix for name in machine.names] == [".backup", ".db"] and machine.numbers == [2, 2]
    assert (tmp_path / "arguments").read_text().splitlines() == ["-r", "age1a", "-r", "ssh-ed25519 b it's me"]


def test_a_dedicated_machine_reports_a_backup_without_the_copy_of_the_keys(tmp_path: Path) -> None:
    machine = ControlPlane(tmp_path)
    machine.node = dataclasses.replace(machine.node, role="etcd")
    cluster = b'/namespaces/kube-system\x10 kube-system"*$' + SHOP.encode()
    (tmp_path / "data").write_bytes(cluster)
    assert "lacks the control planes' keys" in machine.back_up(code=1) and (tmp_path / "copy").exists()
    (tmp_path / "data").write_bytes(cluster + b"\0/registry/configmaps/kube-system/kubeboot-backup-keys")
    machine.back_up()


def test_a_backup_has_static_pods_and_private_modes_and_needs_no_ca_key(tmp_path: Path) -> None:
    machine = ControlPlane(tmp_path)
    (machine.pki / "ca.key").unlink()
    machine.pki.chmod(0o700)
    (machine.pki / "sa.key").chmod(0o644)
    (tmp_path / "manifests/kube-vip.yaml").write_text("metadata: {name: kube-vip}")
    (tmp_path / "manifests/haproxy.yaml").write_text("kubeboot.io/inputs: a")
    machine.back_up()
    with (tmp_path / "copy").open("rb") as file:
        files = archive.read(file).files
    assert files[f"{machine.pki}/sa.key"].mode == 0o600 and f"{machine.pki}/etcd/ca.key" in files
    assert (
        f"{tmp_path}/manifests/kube-vip.yaml" in files and f"{tmp_path}/manifests/haproxy.yaml" not in files
    )


@pytest.mark.parametrize("broken", ["age", "tar", "sa.key"])
def test_after_a_failure_the_snapshot_remains_and_nothing_is_copied(tmp_path: Path, broken: str) -> None:
    machine = ControlPlane(tmp_path)
    machine.tool(broken, "exit 1")
    (machine.pki / broken).unlink(missing_ok=True)
    assert "error: " in machine.back_up(code=1)
    assert machine.numbers == [1] and not (tmp_path / "copy").exists()
