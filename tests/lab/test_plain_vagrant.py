"""The commands that the Vagrantfile runs around a plain `vagrant up`, on a host with only VirtualBox."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import yaml
from click import testing
from lablib import machine_state, machine_vm_share, main, plain_vagrant, tools

from kubeboot.base import errors
from kubeboot.config import loader
from tests.lab.support import lab

pytestmark = [pytest.mark.usefixtures("lab_state"), pytest.mark.needs("linux")]


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return Vagrant's data directory. The host has no apt, ip or libvirt, and a box is named."""
    for name in ("vagrant", "ssh", "VBoxManage"):
        (tmp_path / name).symlink_to(shutil.which("true"))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("KUBEBOOT_LAB_BOX", "some/ubuntu")
    monkeypatch.delenv("KUBEBOOT_LAB_INTERNET", raising=False)
    monkeypatch.setattr(tools, "_ADMINISTRATORS", str(tmp_path))
    monkeypatch.setattr(plain_vagrant, "_DATA", tmp_path / ".vagrant")
    monkeypatch.setattr(plain_vagrant, "_LINK", tmp_path / ".vagrant/lab")
    monkeypatch.setattr(machine_vm_share, "refresh", lambda share, *_: share.mkdir(exist_ok=True))
    return tmp_path / ".vagrant"


def run(*arguments: str) -> None:
    if error := testing.CliRunner().invoke(main.lab, arguments).exception:
        raise error


def test_a_named_box_needs_no_build_and_downloads_its_artifacts(data: Path) -> None:
    machine_state.save(lab())
    run("before-vagrant")
    described = json.loads((data / "lab/lab.json").read_text())
    assert (described["provider"], described["box"], described["box_url"]) == (
        "virtualbox",
        "some/ubuntu",
        "",
    )
    assert described["subnet"] != lab().subnet
    settings = yaml.safe_load((data / "lab/share/worker-2.yaml").read_text())
    assert settings["node"] == {"advertiseAddress": "192.168.57.22"} and "artifacts" not in settings


def test_a_later_command_needs_no_variable(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run("before-vagrant")
    first = machine_state.load("vagrant")
    monkeypatch.delenv("KUBEBOOT_LAB_BOX")
    run("before-vagrant")
    assert machine_state.load("vagrant") == first


@pytest.mark.parametrize(
    ("provider", "variables", "message"),
    [
        ("docker", {}, "but not docker"),
        ("libvirt", {}, "created with the provider virtualbox"),
        ("", {"KUBEBOOT_LAB_BOX": "other/box"}, "created from the box some/ubuntu"),
        ("", {"KUBEBOOT_LAB_INTERNET": "0"}, "always have a way out"),
        ("", {"KUBEBOOT_LAB_INTERNET": "no"}, "KUBEBOOT_LAB_INTERNET is 'no'"),
    ],
)
def test_what_cannot_be_done_is_refused(
    data: Path, monkeypatch: pytest.MonkeyPatch, provider: str, variables: dict[str, str], message: str
) -> None:
    run("before-vagrant")
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(errors.UsageProblem, match=message):
        run("before-vagrant", f"--provider={provider}")


def test_virtualbox_needs_a_named_box(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBEBOOT_LAB_BOX")
    with pytest.raises(errors.UsageProblem, match="only with libvirt"):
        run("before-vagrant", "--provider=virtualbox")
    assert machine_state.names() == []


def test_a_destroyed_machine_is_forgotten_and_the_last_one_takes_the_lab_along(data: Path) -> None:
    run("before-vagrant")
    (data / "lab/ssh-config").write_text("Host cp-1\n  User a\nHost worker-1\n  User b\n")
    (data / "machines/cp-1/virtualbox").mkdir(parents=True)
    (data / "machines/cp-1/virtualbox/id").touch()
    run("after-vagrant")
    assert (data / "lab/ssh-config").read_text() == "Host cp-1\n  User a\n"
    (data / "machines/cp-1/virtualbox/id").unlink()
    run("after-vagrant")
    assert machine_state.names() == [] and not (data / "lab").is_symlink()


def test_the_settings_of_emulated_machines_are_a_valid_cluster_file(tmp_path: Path) -> None:
    (tmp_path / "bundle.tar").touch()
    machine_vm_share.write_settings(tmp_path, lab(emulated=True))
    loaded = loader.load(loader.Sources(files=[str(tmp_path / "cp-1.yaml")]))
    assert loaded.warnings == () and loaded.spec.node.advertise_address == "192.168.56.11"
