"""kubeboot backup."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable, user_files
from kubeboot.cli import backup_options, fleet_options, options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.operations.backup.contents import Backup

_force_option = click.option("--force", is_flag=True, help="overwrite the file if it exists")


@click.group(
    cls=Group,
    help="save everything that a restore needs in one encrypted file",
    examples=(
        "kubeboot backup create prod.backup --config cluster.yaml",
        "kubeboot backup verify prod.backup",
    ),
)
def backup() -> None:
    """Do nothing; the subcommands do the work."""


@backup.command(
    help="write an etcd snapshot, the keys and the configuration to one encrypted file",
    examples=(
        "kubeboot backup create prod.backup --config cluster.yaml   # asks for a passphrase",
        "kubeboot backup create prod.backup --config cluster.yaml --passphrase-file passphrase.txt",
        "kubeboot backup create prod.backup --config cluster.yaml --recipients-file ~/.ssh/id_ed25519.pub",
        "sudo kubeboot backup create prod.backup                    # on a control plane",
    ),
)
@click.argument("file", metavar="FILE")
@backup_options.passphrase_option
@click.option(
    "--recipient",
    multiple=True,
    metavar="KEY",
    help="encrypt to this age or SSH public key; repeatable; default: etcd.snapshots.recipients",
)
@click.option(
    "--recipients-file",
    multiple=True,
    metavar="FILE",
    help="encrypt to the public keys in this file; repeatable",
)
@_force_option
@options.dry_run_option
@fleet_options.inventory_option
@fleet_options.from_option
@options.config_option
@fleet_options.login_options
@click.pass_context
def create(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Write the backup, and print a summary of it."""
    runtime = current_runtime(ctx)
    passphrase = backup_options.read_passphrase(runtime, params)
    recipients = backup_options.read_recipients(params)
    from kubeboot.cli import fleet_selection
    from kubeboot.operations.backup import create as create_backup

    fleet = fleet_selection.select(ctx)
    request = create_backup.CreateOptions(
        params["file"],
        fleet.options.inventory,
        lambda: backup_options.ask_new_passphrase(runtime),
        recipients,
        passphrase,
        params["force"],
        params["dry_run"],
    )
    with command_output.open_output(ctx, dry_run=request.dry_run) as emit:
        data = _data(params["file"], create_backup.create(request, emit, fleet.prompter))
    if request.dry_run:
        content = f"an etcd snapshot and {len(data['files'])} files from {data['createdOn']}"
        return command_output.print_preview(
            runtime, [f"{user_files.describe_write(request.path)} with {content}"]
        )
    command_output.print_output(runtime, "Backup", data, lambda: _summary(data))
    return 0


@backup.command(
    help="show the cluster, version, addons, machines and files in a backup",
    examples=(
        "kubeboot backup show prod.backup",
        "kubeboot backup show prod.backup --identity key.txt -o json | jq .configuration",
    ),
)
@click.argument("file", metavar="FILE")
@backup_options.decryption_options
@click.pass_context
def show(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the contents of the backup, without any keys."""
    with _open(ctx, params) as opened:
        data = _data(params["file"], opened)
    command_output.print_output(current_runtime(ctx), "Backup", data, lambda: _details(data))
    return 0


@backup.command(
    help="check that a backup is intact and that its keys match its snapshot; exit code 1 if not",
    examples=("kubeboot backup verify prod.backup", "kubeboot backup verify prod.backup --identity key.txt"),
)
@click.argument("file", metavar="FILE")
@backup_options.decryption_options
@click.pass_context
def verify(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Read the whole backup, and print a summary and anything that it lacks."""
    with _open(ctx, params) as opened:
        data = _data(params["file"], opened)
    command_output.print_output(
        current_runtime(ctx),
        "Backup",
        data,
        lambda: printable.lines(_summary(data), *(f"  {gap}" for gap in data["missing"])),
    )
    return 0


@backup.command(
    help="write a backup's etcd snapshot to an unencrypted file",
    examples=(
        "kubeboot backup extract prod.backup etcd.db     # for `kubeboot etcd snapshot restore`",
        "kubeboot backup extract prod.backup etcd.db --identity key.txt --force",
    ),
)
@click.argument("file", metavar="FILE")
@click.argument("snapshot", metavar="SNAPSHOT")
@backup_options.decryption_options
@_force_option
@options.dry_run_option
@click.pass_context
def extract(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Verify the backup, then write its snapshot."""
    from kubeboot.operations.backup import backup_file
    from kubeboot.operations.etcd.snapshot import require_writable

    path = params["snapshot"]
    require_writable(path, params["force"])
    backup_file.require_directory(path)
    with _open(ctx, params) as opened:
        if params["dry_run"]:
            action = f"{user_files.describe_write(path)} with the snapshot of revision {opened.revision}"
            return command_output.print_preview(current_runtime(ctx), [action])
        backup_file.extract_snapshot(opened, path)
    data = {"path": path, "revision": opened.revision, "sha256": opened.sha256}
    text = f"wrote the snapshot of revision {opened.revision} to {path}"
    command_output.print_result(current_runtime(ctx), "BackupSnapshot", data, text)
    return 0


def _open(ctx: click.Context, params: dict[str, Any]) -> AbstractContextManager[Backup]:
    from kubeboot.operations.backup import backup_file

    runtime = command_output.open_log(ctx, dry_run=True)
    return backup_file.open_backup(params["file"], backup_options.read_credentials(runtime, params))


def _data(path: str, opened: Backup) -> dict[str, Any]:
    from kubeboot.config import harmless_settings
    from kubeboot.fleet.discovery import record
    from kubeboot.kube.objects import configmaps, environment
    from kubeboot.operations.backup import gaps

    spec = opened.spec
    return {
        "path": path,
        "createdAt": f"{opened.created:%Y-%m-%dT%H:%M:%SZ}",
        "createdOn": opened.machine,
        "kubebootVersion": opened.kubeboot_version,
        "clusterName": spec.cluster_name,
        "kubernetesVersion": spec.kubernetes_version,
        "snapshot": {"revision": opened.revision, "sizeBytes": opened.size, "sha256": opened.sha256},
        "addons": sorted(spec.addons),
        "nodes": [
            {
                "name": node.name,
                "role": "control_plane" if node.control_plane else "worker",
                "address": next(iter(node.addresses), None),
            }
            for node in opened.nodes
        ],
        "inventory": [
            {"name": each.name, "role": each.role, "address": each.address or each.access.host}
            for each in record.read_machines(opened.api)
        ],
        "files": sorted(opened.files),
        "missing": list(gaps.find(opened)),
        "unfinishedChanges": [change.sentence for change in opened.changes],
        "configuration": harmless_settings.only_public(
            configmaps.cluster_document(environment.without_values(spec), spec.control_plane_endpoint or "")
        ),
    }


def _summary(data: dict[str, Any]) -> str:
    kind = "an intact but partial" if data["missing"] else "a complete"
    return (
        f"{data['path']} is {kind} backup of the cluster {data['clusterName']} "
        f"({data['kubernetesVersion']}) at revision {data['snapshot']['revision']}, "
        f"created at {data['createdAt']}"
    )


def _details(data: dict[str, Any]) -> str:
    from kubeboot.cli.output import results

    snapshot = data["snapshot"]
    fields = (
        ("cluster", data["clusterName"]),
        ("Kubernetes", data["kubernetesVersion"]),
        ("endpoint", data["configuration"]["controlPlaneEndpoint"]),
        ("created", f"{data['createdAt']} on {data['createdOn']}, by kubeboot {data['kubebootVersion']}"),
        ("snapshot", f"revision {snapshot['revision']}, {snapshot['sizeBytes'] / (1 << 20):.1f} MiB"),
        ("addons", ", ".join(data["addons"]) or "none"),
        *(("missing", gap) for gap in data["missing"]),
        *(("unfinished", change) for change in data["unfinishedChanges"]),
    )
    machines = {each["name"]: each for each in (*data["inventory"], *data["nodes"])}
    rows = [(name, each["role"].replace("_", " "), each["address"] or "") for name, each in machines.items()]
    table = results.format_table(("MACHINE", "ROLE", "ADDRESS"), rows)
    return printable.lines(
        *(f"{name:<12}{value}" for name, value in fields), "", table, "", "FILES", *data["files"]
    )
