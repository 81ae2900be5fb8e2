"""The options of fleet commands, and their result."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING

import click

from kubeboot.base import printable
from kubeboot.cli import options as cli_options
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import Runtime

if TYPE_CHECKING:
    from kubeboot.fleet.options import FleetResult


inventory_option = click.option(
    "-i",
    "--inventory",
    metavar="PATH",
    help="an Ansible inventory (file, directory or script); default: `hosts` in --config",
)
_LIMIT = "restrict the run to these machines, groups or roles; `!NAME` excludes one"
limit_option = cli_options.list_option("--limit", help=_LIMIT, metavar="NAME")


from_option = click.option(
    "--from",
    metavar="[USER@]HOST[:PORT]",
    help="use the inventory and configuration stored in the cluster, read from this control plane over SSH",
)
login_options = cli_options.combine(
    click.option("--accept-new-host-keys", is_flag=True,
                 help="show the fingerprints of unknown host keys, and trust them from now on"),
    click.option("-K", "--ask-sudo-password", is_flag=True,
                 help="ask for sudo's password, or read it from a line of stdin; if the control planes "
                      "have their own, give the workers' first"),
    click.option("--ask-key-passphrase", is_flag=True,
                 help="ask for the private key's passphrase, or read it from a line of stdin"),
)  # fmt: skip
fleet_options = cli_options.combine(
    inventory_option,
    from_option,
    cli_options.config_option,
    cli_options.list_option("--limit", help=f"{_LIMIT}; control planes are always contacted", metavar="NAME"),
    cli_options.bundle_option,
    cli_options.skip_phases_option,
    login_options,
)
"""The options of `up`, `plan` and `down` that select the machines and the configuration."""


def print_result(runtime: Runtime, kind: str, result: FleetResult, **fields: object) -> int:
    """Print which machines did not finish, and return the exit code. `fields` are added to the JSON."""
    from kubeboot.cli.output import json_lines, long_lists, results, text

    explained = _explain(runtime, result)
    hosts = [
        json_lines.host_data(host)
        | {"message": runtime.redactor.redact(host.message)}
        | {"hint": host.hint and runtime.redactor.redact(runtime.advice.adapt(host.hint))}
        for host in result.hosts
    ]
    data = {"seconds": round(result.seconds, 3), "hosts": hosts, **fields, **explained}
    if runtime.settings.output == "markdown":
        from kubeboot.cli.output import markdown

        runtime.console.print_data(markdown.of_result(kind, data))
    if runtime.settings.json:
        data |= results.endpoint_data(result.endpoint_problem)
        if result.next_commands:
            data["next"] = [dataclasses.asdict(each) for each in result.next_commands]
        command_output.print_output(
            runtime, kind, {**data, "kept": result.kept} if result.kept else data, str
        )
        return 1 if result.failed else 0
    is_large = runtime.summarizes and len(result.hosts) > long_lists.MANY
    left = ((name, printable.lines(*(f"  {each}" for each in kept))) for name, kept in result.kept.items())
    for names, lines in long_lists.by_text(sorted(left), merges=is_large):
        runtime.say(printable.lines(f"left on {names} for other software:", *filter(None, [lines])))
    if result.failed:
        unfinished = sorted(result.failed, key=lambda host: is_large and host.state == "skipped")
        names = ", ".join(text.host_label(host.host) for host in unfinished)
        runtime.say(f"not finished: {names}; fix the cause, then run the same command again")
    elif result.endpoint_problem:
        runtime.say(f"the machines are set up, but {results.DEAD_ENDPOINT}")
    elif result.next_commands:
        runtime.say("next, run these commands in order, on one machine at a time:")
        for each in result.next_commands:
            where = "on a workstation, for" if each.workstation else "on"
            runtime.say(f"  {where} {', '.join(each.machines)}: {each.command}")
    return 1 if result.failed else 0


def _explain(runtime: Runtime, result: FleetResult) -> dict[str, object]:
    """Print the causes of the machines' failures, or else a guess, and return them as JSON fields."""
    symptoms = [symptom for host in result.failed for symptom in host.symptoms]
    if not symptoms:
        return {}
    from kubeboot.cli import causes
    from kubeboot.cli.output import results

    found = causes.explain(runtime, symptoms)
    guess, text = runtime.advice.adapt(found.guess), runtime.advice.adapt_fixes("\n".join(found.lines))
    for line in text.split("\n") if text else filter(None, [guess]):
        runtime.console.say(runtime.summarize(runtime.redactor.redact(line)))  # also with -q
    adapted = (dataclasses.replace(each, hint=runtime.advice.adapt(each.hint)) for each in found.causes)
    return {"causes": list(map(results.finding_data, adapted)), **({"hint": guess} if guess else {})}
