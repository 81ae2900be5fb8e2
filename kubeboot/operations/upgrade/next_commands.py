"""The commands that continue an upgrade or a rollback without an inventory.

Such a run is responsible only for its own machine. It has succeeded when it has done everything that the
versions of the other machines allow, and it then lists what is left.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.base.quoting import arg
from kubeboot.components.node import placement
from kubeboot.config.node import NODE_ROLES
from kubeboot.fleet.options import NextCommand
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import require_cluster
from kubeboot.kube.clients.api import ApiView
from kubeboot.operations.upgrade.begin import NextUpgrade

_NODE = "sudo kubeboot upgrade node"


class OthersFirst(Exception):
    """Nothing has failed, but the next stage needs `upgrade node` on these Nodes."""

    def __init__(self, nodes: tuple[str, ...]) -> None:
        super().__init__(nodes)
        self.nodes = nodes


def other_api_servers(api: ApiView, version: str) -> set[str]:
    """Return the Nodes whose API server does not run this version."""
    return {
        str(pod["spec"].get("nodeName", ""))
        for pod in api.list("v1", "Pod", "kube-system", "component=kube-apiserver")
        if not str(pod["spec"]["containers"][0]["image"]).endswith(f":{version}")
    }


def find(run: FleetRun, upgrade: NextUpgrade, awaited: tuple[str, ...]) -> tuple[NextCommand, ...]:
    """Return the remaining commands in order. `awaited` are the Nodes for which the run has ended early."""
    bundle = run.options.spec.artifacts.bundle
    flags = f" --bundle {arg(bundle, own=True)}" if bundle else ""
    commands = (each for each in _list_commands(run, upgrade, awaited) if each.machines)
    return tuple(dataclasses.replace(each, command=each.command + flags) for each in commands)


def _list_commands(run: FleetRun, upgrade: NextUpgrade, awaited: tuple[str, ...]) -> Iterator[NextCommand]:
    record, own = upgrade.record, tuple(run.nodes)
    api = require_cluster(run).api
    nodes = placement.read_nodes(api)
    planes = {node.name for node in nodes if node.is_control_plane}
    yield NextCommand(_NODE, awaited)
    if awaited and planes.issuperset(awaited):
        done = awaited[-1:]  # only the last control plane finds all API servers upgraded, and continues
    else:
        done = (*awaited, *own)
        yield NextCommand("sudo kubeboot upgrade abort" if record.aborted else _NODE, own if awaited else ())
    kubelets = {node.name for node in nodes if node.version != record.destination}
    others = sorted(kubelets | other_api_servers(api, record.destination))
    yield NextCommand(_NODE, tuple(name for name in others if name in planes and name not in done))
    yield NextCommand(_NODE, tuple(name for name in others if name not in planes and name not in done))
    if record.source != record.target:
        dedicated = (
            each.name for each in run.left_out if each.role not in NODE_ROLES and not each.is_presumed
        )
        yield NextCommand(
            f"{record.resume_command} --config cluster.yaml", tuple(dedicated), workstation=True
        )
    if upgrade.later:
        yield NextCommand(f"sudo kubeboot upgrade apply {arg(upgrade.later[-1])}", own)
