"""kubeboot addon."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from kubeboot.base import errors, printable
from kubeboot.base.quoting import arg
from kubeboot.cli import options, prompt
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Group
from kubeboot.cli.decisions import fails_last
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.config.spec import ClusterSpec
    from kubeboot.kube.clients.api import ApiView
    from kubeboot.operations.addons.addon import AddonOptions, AddonState

T = TypeVar("T")

_templates_option = options.spec_option(
    "--templates",
    field="addonTemplates.directory",
    local_path=True,
    metavar="DIR",
    help="a directory that contains your custom addons",
)


@click.group(
    cls=Group,
    help="manage addons such as metrics, storage and logging",
    examples=(
        "kubeboot addon list --config cluster.yaml",
        "kubeboot addon show metrics-server --config cluster.yaml",
        "kubeboot addon enable metrics-server --config cluster.yaml",
        "kubeboot addon disable metrics-server --config cluster.yaml",
    ),
)
def addon() -> None:
    """Do nothing; the subcommands do the work."""


@addon.command(
    name="list",
    help="list all addons and show which ones are enabled",
    examples=("kubeboot addon list --config cluster.yaml", "kubeboot addon list --templates ./addons"),
)
@_templates_option
@cluster_options
@click.pass_context
def list_(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print a table on stdout."""
    from kubeboot.cli.output import results
    from kubeboot.operations.addons import addon as action

    runtime = command_output.open_log(ctx, dry_run=True)
    states = _read_catalogue(ctx, action.list_addons)
    rows = [(each.addon.name, _state(each), each.addon.description.title) for each in states]
    data = {"addons": [_data(each) for each in states]}
    command_output.print_output(
        runtime, "Addons", data, lambda: results.format_table(("NAME", "STATE", "DESCRIPTION"), rows)
    )
    return 0


@addon.command(
    help="show an addon's options, images and state",
    examples=(
        "kubeboot addon show metrics-server --config cluster.yaml",
        "kubeboot addon show metrics-server --config cluster.yaml --print-objects > metrics-server.yaml",
        "kubeboot addon show cilium --config cluster.yaml --print-values > values.yaml",
    ),
)
@click.argument("name", metavar="NAME")
@click.option(
    "--print-objects",
    is_flag=True,
    help="print the addon's objects as they are in the cluster, for Git; without Secrets",
)
@click.option(
    "--print-values",
    is_flag=True,
    help="print the effective values of Cilium's chart for Helm, including secret ones",
)
@_templates_option
@cluster_options
@click.pass_context
def show(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print one addon on stdout. The exit code is 1 if it is enabled but fails its health check."""
    from kubeboot.operations.addons import addon as action

    runtime = command_output.open_log(ctx, dry_run=True)
    if params["print_objects"] and params["print_values"]:
        hint = "run the command once with each flag"
        raise errors.UsageProblem("--print-objects and --print-values cannot be combined", hint=hint)
    if params["print_objects"]:
        return _print_objects(ctx, name)
    if params["print_values"]:
        return _print_values(ctx, name)
    state = _read_catalogue(ctx, lambda spec, api: action.show(spec, name, api))
    data = {**_data(state), "problem": state.problem, "addresses": list(state.addresses)}
    command_output.print_output(runtime, "Addon", data, lambda: _describe(state))
    return 1 if state.problem else 0


def _print_objects(ctx: click.Context, name: str) -> int:
    from kubeboot.config import kubernetes_yaml
    from kubeboot.operations.addons import for_git

    runtime = current_runtime(ctx)
    export = _read_cluster(ctx, "objects", lambda api: for_git.read(name, api))
    for key, reason in export.left_out.items():
        runtime.say(f"{key} is left out, because {reason}")
    if runtime.settings.json:
        left_out = [{"object": str(key), "reason": reason} for key, reason in export.left_out.items()]
        data = {"name": export.name, "objects": list(export.objects), "leftOut": left_out}
        command_output.print_output(runtime, "AddonObjects", data, str)
    else:  # The YAML has control characters only as escapes.
        runtime.console.print_verbatim("---\n".join(map(kubernetes_yaml.dump, export.objects)))
    return 0


def _print_values(ctx: click.Context, name: str) -> int:
    from kubeboot.base import yaml_text
    from kubeboot.operations.addons import helm_values

    rendering = _read_cluster(ctx, "values", lambda api: helm_values.read(name, api))
    data = {"name": name, "version": rendering.version, "values": rendering.values}
    head = f"# For version {rendering.version} of the chart."
    text = printable.lines(head, *yaml_text.dump(rendering.values).splitlines())
    current_runtime(ctx).console.prepare_for_secret()
    command_output.print_output(current_runtime(ctx), "AddonValues", data, lambda: text)
    return 0


def _read_cluster(ctx: click.Context, what: str, read: Callable[[ApiView], T]) -> T:
    def from_cluster(spec: ClusterSpec, api: ApiView | None) -> T:
        if api is None:
            raise errors.UsageProblem(
                f"--print-{what} reads the {what} from a cluster, but none was found",
                hint="name the cluster with --config FILE, or run the command with sudo on a control plane",
                reason="KB_ADDON",
            )
        return read(api)

    return _read_catalogue(ctx, from_cluster, needs_state=True)


def _read_catalogue(
    ctx: click.Context, read: Callable[[ClusterSpec, ApiView | None], T], *, needs_state: bool = False
) -> T:
    """Read addons with their state. The catalogue needs no cluster, unless the user has named one."""
    from kubeboot.cli.cluster_selection import NoCluster, Selection
    from kubeboot.operations.addons import addon as action

    selection = Selection(ctx)
    spec = selection.spec
    try:
        if remote := selection.remote():
            return read(spec, remote.api)
    except NoCluster:
        return read(spec, None)
    except (errors.Unreachable, errors.ConfigInvalid) as error:
        if selection.is_explicit or needs_state:
            raise
        without_state = read(spec, None)
        current_runtime(ctx).say(f"warning: it is unknown which addons are enabled: {error.message}")
        return without_state
    return read(spec, action.connect_if_possible(selection.kubeconfig))


def _state(state: AddonState) -> str:
    if state.record is None:
        return ""
    return "enabled" if state.record.is_managed else "handed over"


def _data(state: AddonState) -> dict[str, Any]:
    description = state.addon.description
    return {
        "name": state.addon.name,
        "title": description.title,
        "enabled": state.record is not None,
        "managed": state.record is None or state.record.is_managed,
        "fieldManager": state.record.manager if state.record else "",
        "options": state.addon.shown_options(state.record.options if state.record else {}),
        "images": list(state.addon.images.values()),
        "needs": list(description.needs),
    }


def _describe(state: AddonState) -> str:
    from kubeboot.cli.output import results

    addon, record = state.addon, state.record
    status = "not enabled"
    if record is not None and not record.is_managed:
        successor = f" to {record.manager}" if record.manager else ""
        status = f"handed over{successor}, so kubeboot neither changes nor checks it"
    elif record is not None:
        status = f"enabled, but not working: {state.problem}" if state.problem else "enabled and working"
    lines = [f"{addon.name}: {addon.description.title}", "", f"state:    {status}"]
    lines += [f"check:    {addon.description.check}"]
    lines += [f"needs:    {name}" for name in addon.description.needs]
    lines += [f"address:  {address}" for address in state.addresses]
    lines += [f"image:    {image}" for image in addon.images.values()]
    values = addon.shown_options(record.options if record else {})
    rows = [
        (name, option.type, "" if values[name] is None else str(values[name]), option.title)
        for name, option in addon.description.options.items()
    ]
    return printable.lines(
        *lines, *(["", results.format_table(("OPTION", "TYPE", "VALUE", ""), rows)] if rows else [])
    )


_change_options = options.combine(cluster_options, options.dry_run_option, options.timeout_scale_option)
"""The options of the commands that change the cluster."""


@addon.command(
    help="install an addon in the cluster, or change its options",
    examples=(
        "kubeboot addon enable metrics-server --config cluster.yaml",
        "kubeboot addon enable metrics-server --config cluster.yaml --set replicas=2",
        "kubeboot addon enable local-path --config cluster.yaml --dry-run -v",
        "kubeboot addon enable mine --config cluster.yaml --templates ./addons",
    ),
)
@click.argument("name", metavar="NAME")
@click.option("--set", multiple=True, metavar="OPTION=VALUE", help="set an addon option; repeatable")
@click.option("--no-wait", is_flag=True, help="apply the objects without waiting for the health check")
@click.option("-y", "--yes", is_flag=True, help="do not ask before deleting custom objects or volumes")
@_templates_option
@options.make_bundle_option("load the addon's images from this bundle")
@_change_options
@click.pass_context
@fails_last
def enable(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Enable the addon, and wait until it works."""
    from kubeboot.kube.objects.names import shortened
    from kubeboot.operations.addons import addon as action

    change = _read_options(
        ctx, name, params, values=dict(map(_parse_value, params["set"])), wait=not params["no_wait"]
    )
    with command_output.open_output(ctx, dry_run=change.dry_run) as emit:
        result = action.enable(change, emit)
    if not change.dry_run:
        data = {"name": result.name, "enabled": True, "changed": result.changed, "ok": result.ok}
        data |= {"addresses": list(result.addresses), "managed": result.is_managed}
        place = f" at {shortened(result.addresses)}" if result.addresses else ""
        text = f"{result.name} is enabled and working{place}"
        if not result.is_managed:
            text = f"{result.name} is handed over; `--set managed=true` takes it back"
        elif not change.wait:
            text = (
                f"{result.name} is enabled{place}; `kubeboot addon show {arg(result.name)}` checks its health"
            )
        command_output.print_result(current_runtime(ctx), "AddonChange", data, text)
    return 0


def _read_options(
    ctx: click.Context,
    name: str,
    params: dict[str, Any],
    **own: Any,  # noqa: ANN401 - fields of AddonOptions
) -> AddonOptions:
    """Combine the options that `enable` and `disable` share with the command-specific ones in `own`."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.operations.addons import addon as action

    selection = Selection(ctx)
    spec, remote = selection.spec, selection.remote()
    return action.AddonOptions(
        name=name,
        spec=spec,
        kubeconfig=selection.kubeconfig,
        api=remote.api if remote else None,
        read_listeners=selection.read_listeners if remote else None,
        dry_run=params["dry_run"],
        confirm_deletion=prompt.deletion_prompt(current_runtime(ctx), yes=params["yes"]),
        **own,
    )


def _parse_value(text: str) -> tuple[str, Any]:
    from kubeboot.base import yaml_text
    from kubeboot.config import url_credentials

    name, equals, value = text.partition("=")
    try:
        if not (name and equals):
            raise ValueError("expected the form OPTION=VALUE")
        parsed = yaml_text.load_untrusted(value)
    except ValueError as error:
        is_secret = url_credentials.are_in(value) or url_credentials.are_in(text)
        raise errors.UsageProblem(
            "a --set with a URL is not a valid OPTION=VALUE; write a space in a password as %20"
            if is_secret
            else f"--set {name or text}: {error}",
            hint="for example, use --set replicas=2 or --set 'names=[one, two]'",
        ) from None
    # YAML would silently drop parts of an unquoted string, such as the comment in `a #b`.
    is_text = isinstance(parsed, str) or (parsed is None and value.strip().lower() not in ("", "~", "null"))
    return name, value if is_text and not value.startswith(("'", '"', "!!str ")) else parsed


_SET_FLAGS = {
    "--set": "set a chart value, as with Helm; repeatable",
    "--set-string": "like --set, but the value is always a string",
    "--set-json": "like --set, but the value is JSON",
    "--set-file": "like --set, but the value is read from a file",
    "--set-literal": "like --set, but the value is used literally",
}
_set_options = options.combine(
    *(click.option(flag, multiple=True, metavar="PATH=VALUE", help=text) for flag, text in _SET_FLAGS.items())
)


@addon.command(
    name="import",
    help="convert a Helm chart into an addon",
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
    help="a values file for the chart (- for stdin); repeatable",
)
@_set_options
@click.option(
    "--api-versions",
    multiple=True,
    metavar="GROUP/VERSION",
    help="an API that the cluster serves; repeatable",
)
@click.option(
    "--kubernetes-version",
    metavar="VERSION",
    help="the cluster's Kubernetes version; default: that of new clusters",
)
@click.option(
    "--option",
    multiple=True,
    metavar="[NAME=]VALUE",
    help="expose this chart value, such as ui.message, as an addon option; repeatable",
)
@click.option("--name", metavar="NAME", help="the addon's name; default: the chart's name")
@click.option(
    "--namespace",
    "-n",
    metavar="NAME",
    help="the namespace of the addon's objects; default: the addon's name",
)
@click.option(
    "--templates", metavar="DIR", default="addons", help="the directory that contains your custom addons"
)
@click.option("--replace", is_flag=True, help="overwrite an existing addon of the same name")
@options.dry_run_option
@click.pass_context
def import_(
    ctx: click.Context,
    /,
    templates: str,
    option: tuple[str, ...],
    **params: Any,  # noqa: ANN401 - click's parameters
) -> int:
    """Write the addon's directory, and report which parts of the chart were left out."""
    from kubeboot.base import user_files
    from kubeboot.cluster.charts import import_chart as action
    from kubeboot.config.addons import DESCRIPTION, OBJECTS

    runtime = command_output.open_log(ctx, dry_run=True)
    assignments = tuple(
        (flag, text) for flag in _SET_FLAGS for text in params.pop(flag[2:].replace("-", "_"))
    )
    wanted = action.ImportOptions(directory=templates, options=option, assignments=assignments, **params)
    done = action.import_chart(wanted, runtime.say)
    for hook in done.hooks:
        runtime.say(f"{hook} is a hook that only Helm can run, so it is not included in the addon")
    for job in done.jobs:
        runtime.say(f"{job} runs when the addon is enabled, and again whenever its definition changes")
    for secret in done.secrets:
        runtime.say(f"the addon contains {secret} with its data: do not commit objects.yaml.j2 unencrypted")
    for image in done.possible_images:
        runtime.say(
            f"{image} may also be an image: to include it in bundles, add it with a version to addon.yaml"
        )
    for note in done.notes:
        runtime.say(note)
    if wanted.dry_run:
        files = (done.directory / file for file in (DESCRIPTION, OBJECTS))
        return command_output.print_preview(runtime, map(user_files.describe_write, files))
    name = done.addon.name
    data = {"name": name, "directory": str(done.directory), "images": list(done.addon.images.values())}
    data |= {"hooks": list(done.hooks), "jobs": list(done.jobs), "secrets": list(done.secrets)}
    data |= {"foreignKinds": list(done.foreign_kinds), "possibleImages": list(done.possible_images)}
    data |= {"notes": list(done.notes)}
    command = f"sudo kubeboot addon enable {arg(name)} --templates {arg(templates, own=True)}"
    text = f"created the addon in {done.directory}; to install it, run: {command}"
    command_output.print_result(runtime, "AddonImport", data, text)
    return 0


@addon.command(
    help="remove an addon and all of its objects from the cluster",
    examples=(
        "kubeboot addon disable metrics-server --config cluster.yaml",
        "kubeboot addon disable local-path --config cluster.yaml   # keeps the volumes",
        "kubeboot addon disable local-path --config cluster.yaml --delete-volumes",
    ),
)
@click.argument("name", metavar="NAME")
@click.option("--delete-volumes", is_flag=True, help="also delete the addon's volumes and their data")
@click.option("-y", "--yes", is_flag=True, help="do not ask before deleting custom objects or volumes")
@_change_options
@click.pass_context
def disable(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Disable the addon, and report how many volumes are kept."""
    from kubeboot.operations.addons import addon as action

    change = _read_options(ctx, name, params, delete_volumes=params["delete_volumes"])
    if change.delete_volumes and not change.dry_run:
        question = f"remove {name} from {action.describe_cluster(change)}, and delete its volumes"
        prompt.confirm_at_terminal(current_runtime(ctx), question, yes=params["yes"])
    with command_output.open_output(ctx, dry_run=change.dry_run) as emit:
        result = action.disable(change, emit)
    if not change.dry_run:
        data = {"name": result.name, "enabled": False, "changed": result.changed, "ok": result.ok}
        stays = f"; {result.volumes} volumes are kept with their data" if result.volumes else ""
        data |= {"volumes": result.volumes}
        command_output.print_result(
            current_runtime(ctx), "AddonChange", data, f"{result.name} is disabled{stays}"
        )
    return 0
