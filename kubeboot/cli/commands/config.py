"""kubeboot config."""

from __future__ import annotations

import dataclasses
import json
from typing import Any

import click
from click.core import ParameterSource

from kubeboot.base import timeouts
from kubeboot.cli import config_flags, fleet_options, options
from kubeboot.cli.command import Group
from kubeboot.cli.runtime import Runtime, current_runtime
from kubeboot.config import layers


@click.group(
    cls=Group,
    help="print, validate and describe the configuration",
    examples=("kubeboot config validate cluster.yaml", "kubeboot config print --defaults > defaults.yaml"),
)
def config() -> None:
    """Do nothing; the subcommands do the work."""


@config.command(
    "print",
    help="print the effective configuration, with all defaults",
    outputs=("yaml", "json"),
    examples=(
        "kubeboot config print --config cluster.yaml        # fill in the defaults for omitted fields",
        "kubeboot config print --defaults > defaults.yaml",
        "kubeboot config print --effective                  # also include the files that it refers to",
        "kubeboot config print --running cluster.yaml       # the complete file of that cluster",
        "kubeboot config print --from ops@10.0.0.11         # the same, through one control plane",
    ),
)
@click.option("--defaults", is_flag=True, help="print only the defaults")
@click.option(
    "--effective", is_flag=True, help="include the contents of the files that the configuration refers to"
)
@click.option("--running", is_flag=True, help="print the complete file of a running cluster, without secrets")
@click.argument("files", metavar="[FILE]...", nargs=-1)
@options.config_option
@fleet_options.inventory_option
@fleet_options.from_option
@fleet_options.login_options
@click.pass_context
def print_(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the configuration as a file that kubeboot reads."""
    from kubeboot.base import errors
    from kubeboot.config import new_cluster, placeholders
    from kubeboot.config import schema as config_schema
    from kubeboot.config.spec import ClusterSpec

    files = ctx.params["config"] = (*params["config"], *params["files"])
    sources = map(ctx.get_parameter_source, ("inventory", "from"))
    is_running = params["running"] or ParameterSource.COMMANDLINE in sources
    if params["defaults"] and (files or is_running):
        other = "a running cluster" if is_running else "a configuration file"
        raise errors.UsageProblem(
            f"--defaults cannot be combined with {other}",
            hint=f"omit either --defaults or the {'cluster' if is_running else 'file'}",
        )
    if is_running:
        document = _read_running(ctx)
    else:
        purpose = layers.INSPECT if params["effective"] else layers.PRINT
        spec = ClusterSpec() if params["defaults"] else config_flags.load_config(ctx, files, purpose).spec
        document = placeholders.insert(config_schema.to_full_document(new_cluster.with_defaults(spec)), spec)
    _print_document(current_runtime(ctx), document)
    return 0


def _read_running(ctx: click.Context) -> dict[str, Any]:
    from kubeboot.cli import fleet_selection
    from kubeboot.config import loader
    from kubeboot.operations.config import printed_file

    runtime, fleet = current_runtime(ctx), fleet_selection.select(ctx)
    stored = printed_file.fetch(fleet.options.inventory, fleet.prompter)
    for text in () if fleet.options.inventory.is_from_cluster else stored.left_out.values():
        runtime.warn(text)
    files = loader.read_each(fleet.files.sources, config_flags.reader(ctx))
    written = layers.merge(*(layers.Layer(fields) for _, fields in files)).data
    return printed_file.document(stored, written, runtime.warn)


@config.command(
    help="convert a kubeadm configuration to a kubeboot Cluster document",
    outputs=("yaml", "json"),
    examples=(
        "kubeboot config migrate kubeadm.yaml > cluster.yaml",
        "kubectl get configmap kubeadm-config -n kube-system -o jsonpath='{.data.ClusterConfiguration}' |",
        "  kubeboot config migrate -",
    ),
)
@click.argument("files", metavar="FILE...", nargs=-1)
@options.config_option
@click.pass_context
def migrate(ctx: click.Context, files: tuple[str, ...], config: tuple[str, ...]) -> int:
    """Print the document. For settings that it cannot express, print the equivalent flags on stderr."""
    from kubeboot.config import placeholders, removals
    from kubeboot.config import schema as config_schema
    from kubeboot.config.kubeadm import combine

    runtime = current_runtime(ctx)
    files = (*config, *files)
    if not files:
        raise click.MissingParameter(ctx=ctx, param_type="argument", param_hint="'FILE...'")
    loaded = config_flags.load_config(ctx, files, layers.MIGRATE, default_file=False)
    run = combine.without_disabled_parts(loaded.run)
    ttl = None if run.token_ttl == timeouts.TOKEN_LIFETIME else run.token_ttl
    for line in config_schema.suggest_flags(dataclasses.replace(run, token=None, token_ttl=ttl)):
        runtime.warn(line)
    # kubeadm writes a random token into every file that it converts, so this is only a note.
    for line in config_schema.suggest_flags(layers.RunSettings(token=run.token)):
        runtime.say(f"note: {line}")
    if loaded.implies_flannel:
        runtime.say(f"note: {combine.FLANNEL_NOTE}")
    document = removals.insert(config_schema.to_document(loaded.spec), loaded.spec.removed)
    _print_document(runtime, placeholders.insert(document, loaded.spec))
    return 0


def _print_document(runtime: Runtime, document: dict[str, Any]) -> None:
    from kubeboot.base import yaml_text

    runtime.console.print_verbatim(
        json.dumps(document, indent=2) if runtime.settings.json else yaml_text.dump(document)
    )


@config.command(
    help="check a configuration and report all of its errors",
    examples=(
        "kubeboot config validate cluster.yaml",
        "kubectl get ... -o yaml | kubeboot config validate -",
    ),
)
@click.argument("files", metavar="FILE...", nargs=-1)
@options.config_option
@click.pass_context
def validate(ctx: click.Context, files: tuple[str, ...], config: tuple[str, ...]) -> int:
    """Print which files are valid. The exit code is 4 if any file is invalid."""
    from kubeboot.cli.output import command_output
    from kubeboot.operations.config import file_checks

    loaded = config_flags.load_config(ctx, (*config, *files), layers.VALIDATE)
    doubts = [f"a new cluster would refuse this: {problem}" for problem in file_checks.check(loaded)]
    for text in doubts:
        current_runtime(ctx).warn(text)
    data = {"valid": True, "sources": list(loaded.sources), "warnings": [*loaded.warnings, *doubts]}
    text = (
        f"{', '.join(loaded.sources)}: valid" if loaded.sources else "no file given; the defaults are valid"
    )
    command_output.print_result(current_runtime(ctx), "Validation", data, text)
    return 0


@config.command(
    help="print the JSON Schema of the configuration, for editors",
    outputs=(),
    examples=(
        "kubeboot config schema > kubeboot.schema.json",
        "kubeboot config schema --markdown               # as Markdown, for reading",
    ),
)
@click.option("--markdown", is_flag=True, help="print the configuration reference as Markdown instead")
@click.pass_context
def schema(ctx: click.Context, markdown: bool) -> int:
    """Print the schema, with which an editor completes and checks cluster.yaml."""
    from kubeboot.config import reference
    from kubeboot.config import schema as config_schema

    text = reference.markdown() if markdown else json.dumps(config_schema.editor_schema(), indent=2)
    current_runtime(ctx).console.print_verbatim(text)
    return 0
