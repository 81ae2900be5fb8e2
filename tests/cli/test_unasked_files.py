"""A Cluster file that was found unasked has only listed settings, unless nobody else can change it."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import click
import pytest

from kubeboot.artifacts import tools
from kubeboot.base import errors, yaml_text
from kubeboot.cli import unasked_files
from kubeboot.cli.commands import up
from kubeboot.cli.options import SpecOption
from kubeboot.config import loader
from kubeboot.config.spec import Artifacts
from tests.cli.support import run
from tests.fakes import schema_paths
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.copies import built_once


def with_ssh(**ssh: object) -> dict[str, Any]:
    return {"hosts": [{"name": "cp-1", "role": "control-plane", "address": "192.0.2.11", "ssh": ssh}]}


# The options of ssh_config(5) that start a program, load a library or read more options.
PROGRAMS = ("ProxyCommand", "proxycommand", "LocalCommand", "KnownHostsCommand", "PKCS11Provider",
            "SecurityKeyProvider", "Include", "XAuthLocation", "ProxyCommand x #")  # fmt: skip
COMMANDS = [
    *(with_ssh(options={name: "program"}) for name in PROGRAMS),
    *(with_ssh(options={name: "no"}) for name in ("ProxyCommand", "Include", "FutureOption")),
    with_ssh(options={"UserKnownHostsFile": "~/.profile"}),
    with_ssh(options={"HostName": "$(program)"}),
    with_ssh(options={"ForwardAgent": "yes"}),
    *(with_ssh(**{name: text}) for name in ("user", "host", "jump") for text in ("$(program)", "-oa", "a b")),
    with_ssh(local=True),
    *({"ssh": {name: "$(program)"}} for name in ("user", "jump")),
    {"ssh": {"options": {"ProxyCommand": "program"}}},
    {"hosts": [{"name": "$(program)"}]},
    {"artifacts": {"cache_dir": "/shared"}},
    {"patches": {"directory": ""}},
    {"addons": {"cilium": {"values": {"image": {"override": "other"}}}}},
    {"networking.mtu": 1400},
    {"kubelet": {"staticPodURL": "http://192.0.2.1"}},
    {"addons": {"local-path": {"path": "/etc"}}},
    {"kind": "InitConfiguration", "apiVersion": "kubeadm.k8s.io/v1beta4"},
    *({"hooks": {name: "play.yaml"}} for name in ("before_host", "after_init", "before_reset")),
    {"pools": {"storage": {"healthCheck": "program"}}},
    {"etcd": {"snapshots": {"command": "program"}}},
]
HARMLESS = [
    {"kubelet": {"maxPods": 60, "systemReserved": {"memory": "1Gi"}}, "addons": {"gateway": {}}},
    with_ssh(user="vagrant", keyFile="key", jump="ops@[fd00::1]:22"),
    with_ssh(options={"StrictHostKeyChecking": "no", "ProxyCommand": "none"}),
    {"ssh": {"user": "ops", "port": 22, "keyFile": "key", "options": {"Compression": "yes"}}},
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


NEED_TRUST = """
    apiServer.extraArgs apiServer.extraEnvs apiServer.extraVolumes scheduler.extraArgs scheduler.extraEnvs
    scheduler.extraVolumes controllerManager.extraArgs controllerManager.extraEnvs kubeProxy hooks
    controllerManager.extraVolumes etcd.extraArgs etcd.extraEnvs etcd.extraVolumes
    etcd.dataDir etcd.external etcd.snapshots.directory etcd.snapshots.s3 etcd.snapshots.command
    artifacts.directory artifacts.versions artifacts.mirrors artifacts.caFile artifacts.credentialsFile
    artifacts.lockFile artifacts.cacheDir artifacts.locked registries registryCredentialsFile kubelet
    dns.corefile dns.extraCorefile audit.policyFile audit.log.path admission oidc containerd patches addons
    addonTemplates node.kubeletExtraArgs node.criSocket hosts.criSocket hosts.ssh.options hosts.ssh.local
    ssh.options pools hosts.pools hosts.kubelet hosts.sysctls hosts.modules hosts.packages hosts.services
    hosts.files
""".split()  # noqa: SIM905
"""A new setting is refused. Add it here, or else to `harmless_settings.INERT` once you know that it is."""


def test_every_setting_of_the_schema_is_classified(tmp_path: Path) -> None:
    for name in schema_paths.leaves():
        path = write(tmp_path / "cluster.yaml", schema_paths.document(name, "word"), 0o666)
        assert bool(refusal(path)) == any(f"{name}.".startswith(f"{each}.") for each in NEED_TRUST), name
        path = write(path, schema_paths.document(f"{name.partition('.')[0]}2.future", "word"), 0o666)
        assert refusal(path), name
    for section in {name.rpartition(".")[0] for name in schema_paths.leaves() if "*" not in name} - {""}:
        assert refusal(write(path, schema_paths.document(f"{section}.future", False), 0o666)), section


def test_a_later_document_does_not_excuse_an_earlier_one(tmp_path: Path) -> None:
    path = write(tmp_path / "cluster.yaml", {"hooks": {"before_host": "play.yaml"}}, 0o666)
    first = path.read_text()
    path.write_text(f"{first}\n---\n{write(path, {'hooks': None}, 0o666).read_text()}")
    assert refusal(path)


def test_all_that_up_saves_from_its_flags_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tools, "find_helm", lambda: "/usr/bin/helm")
    fields = [".".join(each.field) for each in up.up.params if isinstance(each, SpecOption)]
    assert "artifacts.bundle" in fields
    login = with_ssh(host="fd00::1", user="DOMAIN\\ops", port=2222, keyFile="/my keys/(1)")
    cilium = {"networking": {"podNetwork": "cilium"}, "artifacts": {"bundle": "/a"}}
    for saved in (login, cilium, *(schema_paths.document(name, "word") for name in fields)):
        assert refusal(write(tmp_path / "cluster.yaml", saved, 0o666)) is None, saved


@pytest.mark.parametrize("commit", [earlier.V1_4, earlier.V1_3])
def test_the_files_that_earlier_releases_saved_pass(commit: str, tmp_path: Path) -> None:
    saved = yaml_text.load(earlier._read(commit)["saved"]["cluster.yaml"])
    assert saved["hosts"] and refusal(write(tmp_path / "cluster.yaml", saved, 0o666)) is None


def test_helm_never_comes_from_the_bundle_of_such_a_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tools, "find_helm", lambda: None)
    bundle = {"artifacts": {"bundle": "/missing"}}
    path = write(tmp_path / "cluster.yaml", {"networking": {"podNetwork": "cilium"}, **bundle}, 0o666)
    assert "would run a command (artifacts.bundle)" in str(refusal(path))
    write(path, bundle, 0o666)  # Only the cluster knows that it has Cilium.
    command = click.Command("plan", params=[click.Option(["--bundle"])])
    for flags, message in (([], "would run a command"), (["--bundle=/missing"], "does not exist")):
        with command.make_context("plan", flags):
            assert refusal(path) is None
            with (
                pytest.raises(errors.ConfigInvalid, match=message),
                tools.open_helm(Artifacts(bundle="/missing"), dry_run=True),
            ):
                pass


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
    write(path, {"artifacts": {"imageRepository": "other.example.org"}}, 0o666)
    assert "(artifacts.imageRepository)" in run("config", "print", default_file=path).err


@built_once
def _saved() -> DataCentre:
    centre = DataCentre()
    centre.run(
        f"up --control-plane {centre['cp-1'].address} --pod-network cilium --profile hardened"
    ).require_success()
    return centre


@pytest.mark.parametrize("line", ["plan", "up --dry-run --control-plane {address}"])
def test_the_file_in_the_directory_is_checked_unless_it_is_named(line: str) -> None:
    centre = _saved()
    path, line = Path(centre.directory, "cluster.yaml"), line.format(address=centre["cp-1"].address)
    path.chmod(0o666)
    centre.run(line).require_success()
    path.write_text(f"{path.read_text()}etcd: {{snapshots: {{command: 'echo $1'}}}}\n")
    refused = centre.run(line)
    assert refused.code == 4 and "would run a command" in refused.err
    assert "without etcd.snapshots.recipients" in centre.run("plan --config cluster.yaml").err
