"""kubeboot join."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, timeouts
from kubeboot.cli import config_flags, options, pool_option, secret_options
from kubeboot.cli.command import Command
from kubeboot.cli.decisions import fails_last
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime
from kubeboot.config import layers

if TYPE_CHECKING:
    from kubeboot.cluster.options import JoinOptions
    from kubeboot.config.node import Role

_DEFAULT_WAIT = datetime.timedelta(minutes=5)
_HINT = "on a control plane, `kubeboot token create --print-join-command` prints the complete command"


@click.command(
    cls=Command,
    help="make this machine a node of an existing cluster",
    examples=(
        "sudo kubeboot join 10.0.0.11:8443 --token-file token --discovery-token-ca-cert-hash sha256:1f2e...",
        "sudo kubeboot join 10.0.0.11:8443 --token TOKEN --discovery-token-ca-cert-hash sha256:1f2e...",
        "sudo kubeboot join 10.0.0.11:8443 ... --control-plane --certificate-key-file key",
        "sudo kubeboot join 10.0.0.11:6443 ... --role lb            # a dedicated haproxy load balancer",
        "sudo kubeboot join k8s.example.org:8443 ... --dry-run      # show what would be done",
    ),
)
@click.argument("endpoint", metavar="HOST:PORT", required=False)
@options.token_options
@options.list_option(
    "--discovery-token-ca-cert-hash",
    help="the hash of the cluster CA, as `sha256:...`; required",
    metavar="HASH",
)
@click.option("--control-plane", is_flag=True, help="join as an additional control plane, with etcd")
@click.option(
    "--role",
    type=click.Choice(("worker", "control-plane", "lb")),
    help="the role of this machine; `lb` is a load balancer only, not a node; default worker",
)
@click.option(
    "--wait",
    type=options.Duration(),
    metavar="DURATION",
    help="how long to wait for a cluster that does not exist yet; 0 does not wait; default 5m",
)
@options.certificate_key_options
@options.node_name_option
@pool_option.option
@options.advertise_address_option
@options.cri_socket_option
@options.patches_option
@options.bundle_option
@options.open_firewall_option
@options.run_options
@click.pass_context
@fails_last
def join(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Join the cluster, and print the machine's new role."""
    join_options = _join_options(ctx, params)
    from kubeboot.cli.output import results
    from kubeboot.operations.setup import join as join_action

    with command_output.open_output(ctx, dry_run=join_options.dry_run) as emit:
        result = join_action.join(join_options, emit)
    if not join_options.dry_run:
        runtime = current_runtime(ctx)
        text = results.format_join_result(result, runtime.stderr)
        command_output.print_result(runtime, "JoinResult", results.join_data(result), text)
    return 0


def _join_options(ctx: click.Context, params: dict[str, Any]) -> JoinOptions:
    """Build the options, and validate all of them before the first connection."""
    from kubeboot.cluster.options import JoinOptions

    secret_options.require_one_stdin_reader(
        params["token_file"], params["config"], params["certificate_key_file"]
    )
    address = _address(params["endpoint"]) if params["endpoint"] is not None else None
    pins = _ca_pins(params["discovery_token_ca_cert_hash"])
    token = secret_options.read_token(ctx, params["token"], params["token_file"])
    key = secret_options.read_certificate_key(ctx, params["certificate_key"], params["certificate_key_file"])
    loaded = config_flags.load_config(ctx, params["config"], layers.JOIN)
    run = loaded.run
    role = _role(params["role"], params["control_plane"] or run.control_plane)
    key = key or secret_options.read_certificate_key(ctx, None, None, run.certificate_key)
    if key is not None and role != "control_plane":
        raise errors.UsageProblem("a certificate key can only be used with --control-plane")
    if address is None:
        if run.endpoint is None:
            raise errors.UsageProblem(
                "no cluster was specified: pass the HOST:PORT of a control plane", hint=_HINT
            )
        address = _address(run.endpoint)
    token = token or secret_options.read_token(ctx, None, None, run.token)
    if token is None:
        raise errors.UsageProblem(
            "no token was given: use --token-file, --token or KUBEBOOT_TOKEN", hint=_HINT
        )
    pins = pins or _ca_pins(run.ca_pins)
    if not pins:
        raise errors.UsageProblem(
            "--discovery-token-ca-cert-hash is required to verify the identity of the cluster", hint=_HINT
        )
    host, port = address
    wait = run.discovery_timeout if params["wait"] is None else params["wait"]
    return JoinOptions(
        host=host,
        port=port,
        token=token,
        ca_pins=pins,
        spec=pool_option.placed(loaded.spec, params["pool"], is_claim=True),
        role=role,
        certificate_key=key,
        wait=_DEFAULT_WAIT * timeouts.factor() if wait is None else wait,
        awaits_token=wait is not None,
        **config_flags.run_fields(ctx, run),
    )


def _role(name: str | None, control_plane: bool) -> Role:
    if control_plane and name not in (None, "control-plane"):
        raise errors.UsageProblem(f"--control-plane and --role {name} contradict each other")
    from kubeboot.config.node import ROLES

    return "control_plane" if control_plane else ROLES[name or "worker"]


def _address(text: str) -> tuple[str, int]:
    from kubeboot.config import syntax

    try:
        host, port = syntax.split_endpoint(text)
    except ValueError as error:
        raise errors.UsageProblem(
            f"`{text}` {error}", hint="use the form 10.0.0.11:8443", reason="KB_ENDPOINT"
        ) from None
    if port is None:
        hint = f"add the port, for example {text}:8443; `kubeboot init` printed the complete command"
        raise errors.UsageProblem(f"`{text}` has no port", hint=hint, reason="KB_ENDPOINT")
    if problem := syntax.check_machine_address(host):
        raise errors.UsageProblem(f"`{text}` {problem}", hint=_HINT, reason="KB_ENDPOINT")
    return host, port


def _ca_pins(texts: tuple[str, ...]) -> tuple[str, ...]:
    if not texts:
        return ()
    from kubeboot.pki import tokens

    return tuple(dict.fromkeys(tokens.parse_pin(text) for text in texts))
