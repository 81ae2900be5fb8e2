"""A Cluster file that was found unasked runs a command only if nobody else can change it."""

from __future__ import annotations

import functools
import itertools
import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot import errors
from kubeboot.cli import unasked_files
from kubeboot.config import loader
from tests.cli.support import run
from tests.fakes.datacentre.centre import DataCentre


def with_ssh(**ssh: object) -> dict[str, Any]:
    return {"hosts": [{"name": "cp-1", "role": "control-plane", "address": "192.0.2.11", "ssh": ssh}]}


# The options of ssh_config(5) that start a program, load a library or read more options.
PROGRAMS = ("ProxyCommand", "proxycommand", "LocalCommand", "KnownHostsCommand", "PKCS11Provider",
            "SecurityKeyProvider", "Include", "XAuthLocation", "ProxyCommand x #")  # fmt: skip
COMMANDS = [
    *(with_ssh(options={name: "program"}) for name in PROGRAMS),
    with_ssh(user="$(program)"),
    *({"hooks": {name: "play.yaml"}} for name in ("before_host", "after_init", "before_reset")),
    {"etcd": {"snapshots": {"command": "program"}}},
]
HARMLESS = [
    with_ssh(user="vagrant", keyFile="key", jump="ops@[fd00::1]:22"),
    with_ssh(options={"StrictHostKeyChecking": "no", "ProxyCommand": "none"}),
    {"hooks": {}, "etcd": {"snapshots": {"command": ""}}},
]
MODES = {(0o644, 0o755): False, (0o644, 0o1777): False, (0o666, 0o755): True, (0o600, 0o777): True}
"""Whether others can change a file, by its mode and that of its directory."""


def write(path: Path, fields: dict[str, Any], mode: int) -> Path:
    path.write_text(json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **fields}))
    path.chmod(mode)
    return path


def refusal(path: Path) -> errors.ConfigInvalid | None:
    try:
        unasked_files.require_harmless(str(path), loader.reader(None))
    except errors.ConfigInvalid as error:
        return error
    return None


def test_only_a_command_in_a_file_that_others_can_change_is_refused(tmp_path: Path) -> None:
    (folder := tmp_path / "shared").mkdir()
    (link := tmp_path / "link.yaml").symlink_to(folder / "cluster.yaml")
    for fields, (modes, is_open) in itertools.product((*COMMANDS, *HARMLESS), MODES.items()):
        path = write(folder / "cluster.yaml", fields, modes[0])
        folder.chmod(modes[1])
        for each in (path, link):
            assert bool(refusal(each)) == (is_open and fields in COMMANDS), (fields, modes)


@pytest.mark.parametrize("modes", [(0o666, 0o755), (0o600, 0o777)])
def test_the_hint_repairs_the_file(modes: tuple[int, int], tmp_path: Path) -> None:
    path = write(tmp_path / "a cluster.yaml", COMMANDS[0], modes[0])
    tmp_path.chmod(modes[1])
    error = refusal(path)
    assert error and "ssh.options.ProxyCommand" in error.message
    subprocess.run(["sh", "-c", re.findall("`(.*?)`", error.hint or "")[0]], check=True)
    assert refusal(path) is None


@pytest.mark.needs("root")
def test_owners_and_groups_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_UID", "4001")
    path = write(tmp_path / "cluster.yaml", COMMANDS[0], 0o664)
    for place, (owner, group, is_refused) in itertools.product(
        (path, tmp_path), ((4002, 0, True), (0, 4002, True), (4001, 0, False))
    ):
        place.chmod(0o775)
        os.chown(place, owner, group)
        assert bool(refusal(path)) == is_refused, (place, owner, group)


def test_the_file_in_etc_is_checked(tmp_path: Path) -> None:
    path = write(tmp_path / "cluster.yaml", COMMANDS[-1], 0o666)
    ran = run("config", "print", default_file=path)
    assert ran.code == 4 and "would run a command (etcd.snapshots.command)" in ran.err


@functools.cache
def _saved() -> DataCentre:
    centre = DataCentre()
    centre.run(f"up --control-plane {centre['cp-1'].address}").require_success()
    return centre


@pytest.mark.parametrize("line", ["plan", "up --dry-run --control-plane {address}"])
def test_the_file_in_the_directory_is_checked_unless_it_is_named(line: str) -> None:
    centre = _saved().fork()
    path, line = Path(centre.directory, "cluster.yaml"), line.format(address=centre["cp-1"].address)
    path.chmod(0o666)
    centre.run(line).require_success()
    path.write_text(f"{path.read_text()}etcd: {{snapshots: {{command: 'echo $1'}}}}\n")
    refused = centre.run(line)
    assert refused.code == 4 and "would run a command" in refused.err
    assert "without etcd.snapshots.recipients" in centre.run("plan --config cluster.yaml").err
