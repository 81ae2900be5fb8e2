"""kubeboot doctor."""

from __future__ import annotations

from typing import Any

import click

from kubeboot.base import errors
from kubeboot.cli import fleet_options, options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    help="diagnose problems with a cluster and its machines",
    examples=(
        "kubeboot doctor --config cluster.yaml   # all machines, over SSH",
        "kubeboot doctor --config cluster.yaml --limit node-2",
        "kubeboot doctor --config cluster.yaml -o json | jq '.findings[].name'",
        "sudo kubeboot doctor                    # on a machine of the cluster",
    ),
)
@cluster_options
@fleet_options.limit_option
@options.node_name_option
@options.make_bundle_option("compare the machine with what this bundle installs")
@click.pass_context
def doctor(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print all findings. The exit code is 1 if any of them is an error."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.cli.output import results

    selection = Selection(ctx)
    spec = selection.spec
    runtime = command_output.open_log(ctx, dry_run=True)
    if machines := selection.machines():
        from kubeboot.operations.doctor import over_ssh as fleet_doctor

        if params["node_name"]:
            raise errors.UsageProblem(
                "--node-name applies only to the local machine", hint="select machines with --limit"
            )
        diagnosis = fleet_doctor.diagnose(*machines, spec, params["limit"])
        runtime.say(f"examined over SSH: {', '.join(diagnosis.machines) or 'no machine'}")
    else:
        from kubeboot.operations.doctor import examination
        from kubeboot.operations.doctor.context import MachineAccess

        selection.require_member()
        diagnosis = examination.examine(
            spec, selection.kubeconfig, MachineAccess(selection.host, api=selection.plugin_api())
        )
    causes = diagnosis.causes
    data = {
        "healthy": diagnosis.healthy,
        "checks": diagnosis.checks,
        "context": selection.context,
        "machines": diagnosis.machines,
        "findings": [
            {
                **results.finding_data(each),
                "consequences": list(map(results.finding_data, each.consequences)),
                "cause": None if each is cause else {"name": cause.name, "host": cause.host},
            }
            for cause in causes
            for each in (cause, *cause.consequences)
        ],
    }
    command_output.print_output(
        runtime, "Diagnosis", data, lambda: results.format_findings(causes, diagnosis.checks)
    )
    if diagnosis.reaches_api and not runtime.settings.json:
        runtime.say("doctor starts no pods; to test the cluster from inside them, run `kubeboot verify`")
    return 0 if diagnosis.healthy else 1
