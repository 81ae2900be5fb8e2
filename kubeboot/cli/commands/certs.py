"""kubeboot certs."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cli import options, secret_options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output, results
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.operations.status.status import CertificateStatus


_ROTATE = "rotate a CA or a cluster key in stages; run the same command again to resume"


@click.group(
    cls=Group,
    help="show, renew and share certificates; rotate CAs and keys",
    lazy={"rotate-ca": ("kubeboot.cli.commands.rotate_ca:rotate_ca", _ROTATE)},
    examples=("sudo kubeboot certs status", "sudo kubeboot certs renew", "sudo kubeboot certs upload"),
)
def certs() -> None:
    """Do nothing; the subcommands do the work."""


@certs.command(
    help="store the shared certificates in the cluster, encrypted, for two hours, and print the key",
    examples=(
        "sudo kubeboot certs upload",
        "sudo kubeboot certs upload > key",
        "sudo kubeboot token create --print-join-command --certificate-key-file key",
    ),
)
@options.certificate_key_options
@options.kubeconfig_option
@options.dry_run_option
@click.pass_context
def upload(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Upload the certificates, and print only the key on stdout."""
    from kubeboot.cluster.machine import cluster_access, named_cluster
    from kubeboot.cluster.state import own_keys
    from kubeboot.engine.values import Secret
    from kubeboot.host.local import LocalView
    from kubeboot.kube.bootstrap import rbac, uploaded_certs
    from kubeboot.pki import sealed

    key = secret_options.read_certificate_key(ctx, params["certificate_key"], params["certificate_key_file"])
    key = key or Secret(sealed.new_key())
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    runtime.redactor.add_secret(key.reveal())
    if not params["dry_run"]:
        runtime.console.prepare_for_secret()
    api = cluster_access.connect_with_kubeconfig(params["kubeconfig"])
    named_cluster.require_own_api(LocalView(), api, params["kubeconfig"])
    own_keys.require_valid(LocalView())
    names = cluster_access.upload_shared_files(api, LocalView(), key.reveal(), dry_run=params["dry_run"])
    if params["dry_run"]:
        secret = f"the Secret {rbac.KUBE_SYSTEM}/{uploaded_certs.NAME}"
        changes = [f"store {', '.join(names)} in {secret}, encrypted, for two hours"]
        if api.get("v1", "Secret", uploaded_certs.NAME, rbac.KUBE_SYSTEM):
            changes.append("replace the previous upload, so that only this command's key works")
        return command_output.print_preview(runtime, changes)
    runtime.say("use this key for `join --control-plane`; keep it secret, it is valid for two hours")
    command_output.print_output(runtime, "CertificateKey", {"certificateKey": key.reveal()}, key.reveal)
    return 0


@certs.command(
    "certificate-key",
    help="print a random certificate key without using it in a cluster",
    outputs=(),
    examples=("kubeboot certs certificate-key > key",),
)
@click.pass_context
def certificate_key(ctx: click.Context) -> int:
    """Print a key; no cluster is contacted."""
    from kubeboot.pki import sealed

    console = current_runtime(ctx).console
    console.prepare_for_secret()
    console.print_data(sealed.new_key())
    return 0


@certs.command(
    help="show this machine's certificates, when they expire and how they are renewed; exit code 1 if any is "
    "damaged or about to expire",
    examples=("sudo kubeboot certs status", "sudo kubeboot certs status -o json | jq .certificates"),
)
@click.pass_context
def status(ctx: click.Context) -> int:
    """Print the certificates and, if the API is reachable, those of addons and the waiting kubelets."""
    from kubeboot.base import errors, retries, unknown
    from kubeboot.cluster.machine import cluster_access
    from kubeboot.components.cluster import foreign_cluster
    from kubeboot.host.local import LocalView
    from kubeboot.operations.status import status as status_action

    runtime = command_output.open_log(ctx)
    host = LocalView()
    foreign = unknown.attempt(lambda: foreign_cluster.find(host))  # only root can read all the files
    if isinstance(foreign, foreign_cluster.ForeignCluster):
        runtime.say(f"this machine is {foreign}, not kubeboot")
    now = datetime.datetime.now(datetime.UTC)
    found = status_action.read_certificates(host, now)
    with retries.as_brief_command():
        api = cluster_access.lazy_api(host, (ADMIN_CONF,)) if host.stat(ADMIN_CONF) else None
        read = unknown.attempt(
            lambda: (
                (status_action.read_requests(api), status_action.read_addon_certificates(api, now))
                if api
                else ((), ())
            ),
            errors.Unreachable,
        )
    if isinstance(read, unknown.Unknown):
        runtime.say(f"note: the addons' certificates and the kubelets' requests cannot be read: {read.why}")
    requests, of_addons = ((), ()) if isinstance(read, unknown.Unknown) else read
    is_healthy = all(certificate.level != "error" for certificate in (*found, *of_addons))
    is_healthy = is_healthy and not any(request.refusal for request in requests)
    data = {
        "healthy": is_healthy,
        "certificates": [results.certificate_data(each) for each in found],
        "addonCertificates": list(map(results.addon_certificate_data, of_addons)),
        "requests": [results.request_data(request) for request in requests],
    }
    text = printable.blocks(
        _table((*found, *of_addons)), results.format_requests(requests, merges=runtime.summarizes)
    )
    command_output.print_output(runtime, "CertificateStatus", data, lambda: text)
    return 0 if is_healthy else 1


def _table(found: tuple[CertificateStatus, ...]) -> str:
    if not found:
        return "this machine has no cluster certificates"
    rows = [
        (
            certificate.path if certificate.addon else certificate.name,
            results.format_time(certificate.expires) if certificate.expires else "damaged",
            results.format_days_left(certificate),
            certificate.signer,
            _RENEWERS[certificate.renewer] if certificate.expires else "",
            results.format_attention(certificate),
        )
        for certificate in found
    ]
    return results.format_table(("CERTIFICATE", "EXPIRES", "DAYS LEFT", "CA", "RENEWED BY", ""), rows)


_RENEWERS = {"timer": "this machine", "kubelet": "the kubelet", "nobody": "you"}


@certs.command(
    help="renew the named certificates on this machine now, or all of them; nothing is restarted",
    examples=(
        "sudo kubeboot certs renew",
        "sudo kubeboot certs renew apiserver admin.conf",
        "sudo kubeboot certs renew --ca-keys /media/keys    # if ca.key is stored off the machine",
    ),
)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option(
    "--ca-keys",
    metavar="DIR",
    help="a directory with the CA keys, if they are not on this machine: ca.key, "
    "front-proxy-ca.key, etcd/ca.key",
)
@options.dry_run_option
@click.pass_context
def renew(ctx: click.Context, names: tuple[str, ...], ca_keys: str | None, dry_run: bool) -> int:
    """Renew the certificates, and print the result."""
    from kubeboot.operations.certs import renew_certificates as renew_action

    with command_output.open_output(ctx, dry_run=dry_run) as emit:
        renewed = renew_action.renew(names, ca_keys, emit, dry=dry_run)
    if not dry_run:
        count = len(renewed)
        text = f"renewed {count} certificate{'s' if count != 1 else ''}; nothing needs a restart"
        command_output.print_result(
            current_runtime(ctx), "CertificatesRenewed", {"renewed": list(renewed)}, text
        )
    return 0
