"""kubeboot token."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable, timeouts
from kubeboot.cli import options, secret_options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output, results
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.cluster.options import TokenCreateOptions
    from kubeboot.kube.bootstrap.bootstrap_tokens import StoredToken
    from kubeboot.kube.clients.api import ApiView


@click.group(
    cls=Group,
    help="create, list and delete the bootstrap tokens that machines join with",
    examples=(
        "kubeboot token create --config cluster.yaml --print-join-command",
        "kubeboot token list --config cluster.yaml",
    ),
)
def token() -> None:
    """Do nothing; the subcommands do the work."""


@token.command(
    help="create a token, and wait until machines can join with it",
    examples=(
        "kubeboot token create --config cluster.yaml --print-join-command",
        "kubeboot token create --config cluster.yaml --ttl 2h --description 'for rack 7'",
        "kubeboot token generate | sudo kubeboot token create --token-file -   # on a control plane",
    ),
)
@click.argument("token", metavar="[TOKEN]", required=False)
@options.token_file_option
@click.option(
    "--ttl",
    type=options.Duration(),
    default=f"{timeouts.TOKEN_LIFETIME.total_seconds() / 3600:g}h",
    show_default=True,
    metavar="DURATION",
    help="how long the token is valid; 0 means that it never expires",
)
@click.option("--description", default="", metavar="TEXT", help="a note on what the token is for")
@options.list_option(
    "--usages", help="how the token may be used: signing, authentication; default: both", metavar="USAGE"
)
@options.list_option("--groups", help="groups that the token authenticates as", metavar="GROUP")
@click.option("--print-join-command", is_flag=True, help="print the complete join command, not the token")
@options.certificate_key_options
@cluster_options
@options.dry_run_option
@click.pass_context
def create(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Create the token, and print only the token or the join command on stdout."""
    from kubeboot.cluster.options import TokenCreateOptions
    from kubeboot.config import syntax

    _check(params)
    secret_options.require_one_stdin_reader(
        params["token_file"], params["config"], params["certificate_key_file"]
    )
    key = secret_options.read_certificate_key(ctx, params["certificate_key"], params["certificate_key_file"])
    if key is not None and not params["print_join_command"]:
        raise errors.UsageProblem("a certificate key can only be used with --print-join-command")
    token_options = TokenCreateOptions(
        token=secret_options.read_token(ctx, params["token"], params["token_file"]),
        ttl=params["ttl"],
        description=params["description"],
        usages=params["usages"],
        groups=params["groups"],
        join_command=params["print_join_command"],
        certificate_key=key,
    )
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.cluster.machine import cluster_access, endpoint_check

    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    selection = Selection(ctx)
    remote = selection.remote()
    api = remote.api if remote else selection.connect_locally()
    if params["dry_run"]:
        return command_output.print_preview(runtime, [_preview_creation(api, token_options)])
    runtime.console.prepare_for_secret()
    result = cluster_access.create_token(api, token_options)
    if result.join_command:
        endpoint_check.check_join_command(
            api, remote.host if remote else None, lambda problem: runtime.say(f"warning: {problem}")
        )
    if result.expires is not None:
        left = result.expires - datetime.datetime.now(datetime.UTC)
        runtime.say(
            f"the token expires in {syntax.format_duration(left)}, at {results.format_time(result.expires)}"
        )
    data = {
        "token": result.token.reveal(),
        "expires": results.to_rfc3339(result.expires),
        "joinCommand": result.join_command.reveal() if result.join_command else None,
    }
    command_output.print_output(
        runtime, "Token", data, lambda: (result.join_command or result.token).reveal()
    )
    return 0


def _preview_creation(api: ApiView, wanted: TokenCreateOptions) -> str:
    """Describe the new token without its secret, or raise the error with which it would be refused."""
    from kubeboot.config import syntax
    from kubeboot.kube.bootstrap import bootstrap_tokens
    from kubeboot.kube.objects import cluster
    from kubeboot.pki import tokens

    cluster.require_own(api)
    token_id = tokens.parse(wanted.token.reveal()).id if wanted.token else ""
    if token_id and bootstrap_tokens.exists(api, token_id):
        raise bootstrap_tokens.taken_error(token_id)
    name = f"the token {token_id}" if token_id else "a random token"
    expiry = f"expires in {syntax.format_duration(wanted.ttl)}" if wanted.ttl else "never expires"
    usages, groups = wanted.usages or bootstrap_tokens.USAGES, wanted.groups or (tokens.BOOTSTRAP_GROUP,)
    return f"create {name}, which {expiry} (usages: {', '.join(usages)}; groups: {', '.join(groups)})"


def _check(params: dict[str, Any]) -> None:
    """Raise UsageProblem for a description, usage or group that a bootstrap token cannot have."""
    import re

    if not params["description"].isprintable():
        raise errors.UsageProblem("--description contains a line break or a control character")
    for usage in params["usages"]:
        if usage not in ("signing", "authentication"):
            raise errors.UsageProblem(
                f"`{usage}` is not a valid token usage", hint="use signing or authentication"
            )
    for group in params["groups"]:
        if not re.fullmatch(r"system:bootstrappers:[a-z0-9:-]{0,255}[a-z0-9]", group):
            hint = "use the form system:bootstrappers:rack-7"
            raise errors.UsageProblem(f"`{group}` is not a valid group for a bootstrap token", hint=hint)


@token.command(
    "list",
    help="list all tokens, without their secrets",
    examples=(
        "kubeboot token list --config cluster.yaml",
        "kubeboot token list --config cluster.yaml -o json | jq -r .tokens[].id",
    ),
)
@cluster_options
@click.pass_context
def list_(ctx: click.Context, /, **_: object) -> int:
    """Print a row for each token, without its secret."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.kube.bootstrap import bootstrap_tokens

    runtime = command_output.open_log(ctx)
    tokens = bootstrap_tokens.list_all(Selection(ctx).connect())
    data = {
        "tokens": [
            {
                "id": token.token.id,
                "expires": results.to_rfc3339(token.expires),
                "usages": list(token.usages),
                "description": token.description,
                "groups": list(token.groups),
            }
            for token in tokens
        ]
    }
    command_output.print_output(runtime, "TokenList", data, lambda: _table(tokens))
    return 0


def _table(tokens: tuple[StoredToken, ...]) -> str:
    """Format the tokens as a table, or return an empty string if there are none."""
    now = datetime.datetime.now(datetime.UTC)
    rows = [(t.token.id, _time_left(t, now), ",".join(t.usages), t.description) for t in tokens]
    return results.format_table(("ID", "EXPIRES IN", "USAGES", "DESCRIPTION"), rows) if rows else ""


def _time_left(token: StoredToken, now: datetime.datetime) -> str:
    from kubeboot.config import syntax

    if token.expires is None:
        return "never"
    return syntax.format_duration(token.expires - now) if token.expires > now else "expired"


@token.command(
    help="delete tokens, given in full or by id",
    examples=("kubeboot token delete abcdef --config cluster.yaml",),
)
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@cluster_options
@options.dry_run_option
@click.pass_context
def delete(ctx: click.Context, /, ids: tuple[str, ...], dry_run: bool, **_: object) -> int:
    """Delete the tokens. The exit code is 1 if any of them does not exist."""
    token_ids = [_id(ctx, text) for text in ids]
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.kube.bootstrap import bootstrap_tokens
    from kubeboot.kube.objects import cluster

    runtime = command_output.open_log(ctx, dry_run=dry_run)
    api = Selection(ctx).connect()
    cluster.require_own(api)
    action = bootstrap_tokens.exists if dry_run else bootstrap_tokens.delete
    existed = {token_id: action(api, token_id) for token_id in dict.fromkeys(token_ids)}
    deleted = [token_id for token_id in existed if existed[token_id]]
    missing = [token_id for token_id in existed if not existed[token_id]]
    if dry_run:
        command_output.print_preview(runtime, (f"delete the token {token_id}" for token_id in deleted))
    else:
        text = printable.lines(*(f"token {token_id} deleted" for token_id in deleted))
        command_output.print_output(
            runtime, "TokenDeletion", {"deleted": deleted, "missing": missing}, lambda: text
        )
    if missing:
        raise errors.KubebootError(
            f"there is no token {', '.join(missing)}",
            hint="`kubeboot token list` shows the existing tokens",
            reason="KB_NO_TOKEN",
        )
    return 0


def _id(ctx: click.Context, text: str) -> str:
    """Return the id of a token that is given by id or in full."""
    from kubeboot.config import syntax
    from kubeboot.pki import tokens

    if syntax.check_token_id(text) is None:
        return text
    token = tokens.parse(text)
    current_runtime(ctx).redactor.add_secret(token.secret)
    return token.id


@token.command(
    help="print a random token without creating it in a cluster",
    outputs=(),
    examples=("kubeboot token generate > token",),
)
@click.pass_context
def generate(ctx: click.Context) -> int:
    """Print a token; no cluster is contacted."""
    from kubeboot.pki import tokens

    console = current_runtime(ctx).console
    console.prepare_for_secret()
    console.print_data(tokens.generate().text)
    return 0
