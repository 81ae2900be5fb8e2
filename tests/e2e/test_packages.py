"""Machines that lack nftables, kmod, openssl and iproute2 install them from a local apt repository."""

from __future__ import annotations

import json
import shlex
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.support.debian_packages import RELEASE, index_entry
from tests.e2e.support.harness import Lab, Machine, difference, snapshot
from tests.e2e.support.kube import nodes
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, debian=(RELEASE,)),
]

REMOVED = ("nftables", "kmod", "openssl")
LIBRARIES = ("libnftables1", "libkmod2", "libssl3" if RELEASE == "bookworm" else "libssl3t64")
"""The packages above depend on exact versions of these libraries."""
REPOSITORY = "/srv/packages"
SOURCE = f"deb [trusted=yes] file:{REPOSITORY} ./\n"
STARTS_SERVICE = 'DPkg::Post-Invoke { "systemctl restart nftables.service || true"; };\n'
"""Simulates a package that starts its service, which flushes all nftables rules."""
HOLD_LOCK = """\
import fcntl, pathlib, signal
lock = open("/var/lib/dpkg/lock-frontend", "w")
fcntl.lockf(lock, fcntl.LOCK_EX)
pathlib.Path("/run/lock-held").touch()
signal.pause()
"""
IS_WAITING = (
    "for pid in $(pgrep -f '[i]nstall packages 600'); do pgrep -P $pid -x sleep && exit; done; exit 1"
)


def write(machine: Machine, path: str, data: bytes) -> None:
    machine.run("install", "-D", "-m", "644", "/dev/stdin", path, stdin=data)


@pytest.fixture(scope="module", autouse=True)
def minimal(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Remove the packages, and the package lists as in cloud images. worker-2 also loses `ip` and Python."""
    directory = tmp_path_factory.mktemp("packages")
    subprocess.run(
        ("apt-get", "-qq", "download", *REMOVED, "iproute2", *LIBRARIES), cwd=directory, check=True
    )
    packages = [path.rename(path.with_name(path.name.replace("%", "_"))) for path in directory.glob("*.deb")]
    index = "\n".join(map(index_entry, packages))
    for machine in lab.machines:
        machine.run("nft", "add", "table", "inet", "canary")
        more = ("iproute2",) if machine.name == "worker-2" else ()
        machine.run("apt-get", "-qq", "--yes", "purge", *REMOVED, *more)
        machine.run("sh", "-c", "rm -rf /etc/apt/sources.list.d/* /var/lib/apt/lists/*")
        write(machine, "/etc/apt/sources.list", SOURCE.encode())
        write(machine, "/etc/apt/apt.conf.d/99-starts-service", STARTS_SERVICE.encode())
        write(machine, f"{REPOSITORY}/Packages", index.encode())
        for package in packages:
            write(machine, f"{REPOSITORY}/{package.name}", package.read_bytes())
    lab["worker-2"].run("rm", "/usr/bin/python3")


def installed(machine: Machine) -> set[str]:
    listed = machine.run("dpkg-query", "--show", "--showformat", "${db:Status-Status} ${Package}\n").out
    return {line.split()[1] for line in listed.splitlines() if line.startswith("installed ")}


def await_success(machine: Machine, script: str) -> None:
    end = time.monotonic() + 300
    while machine.run("sh", "-c", script, check=False).code:
        assert time.monotonic() < end, script
        time.sleep(0.2)


def test_without_the_flag_the_findings_suggest_apt_and_the_flag(cp: Machine) -> None:
    before = snapshot(cp)
    refused = cp.run("kubeboot", "init", check=False)
    assert refused.code == 3
    for package in REMOVED:
        assert f"apt-get install {package}; or run init, join or up with --install-packages" in refused.err
    shown = cp.run("kubeboot", "init", "--install-packages", "--dry-run")
    assert "apt-get install kmod nftables openssl" in shown.out
    assert difference(before, snapshot(cp)) == []


def test_a_broken_repository_is_a_clear_error_and_installs_nothing(cp: Machine) -> None:
    before = installed(cp)
    write(cp, "/etc/apt/sources.list", SOURCE.replace(REPOSITORY, "/srv/nowhere").encode())
    failed = cp.run("kubeboot", "init", "--install-packages", check=False)
    write(cp, "/etc/apt/sources.list", SOURCE.encode())
    assert failed.code == 1 and "KB_PACKAGES" in failed.err, failed.err
    assert (
        "apt-get could not install kmod nftables openssl: E: Failed to fetch file:/srv/nowhere" in failed.err
    )
    assert installed(cp) == before
    cp.run("test", "!", "-e", "/var/lib/kubeboot")


def test_init_waits_for_the_dpkg_lock_installs_the_packages_and_creates_the_cluster(cp: Machine) -> None:
    cp.run("systemd-run", "--quiet", "--unit", "upgrades", "python3", "-c", HOLD_LOCK)
    await_success(cp, "test -e /run/lock-held")
    with ThreadPoolExecutor(1) as background:
        running = background.submit(cp.run, "kubeboot", "init", "--install-packages", "--timeout-scale", "3")
        try:
            await_success(cp, IS_WAITING)
        finally:
            cp.run("systemctl", "stop", "upgrades")
        assert "Install kmod, nftables, openssl" in running.result().err
    assert installed(cp) >= set(REMOVED)
    assert "table inet canary" in cp.run("nft", "list", "tables").out
    again = cp.run("kubeboot", "init", "--install-packages", "--skip-phases", "token", "-o", "json")
    assert json.loads(again.out.splitlines()[-1])["changed"] == 0


def test_join_reads_the_environment_variable_and_installs_what_a_worker_needs(lab: Lab, cp: Machine) -> None:
    command = shlex.split(cp.run("kubeboot", "token", "create", "--print-join-command").out)
    assert command[:2] == ["kubeboot", "join"]
    lab["worker-1"].run("env", "KUBEBOOT_INSTALL_PACKAGES=true", *command, "--timeout-scale", "3")
    assert installed(lab["worker-1"]) & set(REMOVED) == {"nftables", "kmod"}


def test_up_installs_packages_on_a_new_machine_and_on_an_existing_node(lab: Lab) -> None:
    refused = kubeboot(lab, "up", "--limit", "worker-2", code=1)
    assert "FileExisting-ip" in refused.err and "--install-packages" in refused.err
    lab["worker-1"].run("apt-get", "-qq", "--yes", "purge", "kmod")
    kubeboot(lab, "up", "--install-packages", "--timeout-scale", "3")
    assert set(nodes(lab)) == {"cp-1", "worker-1", "worker-2"}
    assert installed(lab["worker-2"]) >= {"iproute2", "nftables", "kmod"}
    assert "kmod" in installed(lab["worker-1"])
    kubeboot(lab, "plan", "--install-packages")


def test_reset_leaves_the_packages(lab: Lab) -> None:
    lab["worker-1"].run("kubeboot", "reset", "--yes")
    assert installed(lab["worker-1"]) >= {"nftables", "kmod"}
