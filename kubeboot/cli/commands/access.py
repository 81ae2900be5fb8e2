"""kubeboot access."""

from __future__ import annotations

import datetime
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.cli import options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Group
from kubeboot.cli.commands.kubeconfig import server_url
from kubeboot.cli.output import command_output, results

if TYPE_CHECKING:
    from kubeboot.kube.clients.client import Client
    from kubeboot.kube.objects.personal_access import Grant


@click.group(
    cls=Group,
    help="issue, list and revoke personal kubeconfigs",
    examples=(
        "kubeboot access issue alice --role view --config cluster.yaml > alice.conf",
        "kubeboot access revoke alice --config cluster.yaml",
    ),
)
def access() -> None:
    """Do nothing; the subcommands do the work."""


@access.command(
    help="print a new kubeconfig for one person, which expires and can be revoked",
    examples=(
        "kubeboot access issue alice --role edit --namespace shop --config cluster.yaml > alice.conf",
        "kubeboot access issue bob --role cluster-admin --ttl 8h --config cluster.yaml > bob.conf",
    ),
)
@click.argument("name")
@click.option(
    "--role",
    required=True,
    metavar="NAME",
    help="view, edit, admin, cluster-admin, another ClusterRole, or a Role of the namespace",
)
@click.option(
    "-n", "--namespace", metavar="NAME", help="grant the role only here; default: the whole cluster"
)
@click.option(
    "--ttl",
    type=options.Duration(),
    default="30d",
    show_default=True,
    metavar="DURATION",
    help="how long the kubeconfig is valid; the cluster signs for at most a year by default",
)
@click.option("--server", metavar="URL", help="use this API server address in the kubeconfig")
@click.option(
    "--ca-keys", metavar="DIR", help="sign with the ca.key in this directory, if the cluster lacks it"
)
@cluster_options
@options.dry_run_option
@options.timeout_scale_option
@click.pass_context
def issue(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print only the kubeconfig on stdout. Its key is stored nowhere else."""
    from kubeboot.config import syntax
    from kubeboot.operations.access import issue as issuing

    name, server = params["name"], server_url(params["server"])
    request = issuing.Request(name, params["role"], params["namespace"], params["ttl"], params["ca_keys"])
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    warnings: list[str] = []

    def warn(text: str) -> None:
        warnings.append(text)
        runtime.say("warning: " + text)

    api, server, tls_server_name = _connect(ctx, server, warn)
    draft = issuing.prepare(api, request, server, tls_server_name, warn)
    if params["dry_run"]:
        lifetime = f"valid for up to {syntax.format_duration(request.ttl)}"
        change = f"issue a kubeconfig for {name} at {server}, {lifetime}, with {draft.grant.rights}"
        labels = [draft.unlabelled.change] if draft.unlabelled else []
        return command_output.print_preview(runtime, [*labels, change])
    runtime.console.prepare_for_secret()
    grant, config = issuing.issue(api, draft, warn)
    if draft.unlabelled:
        runtime.say(f"the namespace {draft.unlabelled.name} now enforces Pod Security's baseline")
    runtime.say(f"{grant.holder.id} has {grant.rights} until {_expiry(grant)}")
    data = {**_data(grant), "server": server, "warnings": warnings, "kubeconfig": config.reveal()}
    if runtime.settings.json:
        command_output.print_output(runtime, "Access", data, str)
    else:
        runtime.console.print_verbatim(config.reveal())
    return 0


def _connect(ctx: click.Context, server: str | None, warn: Callable[[str], None]) -> tuple[Client, str, str]:
    """Return the administrator's client, and the server and TLS server name for the new kubeconfig."""
    from kubeboot.cli.cluster_selection import Selection

    selection = Selection(ctx)
    remote = selection.remote()
    api = remote.api if remote else selection.connect_locally()
    if server:
        return api, server, ""
    if remote and remote.over_ssh:
        from kubeboot.operations.kubeconfig import kubeconfig

        direct = kubeconfig.fetch(*remote.over_ssh, warn=warn).config
        return api, direct.server, direct.tls_server_name
    return api, api.server, api.tls_server_name


@access.command(
    "list",
    help="list the personal kubeconfigs that have not been revoked, with their roles",
    examples=(
        "kubeboot access list --config cluster.yaml",
        "kubeboot access list --config cluster.yaml -o json | jq -r .access[].user",
    ),
)
@cluster_options
@click.pass_context
def list_(ctx: click.Context, /, **_: object) -> int:
    """Print a row for each role of each kubeconfig."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.kube.objects import personal_access

    runtime, api = command_output.open_log(ctx), Selection(ctx).connect()
    grants, now = personal_access.list_all(api), datetime.datetime.now(datetime.UTC)
    authorities = personal_access.client_authorities(api)
    listed = [(grant, grant.state(authorities, now)) for grant in grants]
    rows = [
        (each.holder.id, each.role, each.namespace or "(all)", _expiry(each), state) for each, state in listed
    ]
    table = results.format_table(("ID", "ROLE", "NAMESPACE", "EXPIRES", "STATE"), rows) if rows else ""
    if not rows:
        runtime.say("there are no personal kubeconfigs")
    data = {"access": [{**_data(grant), "state": state} for grant, state in listed]}
    command_output.print_output(runtime, "AccessList", data, lambda: table)
    return 0


@access.command(
    help="revoke all kubeconfigs of a person, or one by its ID",
    examples=(
        "kubeboot access revoke alice --config cluster.yaml",
        "kubeboot access revoke alice:3f9c2a1b --config cluster.yaml",
    ),
)
@click.argument("names", metavar="NAME|ID...", nargs=-1, required=True)
@cluster_options
@options.dry_run_option
@click.pass_context
def revoke(ctx: click.Context, /, names: tuple[str, ...], dry_run: bool, **_: object) -> int:
    """Revoke the kubeconfigs that exist. The exit code is 1 if a name has none."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.kube.objects import cluster, personal_access

    runtime, api = command_output.open_log(ctx, dry_run=dry_run), Selection(ctx).connect()
    cluster.require_own(api)
    grants = [each for each in personal_access.list_all(api) if any(map(each.holder.matches, names))]
    missing = [name for name in names if not any(each.holder.matches(name) for each in grants)]
    changes = [f"{each.holder.id} with {each.rights}" for each in grants]
    if dry_run:
        command_output.print_preview(runtime, (f"revoke {change}" for change in changes))
    else:
        # A failure with someone else's binding must not leave kubeboot's own in place.
        for grant in sorted(grants, key=lambda each: not each.is_own):
            personal_access.revoke(api, grant)
        data = {"revoked": [_data(grant) for grant in grants], "missing": missing}
        text = printable.lines(*(f"revoked {change}" for change in changes))
        command_output.print_output(runtime, "AccessRevocation", data, lambda: text)
    if missing:
        raise errors.KubebootError(
            f"there is no personal kubeconfig to revoke for {', '.join(missing)}",
            hint="`kubeboot access list` shows those that have not been revoked",
            reason="KB_ACCESS",
        )
    return 0


def _expiry(grant: Grant) -> str:
    return results.format_time(grant.expires) if grant.expires else "unknown"


def _data(grant: Grant) -> dict[str, str | None]:
    return {
        "id": grant.holder.id,
        "name": grant.holder.name,
        "user": grant.holder.user,
        "role": grant.role,
        "namespace": grant.namespace,
        "binding": grant.binding["metadata"]["name"],
        "expires": results.to_rfc3339(grant.expires),
    }
