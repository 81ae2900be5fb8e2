"""kubeboot init."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable, timeouts
from kubeboot.cli import config_flags, options, pool_option, secret_options
from kubeboot.cli.command import Command
from kubeboot.cli.decisions import fails_last
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import Runtime, current_runtime
from kubeboot.config import layers

if TYPE_CHECKING:
    from kubeboot.cluster.options import InitOptions, InitResult
    from kubeboot.config.etcd_access import EtcdAccess
    from kubeboot.config.layers import ConfiguredSecret
    from kubeboot.engine.values import Secret


def _key_algorithm(ctx: click.Context, _param: click.Parameter, text: str | None) -> object:
    """Return the key algorithm that --feature-gates selects, if any (a click callback)."""
    if not text:
        return None
    from kubeboot.config.kubeadm import flags

    algorithm = None
    for gate in options.split_commas(ctx, _param, (text,)):
        name, _, value = (part.strip() for part in gate.partition("="))
        if value.lower() not in ("true", "false"):
            raise click.BadParameter(f"`{gate}` is neither NAME=true nor NAME=false")
        selected, is_ignored = flags.convert_gate(name, is_on=value.lower() == "true")
        algorithm = selected or algorithm
        if is_ignored:
            current_runtime(ctx).say(f"warning: kubeadm's feature gate {name} has no effect")
    return algorithm


@click.command(
    cls=Command,
    help="make this machine the first control plane of a new cluster",
    examples=(
        "sudo kubeboot init                                       # all defaults",
        "sudo kubeboot init --single                              # one machine that also runs workloads",
        "sudo kubeboot init --control-plane-endpoint k8s.example.org:8443",
        "sudo kubeboot init --upload-certs                        # other control planes can join",
        "sudo kubeboot init --external-etcd etcd.access           # etcd on dedicated machines",
        "sudo kubeboot init --config cluster.yaml",
        "sudo kubeboot init --dry-run -v                          # show what would be done, with diffs",
    ),
)
@options.advertise_address_option
@options.spec_option(
    "--apiserver-bind-port",
    field="apiServer.bindPort",
    type=int,
    metavar="PORT",
    help="the port that the API server listens on; default 6443",
)
@options.spec_option(
    "--apiserver-cert-extra-sans",
    field="apiServer.certSANs",
    multiple=True,
    callback=options.split_commas,
    metavar="NAME",
    help="additional names for the API server certificate; repeatable or comma-separated",
)
@options.spec_option(
    "--control-plane-endpoint",
    field="controlPlaneEndpoint",
    metavar="HOST:PORT",
    help="a stable address that is shared by all control planes; the default port is haproxy's, 8443, "
    "or the API server's, 6443, with an external load balancer",
)
@options.spec_option(
    "--load-balancer",
    field="loadBalancer.mode",
    metavar="MODE",
    help="where haproxy runs: on every machine (`local`), on dedicated machines (`machines`), or nowhere "
    "(`external`)",
)
@options.virtual_ip_option
@options.pod_subnet_option
@options.service_subnet_option
@options.spec_option(
    "--service-dns-domain",
    field="networking.dnsDomain",
    metavar="DOMAIN",
    help="the cluster's DNS domain; default cluster.local",
)
@options.kubernetes_version_option
@options.image_repository_option
@options.node_name_option
@pool_option.option
@options.cri_socket_option
@options.patches_option
@options.spec_option(
    "--feature-gates",
    field="certificates.algorithm",
    callback=_key_algorithm,
    metavar="NAME=BOOL,...",
    help="kubeadm's own feature gates, of which only PublicKeysECDSA has an effect",
)
@options.spec_option(
    "--single", field="single", is_flag=True, help="use this machine as both control plane and worker"
)
@options.profile_option
@options.pod_network_option
@options.network_encryption_option
@options.kube_proxy_option
@options.network_policies_option
@options.restrict_ports_option
@options.bundle_option
@options.open_firewall_option
@options.token_options
@click.option(
    "--token-ttl",
    type=options.Duration(),
    metavar="DURATION",
    help="how long the token is valid; 0 means that it never expires; default 24h",
)
@click.option(
    "--upload-certs",
    is_flag=True,
    help="store the encrypted certificates in the cluster for two hours, so that control planes can join",
)
@options.certificate_key_options
@click.option(
    "--external-etcd",
    metavar="FILE",
    help="use dedicated etcd machines; FILE comes from `kubeboot etcd export`",
)
@options.run_options
@click.pass_context
@fails_last
def init(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Create the cluster, and print the join commands."""
    init_options = _init_options(ctx, params)
    from kubeboot.operations.setup import init as init_action

    if not init_options.dry_run:
        current_runtime(ctx).console.prepare_for_secret()
    with command_output.open_output(ctx, dry_run=init_options.dry_run) as emit:
        result = init_action.init(init_options, emit)
    if not init_options.dry_run:
        _forget_removal(current_runtime(ctx))
        _print_result(current_runtime(ctx), result)
    return 0


def _forget_removal(runtime: Runtime) -> None:
    """This machine may also be the workstation that has removed the cluster's predecessor."""
    from kubeboot.cli.removed_clusters import RemovedClusters
    from kubeboot.cluster.machine import named_cluster

    removed = RemovedClusters(runtime)
    if not removed.is_empty and (own := named_cluster.read_this_machine()) and own.id:
        removed.forget(own.id)


def _init_options(ctx: click.Context, params: dict[str, Any]) -> InitOptions:
    from kubeboot.cluster.options import InitOptions

    files = (params["certificate_key_file"], params["external_etcd"])
    secret_options.require_one_stdin_reader(params["token_file"], params["config"], *files)
    token = secret_options.read_token(ctx, params["token"], params["token_file"])
    etcd = _etcd_access(params["external_etcd"])
    endpoints = (
        [config_flags.flag_setting(("etcd", "external", "endpoints"), etcd.endpoints, "--external-etcd")]
        if etcd
        else []
    )
    if etcd and etcd.recipients:
        path = ("etcd", "snapshots", "recipients")
        endpoints.append(config_flags.flag_setting(path, etcd.recipients, "--external-etcd"))
    loaded = config_flags.load_config(ctx, params["config"], layers.CREATE, extra_flags=endpoints)
    config_flags.require_own_cluster(loaded)
    run = loaded.run
    key = _certificate_key(ctx, params, run.certificate_key)
    if token is None:
        token = secret_options.read_token(ctx, None, None, run.token)
    ttl = params["token_ttl"] if params["token_ttl"] is not None else run.token_ttl
    return InitOptions(
        spec=pool_option.placed(loaded.spec, params["pool"]),
        token=token,
        token_ttl=timeouts.TOKEN_LIFETIME if ttl is None else ttl,
        certificate_key=key,
        etcd=etcd,
        default_conflicts=loaded.default_conflicts,
        **config_flags.run_fields(ctx, run),
    )


def _etcd_access(file: str | None) -> EtcdAccess | None:
    """Read the endpoints and certificates from the --external-etcd file."""
    if file is None:
        return None
    from kubeboot.config import etcd_access

    return etcd_access.load_access(secret_options.read_text(file, "--external-etcd"), file)


def _certificate_key(
    ctx: click.Context, params: dict[str, Any], configured: ConfiguredSecret | None
) -> Secret[str] | None:
    """Return the key that encrypts the uploaded certificates, or None without --upload-certs."""
    from kubeboot.engine.values import Secret
    from kubeboot.pki import sealed

    key = secret_options.read_certificate_key(ctx, params["certificate_key"], params["certificate_key_file"])
    if not params["upload_certs"]:
        if key is not None:
            raise errors.UsageProblem("a certificate key can only be used with --upload-certs")
        if configured is not None:
            current_runtime(ctx).say("warning: certificateKey has no effect without --upload-certs")
        return None
    key = key or secret_options.read_certificate_key(ctx, None, None, configured) or Secret(sealed.new_key())
    current_runtime(ctx).redactor.add_secret(key.reveal())
    return key


def _print_result(runtime: Runtime, result: InitResult) -> None:
    from kubeboot.cli.output import results

    if not runtime.settings.json:
        runtime.say(results.format_init_result(result, runtime.stderr, datetime.datetime.now(datetime.UTC)))
    commands = (result.join_command, result.control_plane_join_command, result.load_balancer_join_command)
    text = printable.lines(*(command.reveal() for command in commands if command))
    command_output.print_output(runtime, "InitResult", results.init_data(result), lambda: text)
