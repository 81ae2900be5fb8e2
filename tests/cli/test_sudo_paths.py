"""Printed commands work where sudo's secure_path lacks /usr/local/bin, and stay as they are elsewhere."""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path

import pytest

import kubeboot
from kubeboot.base import errors
from kubeboot.cli import sudo_paths
from kubeboot.cli.sudo_paths import SudoPaths
from kubeboot.cluster.options import TokenCreateResult
from kubeboot.engine.values import Secret
from kubeboot.fleet.access import connect
from kubeboot.fleet.options import FleetOptions
from kubeboot.host.model import Facts
from tests.cli.actions import LINE, TOKEN, Actions, cluster_file, replaced
from tests.cli.support import run
from tests.every import every
from tests.fakes.host import FakeHost

SHORT = "/sbin:/bin:/usr/sbin:/usr/bin"
LONG = f"/usr/local/sbin:/usr/local/bin:{SHORT}"
ROCKY = {"etc/os-release": 'ID="rocky"\nID_LIKE="rhel centos fedora"\n'}
DEBIAN = {"etc/os-release": "ID=debian\n", "etc/sudoers": f'Defaults\tsecure_path="{LONG}"\n'}
INSTALLED = ("kubeboot", "kubectl", "ctr", "containerd", "runc")


def machine(root: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    return str(root)


@pytest.mark.parametrize(
    ("files", "environment", "is_needed"),
    [
        (DEBIAN, {}, False),
        (DEBIAN, {"SUDO_USER": "ops", "PATH": LONG}, False),
        (DEBIAN, {"PATH": SHORT}, False),
        ({**DEBIAN, "etc/sudoers.d/old.bak": f"Defaults secure_path={SHORT}\n"}, {}, False),
        ({"etc/sudoers": f"# Defaults secure_path={SHORT}\n"}, {}, False),
        (DEBIAN, {"SUDO_USER": "ops", "PATH": SHORT}, True),
        ({**DEBIAN, "etc/sudoers.d/cis": f"Defaults    secure_path = {SHORT}\n"}, {}, True),
        (ROCKY, {}, True),
        ({"usr/lib/os-release": 'ID="sles"\nID_LIKE="suse"\n'}, {}, True),
    ],
)
def test_the_join_command_has_a_path_only_where_sudo_needs_one(
    acts: Actions, tmp_path: Path, files: dict[str, str], environment: dict[str, str], is_needed: bool
) -> None:
    acts.answers["token create"] = TokenCreateResult(Secret(TOKEN), None, Secret(LINE))
    ran = run("token", "create", "--print-join-command", env=environment, root=machine(tmp_path, files))
    assert ran.out == f"{'/usr/local/bin/' if is_needed else ''}{LINE}\n"


def test_results_errors_json_and_help_have_full_paths(acts: Actions, tmp_path: Path) -> None:
    root = machine(tmp_path, ROCKY)
    assert "sudo /usr/local/bin/kubeboot kubeconfig" in run("init", root=root).err
    assert json.loads(run("init", "-o", "json", root=root).out)["joinCommand"] == f"/usr/local/bin/{LINE}"
    assert "sudo kubeboot" not in run("init", "--help", root=root).out
    acts.answers["init"] = errors.KubebootError(
        "kubeboot failed", hint="sudo kubectl get pods; ctr -n k8s.io i ls"
    )
    failed = run("init", root=root).err
    assert "error: kubeboot failed" in failed
    assert "sudo /usr/local/bin/kubectl get pods; /usr/local/bin/ctr -n k8s.io i ls" in failed


def test_a_workstation_prints_full_paths_after_it_has_seen_such_a_machine(tmp_path: Path) -> None:
    def up(options: FleetOptions, emit: object, prompter: connect.OpenHost, reviewed: None) -> None:
        with (
            pytest.MonkeyPatch.context() as patch,
            connect.Connector(lambda event: None, prompter) as connector,
        ):
            patch.setattr(type(prompter), "__call__", lambda *_: FakeHost("a", Facts("a", os_ids=("rhel",))))
            connector.connect(options.inventory.machines[0])
        raise errors.Occupied("a is in another cluster", hint="run `sudo kubeboot reset` there")

    config = cluster_file(tmp_path / "c.yaml", hosts=[{"name": "a", "role": "control-plane"}])
    with replaced("up", up):
        ran = run("up", "--config", str(config), root=machine(tmp_path, DEBIAN))
    assert "run `sudo /usr/local/bin/kubeboot reset` there" in ran.err


def _texts_with_sudo() -> list[str]:
    sources = (path.read_text() for path in Path(kubeboot.__file__).parent.rglob("*.py"))
    pattern = re.compile(rf"sudo (?:{'|'.join(INSTALLED)}).{{0,20}}")
    return sorted({text for source in sources for text in pattern.findall(source)})


@every("text", _texts_with_sudo())
def test_sudo_finds_the_program_of_every_message(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = machine(tmp_path, {**ROCKY, **{f"usr/local/bin/{name}": "" for name in INSTALLED}})
    monkeypatch.setattr(sudo_paths, "ROOT", root)
    completed = SudoPaths({}).complete(text)
    assert shutil.which(root + re.findall(r"sudo ([\w/-]+)", completed)[0]), completed
    assert SudoPaths({}).complete(completed) == completed


def test_a_kubeboot_that_is_installed_elsewhere_prints_its_own_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sudo_paths, "ROOT", machine(tmp_path, {**ROCKY, "opt/venv/bin/kubeboot": ""}))
    monkeypatch.setattr(sys, "argv", ["/opt/venv/bin/kubeboot"])
    assert SudoPaths({}).complete("sudo kubeboot status") == "sudo /opt/venv/bin/kubeboot status"


def test_every_script_that_runs_an_installed_program_has_an_explicit_path_variable() -> None:
    """The script or its unit must set PATH, because systemd's default can be changed."""
    templates = Path(kubeboot.__file__).parents[1] / "templates"
    units = {
        "firewall.sh.j2": "kubeboot-firewall-addons",
        "restrict-ports.sh.j2": "kubeboot-ports",
        "snapshot.sh.j2": "kubeboot-etcd-snapshot",
    }
    scripts = [p for p in templates.rglob("*.sh*") if re.search(r"(?<!bin/)\b(kubectl|ctr)\b", p.read_text())]
    included = {
        templates / name for p in scripts for name in re.findall(r'{% include "(.+?)"', p.read_text())
    }
    assert len(scripts) >= 4
    for script in set(scripts) - included:
        setter = templates / f"systemd/{units[script.name]}.service.j2" if script.name in units else script
        setter = script.with_name("common.sh") if '/approver-common.sh"' in script.read_text() else setter
        assert re.search(r"^(Environment=)?PATH=.*/usr/local/bin", setter.read_text(), re.MULTILINE), script
