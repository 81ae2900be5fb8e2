"""An operator updates kubeboot from commit a4b2c445, version 1.1, beside the files that `up` has saved.

The files and the fields of the JSON output keep working, and nothing restarts. The control plane is then
lost, and returns from the earlier version's backup.
"""

from __future__ import annotations

import dataclasses
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from lablib import machine_state

from tests.e2e.support import bare, earlier, json_fields, restoring, workstation
from tests.e2e.support.earlier import cluster_id, processes
from tests.e2e.support.harness import TOP, Done, Lab, Machine, await_health, eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

SAVED = "--config cluster.yaml"
REPORTS = {
    "version": (),
    "status --kubeconfig kubeconfig": ("context",),
    f"status {SAVED}": ("madeByKubeadm",),
    f"doctor {SAVED}": (),
    f"plan {SAVED}": (),
    f"token list {SAVED}": (),
    f"addon list {SAVED}": (),
    f"access list {SAVED}": ("access",),
    "backup show earlier.backup": ("createdAt", "kubebootVersion", "snapshot", "nodes", "inventory", "files"),
}
"""The commands whose JSON fields are compared, and the fields that must also keep their values."""


@dataclasses.dataclass(frozen=True)
class Version:
    """The kubeboot of one source tree, which an ordinary user runs in the home directory."""

    tree: Path
    home: Path

    def run(self, line: str, codes: tuple[int, ...] = (0,)) -> Done:
        argv = ("unshare", "--map-user=nobody", sys.executable, "-m", "kubeboot", *shlex.split(line))
        env = {
            "PATH": os.defpath,
            "HOME": str(self.home),
            "PYTHONPATH": str(self.tree),
            **restoring.PASSPHRASE,
        }
        ran = subprocess.run(argv, cwd=self.home, env=env, input="", capture_output=True, text=True)
        assert ran.returncode in codes, f"{line}: {ran.returncode}\n{ran.stdout[-5000:]}\n{ran.stderr}"
        return Done(ran.returncode, ran.stdout, ran.stderr)

    def report(self, line: str) -> str:
        """Return the JSON output. The errors that doctor finds include a full disk of the test host."""
        codes = {"doctor": (0, 1), "plan": (0, 10)}.get(line.split()[0], (0,))
        return self.run(f"{line} -o json", codes).out

    def await_healthy_status(self) -> None:
        eventually("a healthy status", 120, lambda: self.run(f"status {SAVED}", (0, 1)).code == 0, every=3)


@pytest.fixture(scope="module")
def old(place: Path) -> Version:
    return Version(earlier.source(earlier.BEFORE_MEMBERS), place)


@pytest.fixture(scope="module")
def new(place: Path) -> Version:
    return Version(TOP, place)


@pytest.fixture(scope="module")
def printed() -> dict[str, str]:
    """Return the earlier version's JSON output by command, which the first stages fill in."""
    return {}


def first_command(lab: Lab) -> str:
    plane, worker = (f"vagrant@{lab[name].address}" for name in ("cp-1", "worker-1"))
    key = workstation.variables(lab)["cp-1"]["ansible_ssh_private_key_file"]
    bundle = machine_state.directory(lab.name) / "share" / machine_state.BUNDLE
    files = shlex.join(("--ssh-key", key, "--bundle", str(bundle)))
    return f"up --control-plane {plane} --worker {worker} {files} --accept-new-host-keys"


def saved(place: Path) -> dict[str, object]:
    return dict(yaml.safe_load((place / "cluster.yaml").read_text()))


def check_kubeconfigs(place: Path) -> None:
    for name in ("kubeconfig", "alice.conf"):
        argv = (bare.binary("kubectl"), "--kubeconfig", place / name, "get", "pod", "web-worker-1")
        subprocess.run(argv, env={"HOME": str(place)}, check=True)


def test_the_earlier_kubeboot_creates_a_cluster_and_a_backup(
    lab: Lab, cp: Machine, place: Path, old: Version, printed: dict[str, str]
) -> None:
    assert old.run("--version").out == "kubeboot 1.1.0\n"
    printed["up"] = old.report(first_command(lab))
    assert "clusterID" not in saved(place)
    restoring.add_workloads(cp, "worker-1")
    (place / "alice.conf").write_text(old.run(f"access issue alice --role view {SAVED}").out)
    old.run(f"token create {SAVED}")
    old.run(f"backup create earlier.backup {SAVED}")
    earlier.await_dns_on(cp, "worker-1")
    old.await_healthy_status()
    printed.update({line: old.report(line) for line in REPORTS})


@pytest.mark.parametrize("line", REPORTS)
def test_the_json_output_keeps_its_fields(new: Version, printed: dict[str, str], line: str) -> None:
    output = new.report(line)
    assert json_fields.broken(printed[line], output) == []
    before, after = json_fields.result(printed[line]), json_fields.result(output)
    for name in ("apiVersion", *REPORTS[line]):
        assert after[name] == before[name], name


def test_up_adds_the_id_to_the_saved_file_without_a_restart(
    lab: Lab, cp: Machine, place: Path, new: Version
) -> None:
    expected, running = {**saved(place), "clusterID": cluster_id(cp)}, processes(lab)
    new.run("plan", (10,))
    new.run(f"up {SAVED}")
    new.run("plan")
    assert saved(place) == expected
    assert processes(lab) == running
    check_kubeconfigs(place)


def test_the_first_command_changes_nothing(lab: Lab, new: Version, printed: dict[str, str]) -> None:
    output = new.report(first_command(lab))
    assert json_fields.broken(printed["up"], output) == []
    before, after = json_fields.result(printed["up"]), json_fields.result(output)
    assert (after["clusterFile"], after["kubeconfig"]) == (before["clusterFile"], before["kubeconfig"])
    assert [host["state"] for host in after["hosts"]] == ["ok", "ok"]


def test_the_earlier_backup_restores_a_lost_control_plane(
    lab: Lab, cp: Machine, place: Path, new: Version
) -> None:
    worker, was = lab["worker-1"], cluster_id(cp)
    server = restoring.web_servers(worker)
    cp.run("kubeboot", "reset", "--yes")
    new.run(f"restore earlier.backup {SAVED}")
    restoring.check_cluster(cp, "cp-1", "worker-1")
    assert restoring.web_servers(worker) == server
    assert cluster_id(cp) == cluster_id(worker) != was == saved(place)["clusterID"]
    check_kubeconfigs(place)


def test_the_saved_files_manage_the_restored_cluster(lab: Lab, new: Version) -> None:
    new.run("up")
    new.run("plan")
    await_health(*lab.machines)
    new.run("verify --kubeconfig kubeconfig")
