"""An error about a disk or a mount has a real failure behind it, and its fix outlasts a reboot."""

from __future__ import annotations

import dataclasses
import subprocess
from pathlib import Path

import pytest

from kubeboot.artifacts.api import Binary, Catalog, Image
from kubeboot.config.node import Role
from kubeboot.preflight import checks, mounts, storage
from tests.preflight.seeds import Seed, Stage, all_of, facts, fit, mount, put, spec

MIB, GIB = 1 << 20, 1 << 30
EC2_ROOT = 6900 * MIB
"""The root file system on Ubuntu's default disk of 8 GiB."""
CATALOG = Catalog(
    "v1.37.3",
    "amd64",
    (Binary("kubelet", "v1.37.3", "", 250 * MIB, "/usr/local/bin/kubelet"),),
    (Image("kube-apiserver", "a", "", 400 * MIB), Image("kube-proxy", "b", "", 200 * MIB)),
)


def disk_levels(
    free: int, role: Role = "control_plane", catalog: Catalog | None = CATALOG, **settings: object
) -> list[str]:
    stage = Stage(fit(), role=role)
    spec(**settings)(stage)
    vars(stage.host).update(free=free * MIB, size=EC2_ROOT)
    context = dataclasses.replace(stage.context(), catalog=catalog)
    return [each.level for each in checks.run_checks(context, (storage.space, storage.pressure))]


@pytest.mark.parametrize("role", ["control_plane", "worker", "etcd", "load_balancer"])
@pytest.mark.parametrize("catalog", [CATALOG, None])
def test_the_default_disk_of_a_cloud_is_enough(role: Role, catalog: Catalog | None) -> None:
    assert "error" not in disk_levels(int(4.9 * 1024), role, catalog)


def test_a_disk_must_hold_the_images_of_its_role_above_the_kubelets_threshold() -> None:
    """15% of the disk are 1035 MiB. Images count twice, and etcd's log needs 256 MiB."""
    assert (disk_levels(2700), disk_levels(2900), disk_levels(6000)) == (["error"], ["warning"], [])
    assert (disk_levels(1650, "worker"), disk_levels(1850, "worker")) == (["error"], ["warning"])


@pytest.mark.parametrize(("threshold", "level"), [("0%", "warning"), ("100%", "warning"), ("1Gi", "error")])
def test_the_users_threshold_counts(threshold: str, level: str) -> None:
    assert disk_levels(2000, kubelet={"evictionHard": {"imagefs.available": threshold}}) == [level]


def mount_findings(seed: Seed, role: Role = "worker") -> dict[str, tuple[str, str]]:
    stage = Stage(fit(), role=role)
    seed(stage)
    return {each.name: (each.level, each.hint) for each in mounts.mount_options(stage.context())}


@pytest.mark.parametrize("option", ["noexec", "nosuid", "nodev"])
def test_data_directories_may_be_hardened(option: str) -> None:
    points = ("/var", "/var/lib/containerd", "/var/lib/kubelet", "/var/log", "/run", "/usr/local/lib")
    assert not mount_findings(all_of(*(mount(point, option) for point in points)))


def test_only_a_machine_that_runs_programs_from_a_directory_needs_exec() -> None:
    assert not mount_findings(mount("/opt", "noexec"), "load_balancer")
    assert "/etc/fstab" in mount_findings(mount("/opt", "noexec"))["NoExec-opt-cni-bin"][1]
    with_docker = all_of(mount("/usr/local/lib", "noexec"), facts(commands=frozenset({"dockerd"})))
    assert list(mount_findings(with_docker)) == ["NoExec-usr-local-lib"]


@pytest.mark.needs("linux")
@pytest.mark.parametrize("options", ["noexec", "defaults,noexec,nodev", "users"])
@pytest.mark.parametrize("point", ["/opt", "/opt/"])
def test_the_fix_also_changes_the_next_boot(options: str, point: str, tmp_path: Path) -> None:
    others = "#/dev/vdc /opt ext4 noexec 0 2\n/dev/vdd /opt/other ext4 noexec 0 2\n"
    (fstab := tmp_path / "fstab").write_text(f"{others}UUID=1\t{point}  ext4 {options} 0 2\n")
    remounted = all_of(mount("/opt"), lambda stage: put("/etc/fstab", fstab.read_text())(stage))
    level, hint = mount_findings(remounted)["NoExec-opt-cni-bin"]
    assert level == "warning" and hint.endswith(" && mount -o remount,exec /opt")
    edit = hint.partition(" && ")[0].replace("/etc/fstab", "fstab")
    subprocess.run(("sh", "-c", edit), cwd=tmp_path, check=True)
    assert not mount_findings(remounted) and fstab.read_text().startswith(others)
