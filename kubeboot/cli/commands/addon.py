"""kubeboot addon."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from kubeboot import errors
from kubeboot.cli import config_flags, options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.actions.addons.addon import AddonOptions, AddonState

F = TypeVar("F", bound=Callable[..., Any])

_templates_option = options.spec_option(
    "--templates",
    field="addonTemplates.directory",
    local_path=True,
    metavar="DIR",
    help="a directory with addons of your own",
)


@click.group(
    cls=Group,
    help="give the cluster metrics, storage and more",
    examples=(
        "kubeboot addon list",
        "kubeboot addon show metrics-server",
        "sudo kubeboot addon enable metrics-server",
        "sudo kubeboot addon disable metrics-server",
    ),
)
def addon() -> None:
    """The group; its commands do the work."""


@addon.command(
    name="list",
    help="show all addons, and which of them are enabled",
    outputs=("text", "json"),
    examples=("kubeboot addon list", "kubeboot addon list --templates ./addons"),
)
@options.config_option
@_templates_option
@options.kubeconfig_option
@click.pass_context
def list_(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print a table on stdout."""
    from kubeboot.actions.addons import addon as action
    from kubeboot.cli.output import results

    spec = config_flags.load_config(ctx, params["config"]).spec
    runtime = command_output.open_log(ctx, dry_run=True)
    states = action.list_addons(spec, params["kubeconfig"])
    rows = [
        (each.addon.name, "enabled" if each.record else "", each.addon.description.title) for each in states
    ]
    data = {"addons": [_data(each) for each in states]}
    command_output.print_output(
        runtime, "Addons", data, lambda: results.format_table(("NAME", "STATE", "GIVES"), rows)
    )
    return 0


@addon.command(
    help="show an addon's options, images and state",
    outputs=("text", "json"),
    examples=("kubeboot addon show metrics-server",),
)
@click.argument("name", metavar="NAME")
@options.config_option
@_templates_option
@options.kubeconfig_option
@click.pass_context
def show(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print one addon on stdout; exit code 1 when it is enabled and does not work."""
    from kubeboot.actions.addons import addon as action

    spec = config_flags.load_config(ctx, params["config"]).spec
    runtime = command_output.open_log(ctx, dry_run=True)
    state = action.show(spec, name, params["kubeconfig"])
    data = {**_data(state), "problem": state.problem, "addresses": list(state.addresses)}
    command_output.print_output(runtime, "Addon", data, lambda: _describe(state))
    return 1 if state.problem else 0


def _data(state: AddonState) -> dict[str, Any]:
    description = state.addon.description
    return {
        "name": state.addon.name,
        "title": description.title,
        "enabled": state.record is not None,
        "options": state.addon.shown_options(state.record.options if state.record else {}),
        "images": list(state.addon.images.values()),
        "needs": list(description.needs),
    }


def _describe(state: AddonState) -> str:
    from kubeboot.cli.output import results

    addon, record = state.addon, state.record
    status = "not enabled"
    if record is not None:
        status = f"enabled, and does not work: {state.problem}" if state.problem else "enabled, and works"
    lines = [f"{addon.name}: {addon.description.title}", "", f"state:    {status}"]
    lines += [f"question: {addon.description.question.ask}"]
    lines += [f"needs:    {name}" for name in addon.description.needs]
    lines += [f"address:  {address}" for address in state.addresses]
    lines += [f"image:    {image}" for image in addon.images.values()]
    values = addon.shown_options(record.options if record else {})
    rows = [
        (name, option.type, "" if values[name] is None else str(values[name]), option.title)
        for name, option in addon.description.options.items()
    ]
    return "\n".join(
        [*lines, *(["", results.format_table(("OPTION", "TYPE", "VALUE", ""), rows)] if rows else [])]
    )


def _change_options(command: F) -> F:
    """The options of the commands that change the cluster."""
    for option in (
        options.timeout_scale_option,
        options.dry_run_option,
        options.kubeconfig_option,
        options.config_option,
    ):
        command = option(command)
    return command


@addon.command(
    help="give the cluster an addon, or change its options",
    outputs=("text", "json"),
    examples=(
        "sudo kubeboot addon enable metrics-server",
        "sudo kubeboot addon enable metrics-server --set replicas=2",
        "sudo kubeboot addon enable local-path --dry-run -v",
        "sudo kubeboot addon enable mine --templates ./addons",
    ),
)
@click.argument("name", metavar="NAME")
@click.option("--set", multiple=True, metavar="OPTION=VALUE", help="an option of it; repeatable")
@_templates_option
@options.make_bundle_option("take its images from this bundle")
@_change_options
@click.pass_context
def enable(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Enable the addon, and wait until it works."""
    from kubeboot.actions.addons import addon as action
    from kubeboot.kube.objects.names import shortened

    change = _read_options(ctx, name, params, values=dict(map(_parse_value, params["set"])))
    with command_output.open_output(ctx, dry_run=change.dry_run) as emit:
        result = action.enable(change, emit)
    if not change.dry_run:
        data = {"name": result.name, "enabled": True, "changed": result.changed, "ok": result.ok}
        data |= {"addresses": list(result.addresses)}
        place = f" at {shortened(result.addresses)}" if result.addresses else ""
        text = f"{result.name} is enabled, and works{place}"
        command_output.print_result(current_runtime(ctx), "AddonChange", data, text)
    return 0


def _read_options(
    ctx: click.Context,
    name: str,
    params: dict[str, Any],
    **own: Any,  # noqa: ANN401 - fields of AddonOptions
) -> AddonOptions:
    """The options that both commands have, and a command's `own`."""
    from kubeboot.actions.addons import addon as action

    return action.AddonOptions(
        name=name,
        spec=config_flags.load_config(ctx, params["config"]).spec,
        kubeconfig=params["kubeconfig"],
        dry_run=params["dry_run"],
        timeout_scale=params["timeout_scale"],
        **own,
    )


def _parse_value(text: str) -> tuple[str, Any]:
    from kubeboot import render

    name, equals, value = text.partition("=")
    try:
        if not (name and equals):
            raise ValueError("it has no name and value")
        return name, render.load_untrusted(value)
    except ValueError as error:
        raise errors.UsageProblem(
            f"--set {name or text}: {error}",
            hint="write it like --set replicas=2, or --set 'names=[one, two]'",
        ) from None


_SET_FLAGS = {
    "--set": "a value of the chart, as with Helm; repeatable",
    "--set-string": "like --set, but always a string",
    "--set-json": "like --set, but in JSON",
    "--set-file": "like --set, but the content of this file",
    "--set-literal": "like --set, but exactly this string",
}


def _set_options(command: F) -> F:
    for flag, text in reversed(_SET_FLAGS.items()):
        command = click.option(flag, multiple=True, metavar="PATH=VALUE", help=text)(command)
    return command


@addon.command(
    name="import",
    help="make an addon of a Helm chart",
    outputs=("text", "json"),
    examples=(
        "kubeboot addon import podinfo-6.9.2.tgz",
        "kubeboot addon import podinfo-6.9.2.tgz --values values.yaml --namespace web",
        "kubeboot addon import podinfo-6.9.2.tgz --option replicaCount --option greeting=ui.message",
    ),
)
@click.argument("chart", metavar="CHART.tgz")
@click.option(
    "--values",
    "-f",
    multiple=True,
    metavar="FILE",
    help="the chart's values; repeatable; `-` is standard input",
)
@_set_options
@click.option(
    "--api-versions",
    multiple=True,
    metavar="GROUP/VERSION",
    help="an API that the cluster serves; repeatable",
)
@click.option("--kubernetes-version", metavar="VERSION", help="the cluster's version; default: the newest")
@click.option(
    "--option",
    multiple=True,
    metavar="[NAME=]VALUE",
    help="this value of the chart, such as ui.message, becomes an option of the addon; repeatable",
)
@click.option("--name", metavar="NAME", help="the addon's name; default: the chart's")
@click.option("--namespace", "-n", metavar="NAME", help="where its objects are; default: the addon's name")
@click.option("--templates", metavar="DIR", default="addons", help="the directory of your addons")
@click.option("--replace", is_flag=True, help="write over the addon of this name")
@click.pass_context
def import_(
    ctx: click.Context,
    /,
    templates: str,
    option: tuple[str, ...],
    **params: Any,  # noqa: ANN401 - click's parameters
) -> int:
    """Write the addon's directory, and say what of the chart it does not have."""
    from kubeboot.actions.charts import import_chart as action

    runtime = command_output.open_log(ctx, dry_run=True)
    assignments = tuple(
        (flag, text) for flag in _SET_FLAGS for text in params.pop(flag[2:].replace("-", "_"))
    )
    wanted = action.ImportOptions(directory=templates, options=option, assignments=assignments, **params)
    done = action.import_chart(wanted, runtime.say)
    for hook in done.hooks:
        runtime.say(f"{hook} is a hook, which only Helm runs: the addon does not have it")
    for job in done.jobs:
        runtime.say(f"{job} runs when the addon is enabled, and again when it has changed")
    for secret in done.secrets:
        runtime.say(f"{secret} is in the addon with its content: do not commit objects.yaml.j2 unencrypted")
    for image in done.possible_images:
        runtime.say(f"{image} may be an image too: for bundles, add it with a version to addon.yaml")
    for note in done.notes:
        runtime.say(note)
    name = done.addon.name
    data = {"name": name, "directory": str(done.directory), "images": list(done.addon.images.values())}
    data |= {"hooks": list(done.hooks), "jobs": list(done.jobs), "secrets": list(done.secrets)}
    data |= {"foreignKinds": list(done.foreign_kinds), "possibleImages": list(done.possible_images)}
    data |= {"notes": list(done.notes)}
    text = f"{done.directory} is an addon: sudo kubeboot addon enable {name} --templates {templates}"
    command_output.print_result(runtime, "AddonImport", data, text)
    return 0


@addon.command(
    help="take an addon out of the cluster, with everything that it has there",
    outputs=("text", "json"),
    examples=(
        "sudo kubeboot addon disable metrics-server",
        "sudo kubeboot addon disable local-path                    # its volumes stay",
        "sudo kubeboot addon disable local-path --delete-volumes",
    ),
)
@click.argument("name", metavar="NAME")
@click.option("--delete-volumes", is_flag=True, help="also delete its volumes with their data")
@_change_options
@click.pass_context
def disable(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Disable the addon, and say which volumes stay."""
    from kubeboot.actions.addons import addon as action

    change = _read_options(ctx, name, params, delete_volumes=params["delete_volumes"])
    with command_output.open_output(ctx, dry_run=change.dry_run) as emit:
        result = action.disable(change, emit)
    if not change.dry_run:
        data = {"name": result.name, "enabled": False, "changed": result.changed, "ok": result.ok}
        stays = f"; {result.volumes} volumes stay with their data" if result.volumes else ""
        data |= {"volumes": result.volumes}
        command_output.print_result(
            current_runtime(ctx), "AddonChange", data, f"{result.name} is disabled{stays}"
        )
    return 0
