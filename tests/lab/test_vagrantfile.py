"""Checks the Vagrantfile with `vagrant validate`, for every provider that it configures."""

from __future__ import annotations

import dataclasses
import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest
from lablib import machine_state
from lablib.machine_state import Lab

VAGRANTFILE = Path(__file__).parents[2] / "vagrant" / "Vagrantfile"
VALIDATE = ("ruby", str(Path(__file__).with_name("validate.rb")))
PROVIDERS = ("docker", "libvirt", "virtualbox")
MISSPELT = {
    "docker": ("container.has_ssh = true", "container.has_shh = true"),
    "libvirt": ("vm.default_prefix", "vm.default_prefiks"),
    "virtualbox": ("vm.cpus = cpus", "vm.cups = cpus"),
}

pytestmark = [
    pytest.mark.needs("linux", "vagrant", "ruby"),
    pytest.mark.slow,
]


@pytest.fixture(scope="module")
def judged(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, tuple[int, str]]:
    """Return the exit status and stderr of `vagrant validate` for each case.

    The cases are PROVIDER (with a lab), PROVIDER-misspelt and "without a lab". VirtualBox and Docker are
    stubs that only report a version.
    """
    home = tmp_path_factory.mktemp("vagrant")
    (home / "bin").mkdir()
    script = '#!/bin/sh\ncase "$1" in --version) echo 7.0.20r163906 ;; esac\n'
    for program in ("VBoxManage", "docker"):
        (home / "bin" / program).write_text(script)
        (home / "bin" / program).chmod(0o755)
    cases = {"without a lab": asked("virtualbox", copied(home / "no-lab"))}
    for provider in PROVIDERS:
        described = str(lab(home, provider))
        cases[provider] = asked(provider, VAGRANTFILE.parent, KUBEBOOT_LAB_FILE=described)
        cases[f"{provider}-misspelt"] = asked(provider, misspelt(home, provider), KUBEBOOT_LAB_FILE=described)
    environment = {
        **os.environ,
        "PATH": f"{home / 'bin'}:{os.environ['PATH']}",
        "VAGRANT_HOME": str(home / "home"),
        "VAGRANT_DOTFILE_PATH": str(home / "dot"),
        "VAGRANT_CHECKPOINT_DISABLE": "1",
        "VAGRANT_DISABLE_PLUGIN_INIT": "1",  # skip resolving the dependencies of installed plugins
    }
    environment.pop("KUBEBOOT_LAB_FILE", None)
    done = subprocess.run(VALIDATE, input=json.dumps(cases), env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return {name: (status, words) for name, (status, words) in json.loads(done.stdout).items()}


def asked(provider: str, directory: Path, **more: str) -> dict[str, str]:
    return {"VAGRANT_DEFAULT_PROVIDER": provider, "VAGRANT_CWD": str(directory), **more}


def lab(home: Path, provider: str) -> Path:
    """Write the description of a lab with five machines, and return its path."""
    machines = machine_state.layout("192.168.57.0/24", 3, 2)
    made = Lab("many", provider, "/checkout", "192.168.57.0/24", machines, box="some/box", emulated=True)
    folder = home / provider
    (folder / "share").mkdir(parents=True)
    (folder / "lab.json").write_text(json.dumps(dataclasses.asdict(made)))
    return folder / "lab.json"


def copied(folder: Path) -> Path:
    """Return a directory with the Vagrantfile, but without the machines that the checkout may have."""
    shutil.copytree(VAGRANTFILE.with_name("vm"), folder / "vm")
    shutil.copy(VAGRANTFILE, folder)
    return folder


def misspelt(home: Path, provider: str) -> Path:
    """Return the directory of a Vagrantfile with a misspelled setting in this provider's section."""
    good, bad = MISSPELT[provider]
    text = VAGRANTFILE.read_text()
    assert good in text
    folder = copied(home / f"{provider}-misspelt")
    (folder / "Vagrantfile").write_text(text.replace(good, bad))
    return folder


def usable(provider: str, judgement: tuple[int, str]) -> tuple[int, str]:
    for reason in (
        "could not be found, but was requested",
        "isn't usable on this system",
        "Error while connecting to Libvirt",
    ):
        if reason in judgement[1]:
            pytest.skip(f"{provider}: {reason}")
    return judgement


@pytest.mark.parametrize("provider", PROVIDERS)
def test_vagrant_accepts_a_labs_description(provider: str, judged: Mapping[str, tuple[int, str]]) -> None:
    status, words = usable(provider, judged[provider])
    assert status == 0, words


def test_vagrant_accepts_the_vagrantfile_without_a_lab(judged: Mapping[str, tuple[int, str]]) -> None:
    status, words = usable("virtualbox", judged["without a lab"])
    assert status == 0, words


@pytest.mark.parametrize("provider", PROVIDERS)
def test_vagrant_rejects_a_misspelled_provider_setting(
    provider: str, judged: Mapping[str, tuple[int, str]]
) -> None:
    status, words = usable(provider, judged[f"{provider}-misspelt"])
    assert status != 0
    assert MISSPELT[provider][1].split(".")[1].split()[0] in words


@pytest.mark.needs("debian", "namespaces")
def test_without_the_gem_the_program_validates(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "vagrant").write_text('#!/bin/sh\necho "$1 $VAGRANT_DEFAULT_PROVIDER" >&2\nexit 3\n')
    (tmp_path / "vagrant").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    hide = 'mount -t tmpfs none /usr/share/rubygems-integration/all/specifications; exec "$@"'
    cases = json.dumps({"case": asked("docker", tmp_path)})
    out = subprocess.check_output(
        ("unshare", "--mount", "sh", "-c", hide, "sh", *VALIDATE), input=cases, text=True
    )
    status, words = json.loads(out)["case"]
    assert status == 3 and words.endswith("validate docker\n")
