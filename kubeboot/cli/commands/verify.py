"""kubeboot verify."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

import click

from kubeboot.cli import options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output

if TYPE_CHECKING:
    from kubeboot.actions.doctor.examination import Diagnosis
    from kubeboot.cli.cluster_selection import Selection

_MAX_EXAMINED = 8
"""If more Nodes fail, they probably share their cause."""


@click.command(
    cls=Command,
    help="test the network, DNS, policies and storage from pods on every Node",
    outputs=("text", "json"),
    examples=(
        "kubeboot verify --config cluster.yaml",
        "kubeboot verify --config cluster.yaml -o json | jq .failures",
        "sudo kubeboot verify   # on a control plane",
    ),
)
@cluster_options
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def verify(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the result of each check. The exit code is 1 if any has failed."""
    from kubeboot import read_only, retries, unknown
    from kubeboot.actions.verify import verification
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.cli.output.verify_report import Presentation

    started, selection = time.monotonic(), Selection(ctx)
    runtime = command_output.open_log(ctx, dry_run=True)
    with read_only.scope():
        api = selection.connect()
        if params["dry_run"]:
            return command_output.print_preview(runtime, verification.preview(api))
    with _interrupted_by_sigterm():
        report = verification.verify(api, runtime.say)
    diagnosis = None
    if report.failures:
        runtime.say("looking for the cause")
        with retries.command(is_brief=True), read_only.scope(is_thorough=True):
            found = unknown.attempt(lambda: _diagnose(selection, {each.node for each in report.failures}))
        if isinstance(found, unknown.Unknown):
            runtime.say(f"note: the machines cannot be examined: {found.why}")
        else:
            diagnosis = found
    shown = Presentation(report, diagnosis, time.monotonic() - started, runtime.advice.adapt)
    command_output.print_output(runtime, "Verification", shown.data(), shown.text)
    return 0 if report.has_passed else 1


def _diagnose(selection: Selection, nodes: Collection[str]) -> Diagnosis:
    """Run doctor on these Nodes over SSH, or else on this machine."""
    from kubeboot.actions.doctor import examination
    from kubeboot.actions.doctor.context import MachineAccess

    if not (machines := selection.machines()):
        access = MachineAccess(selection.host, api=selection.plugin_api())
        return examination.examine(selection.spec, selection.kubeconfig, access)
    from kubeboot.fleet import examine
    from kubeboot.fleet.discovery.members import node_name

    inventory, prompter = machines
    chosen = [each for each in inventory.machines if node_name(each) in nodes] or inventory.machines
    return examine.diagnose(
        inventory, prompter, selection.spec, [each.name for each in chosen[:_MAX_EXAMINED]]
    )


@contextlib.contextmanager
def _interrupted_by_sigterm() -> Iterator[None]:
    """Let a run that `timeout` or a CI system stops remove its namespace, as it does after Ctrl-C."""
    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGTERM, previous)
        yield
