"""Which command may run during which unfinished change: the table, its documentation, and the commands."""

from __future__ import annotations

import dataclasses
import itertools
import re
from collections.abc import Iterator
from pathlib import Path
from typing import get_args

import click
import pytest

from kubeboot.base import errors
from kubeboot.cli import app
from kubeboot.kube.records import unfinished_changes
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.kube.records.unfinished_changes import ALLOWED_DURING, require_allowed
from kubeboot.kube.records.upgrade_record import Upgrade
from tests.every import every
from tests.fakes.datacentre.clusters import NEW, OLD, SMALL, created

START = {"started_by": "alice@ws1", "started_at": "2026-12-22T00:00:00+00:00"}
UPGRADE = Upgrade(OLD, NEW, *START.values())
RECORDS: dict[ChangeKind, tuple[ChangeRecord, str, str]] = {
    "upgrade": (UPGRADE, "KB_UPGRADE", f"kubeboot upgrade apply {NEW}"),
    "upgrade rollback": (dataclasses.replace(UPGRADE, aborted=True), "KB_UPGRADE", "kubeboot upgrade abort"),
    "CA rotation": (
        Rotation("ca", "1", "2", "trust", *START.values()),
        "KB_ROTATION",
        "kubeboot certs rotate-ca ca",
    ),
    "key rotation": (
        Rotation("sa", "1", "2", "sign", *START.values()),
        "KB_ROTATION",
        "kubeboot certs rotate-ca sa",
    ),
    "adoption": (Adoption(*START.values()), "KB_ADOPTION", "kubeboot adopt"),
    "IPv6": (Ipv6Addition("pods", "services", *START.values()), "KB_IPV6", "kubeboot up"),
    "network switch": (NetworkSwitch("wireguard", *START.values()), "KB_NETWORK_SWITCH", "kubeboot up"),
}
"""For each kind of change: a record, its reason id, and the command that resumes the change."""
CELLS = list(itertools.product(ALLOWED_DURING, get_args(ChangeKind)))
CHANGES_NO_CLUSTER = {
    "backup show", "backup verify", "backup extract", "cloud-init", "certs certificate-key", "access list",
    "status", "doctor", "preflight", "support", "kubeconfig", "open", "completion", "version", "token list",
    "token generate", "certs status", "etcd status", "etcd export", "etcd snapshot list",
    "etcd snapshot status", "addon list", "addon show", "addon import", "config", "artifacts", "bundle",
}  # fmt: skip
"""Commands and groups that change no machine and no object of a cluster."""


def _commands(group: click.Group, path: str = "") -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if path + name not in CHANGES_NO_CLUSTER:
            yield from (
                _commands(command, f"{path}{name} ") if isinstance(command, click.Group) else [path + name]
            )


def test_every_command_that_changes_something_has_a_row() -> None:
    assert set(_commands(app.cli)) == {command.partition(" --")[0] for command in ALLOWED_DURING}


def _documented() -> dict[tuple[str, str], bool]:
    page = (Path(__file__).parents[3] / "docs" / "changing.md").read_text()
    section = page.partition("## During an unfinished change")[2].partition("\n## ")[0]
    head, _, *rows = (line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("|"))
    return {
        (command, kind): cell == "yes"
        for commands, *cells in rows
        for command in re.findall("`(.+?)`", commands)
        for kind, cell in zip(head[1:], cells, strict=True)
    }


DOCUMENTED = _documented()


@every(("command", "kind"), CELLS)
def test_each_cell_is_as_documented(command: str, kind: ChangeKind) -> None:
    record, reason, resume = RECORDS[kind]
    require_allowed(command, [dataclasses.replace(record, finished=True)])
    if DOCUMENTED[command, kind]:
        require_allowed(command, [record])
        return
    with pytest.raises(errors.Occupied, match=r"alice@ws1 started .* is still in progress") as refused:
        require_allowed(command, [record])
    assert refused.value.reason == reason and f"with `{resume}` and" in str(refused.value.hint)


def test_the_documentation_has_no_other_cells() -> None:
    assert set(DOCUMENTED) == set(CELLS)


ARGUMENTS = {"upgrade plan": NEW, "upgrade apply": NEW, "certs rotate-ca": "sa", "adopt": "--undo"}


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("kind", RECORDS)
def test_the_real_commands_are_refused_before_they_change_anything(kind: ChangeKind) -> None:
    cluster, (record, reason, resume) = created(SMALL), RECORDS[kind]
    printed = cluster.centre.run("token create --print-join-command", on="cp-1").out
    join, key = (
        printed[printed.index("join") :],
        cluster.run_on("cp-1", "certs upload").last["certificateKey"],
    )
    local = {
        "init": ("cp-1", "init"),
        "join": ("w-2", join),
        "join --control-plane": ("cp-2", f"{join} --control-plane --certificate-key {key}"),
        "upgrade node": ("w-1", "upgrade node"),
    }
    cluster.write_record(record)
    for command in (command for command in ALLOWED_DURING if not DOCUMENTED[command, kind]):
        line = f"{command} {ARGUMENTS.get(command, '')}"
        report = cluster.run_on(*local[command]) if command in local else cluster.run(line)
        report.require_refusal(reason, "alice@ws1", "is still in progress", resume)


@pytest.mark.sim
@pytest.mark.slow
def test_init_starts_the_api_server_before_an_upgrade_refuses_the_rest() -> None:
    cluster = created(SMALL)
    cluster.write_record(UPGRADE)
    cluster["cp-1"].remove("/etc/kubernetes/manifests/etcd.yaml")
    report = cluster.run_on("cp-1", "init")
    assert report.last["reason"] == "KB_UPGRADE" and "responds again" in report.out
    assert "etcd" in cluster["cp-1"].programs and cluster.read_record(Upgrade) == UPGRADE


@every(("record", "stored"), [
    (UPGRADE, '"aborted": false, "finished": false, "source": "v1.36.8", START, "target": "v1.37.3"'),
    (RECORDS["adoption"][0], '"finished": false, START, "undone": false'),
    (RECORDS["IPv6"][0], '"finished": false, "pods": "pods", "services": "services", START'),
    (
        RECORDS["CA rotation"][0],
        '"finished": false, "new": "2", "old": "1", "signed_at": "", "stage": "trust", START,'
        ' "subject": "ca", "undone": false',
    ),
])  # fmt: skip
def test_records_are_read_as_they_were_stored(record: ChangeRecord, stored: str) -> None:
    text = stored.replace("START", '"started_at": "2026-12-22T00:00:00+00:00", "started_by": "alice@ws1"')
    for annotation in (f"{{{text}}}", record.encode()):
        assert unfinished_changes.decode({"metadata": {"annotations": {record.ANNOTATION: annotation}}}) == (
            record,
        )
