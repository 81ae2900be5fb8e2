"""kubeboot cloud-init."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable, timeouts
from kubeboot.base.quoting import arg
from kubeboot.cli import config_flags, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime
from kubeboot.config import layers

if TYPE_CHECKING:
    from kubeboot.config.loader import LoadedConfig
    from kubeboot.operations.cloud_init.user_data import Download, Request

_URL = re.compile(r"https?://(?!/)[\w.~:/?#\[\]@!$&'()*+,;=%-]+", re.ASCII)
_SHA256 = re.compile(r"(?:sha256:)?([0-9a-f]{64})")


@click.command(
    "cloud-init",
    cls=Command,
    help="write the credentials and user data for machines that boot unattended",
    examples=(
        "kubeboot cloud-init --virtual-ip 10.0.0.100 --install-packages    # the image contains kubeboot",
        "kubeboot cloud-init --config c.yaml --install-packages --download-url URL --download-sha256 SUM",
        "kubeboot cloud-init --config c.yaml --install-packages --token-ttl 0    # for autoscaling groups",
    ),
)
@click.option("--to", default="user-data", show_default=True, metavar="DIR", help="the directory to write to")
@options.spec_option(
    "--control-plane-endpoint",
    field="controlPlaneEndpoint",
    metavar="HOST:PORT",
    help="the address that machines join: a DNS name, a load balancer, or the first control plane",
)
@options.virtual_ip_option
@options.spec_option(
    "--apiserver-advertise-address",
    field="node.advertiseAddress",
    metavar="IP",
    help="the fixed address of the first control plane",
)
@options.kubernetes_version_option
@options.spec_option(
    "--bundle", field="artifacts.bundle", metavar="PATH", help="a bundle in the machines' image"
)
@options.spec_option(
    "--bundle-key",
    field="artifacts.bundleKeyFile",
    metavar="PATH",
    help="a file in the image with SSH public keys, one of which must have signed the bundle",
)
@options.open_firewall_option
@click.option("--download-url", metavar="URL", help="the URL of kubeboot.pyz, if the image lacks kubeboot")
@click.option("--download-sha256", metavar="SUM", help="the checksum of that file, from SHA256SUMS")
@click.option(
    "--token-ttl",
    type=options.Duration(),
    metavar="DURATION",
    help="how long after `init` machines can join; 0 means forever; default 24h",
)
@click.option(
    "--ca-key-command",
    metavar="COMMAND",
    help="omit ca.key from the user data; this shell command prints it on the first control plane",
)
@options.config_option
@options.ignore_preflight_errors_option
@options.install_packages_option
@options.timeout_scale_option
@options.dry_run_option
@click.pass_context
def cloud_init(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Write the files, and print how to use them. No secret is printed."""
    from kubeboot.operations.cloud_init import create

    runtime, directory = current_runtime(ctx), Path(params["to"])
    download = _download(params["download_url"], params["download_sha256"])
    loaded = config_flags.load_config(ctx, params["config"], layers.USER_DATA, default_file=False)
    for warning in _warnings(loaded):
        runtime.warn(warning)
    request, dry_run = _request(params, loaded, download), params["dry_run"] or loaded.run.dry_run
    created = create.create(request, directory, dry_run=dry_run)
    if dry_run:
        return command_output.print_preview(runtime, [f"create {path}" for path in created.files])
    data = {"endpoint": created.endpoint, "caCertHash": created.ca_hash, "files": [*map(str, created.files)]}
    lines = (
        f"wrote the files for a cluster at {created.endpoint}; keep them secret:",
        *(f"  {path}" for path in created.files),
        "",
        *_notes(request),
        "boot exactly one machine with first-control-plane.yaml, and the others with the file of their role,",
        "in any order; then run:",
        f"  kubectl --kubeconfig {arg(directory / create.KUBECONFIG, own=True)} get nodes",
    )
    command_output.print_result(runtime, "UserData", data, printable.lines(*lines))
    return 0


def _download(url: str | None, checksum: str | None) -> Download | None:
    from kubeboot.operations.cloud_init.user_data import Download

    if url is None and checksum is None:
        return None
    hint = "the release's SHA256SUMS has the checksum of kubeboot.pyz"
    if url is None or checksum is None:
        raise errors.UsageProblem("--download-url and --download-sha256 must be used together", hint=hint)
    if not _URL.fullmatch(url):
        raise errors.UsageProblem(
            "--download-url is not an HTTP or HTTPS URL",
            hint="use the form https://HOST/kubeboot.pyz, and percent-encode special characters",
        )
    if not (match := _SHA256.fullmatch(checksum.strip().lower())):
        raise errors.UsageProblem("--download-sha256 must be 64 hexadecimal digits", hint=hint)
    return Download(url, match[1])


def _request(params: dict[str, Any], loaded: LoadedConfig, download: Download | None) -> Request:
    from kubeboot.cluster.setup import readable_passwords
    from kubeboot.config import destinations
    from kubeboot.operations.cloud_init.user_data import Request

    destinations.require_recipients(loaded.spec, None)
    if params["ca_key_command"] is not None and not params["ca_key_command"].strip():
        raise errors.UsageProblem("--ca-key-command is empty", hint="omit it to put the key in the user data")
    run, scale = loaded.run, timeouts.factor()
    ttl = run.token_ttl if params["token_ttl"] is None else params["token_ttl"]
    ignored = (*params["ignore_preflight_errors"], *run.ignore_preflight_errors)
    # Otherwise only the first machine's journal would show why its `init` keeps failing.
    readable_passwords.refuse_new(loaded.spec, None, frozenset(ignored), lambda _: None, dry=False)
    return Request(
        loaded.spec,
        token_ttl=timeouts.TOKEN_LIFETIME if ttl is None else ttl,
        download=download,
        ca_key_command=params["ca_key_command"],
        init_flags=tuple(f"--skip-phases={name}" for name in run.skip_phases),
        common_flags=(
            *(f"--ignore-preflight-errors={name}" for name in ignored),
            *(("--install-packages",) if params["install_packages"] else ()),
            *((f"--timeout-scale={scale:g}",) if scale != 1 else ()),
        ),
    )


def _warnings(loaded: LoadedConfig) -> Iterator[str]:
    if loaded.spec.hosts or loaded.spec.hooks.model_fields_set:
        yield "`hosts` and `hooks` have no effect on user data; only commands that use SSH read them"
    if any(each.from_file or each.from_env for pool in loaded.spec.pools.values() for each in pool.files):
        yield "user data omits the pools' files with `fromFile` or `fromEnv`; `kubeboot up` writes them later"
    if loaded.spec.node.labels or loaded.spec.node.taints:
        yield "node.labels and node.taints apply only to the first control plane"
    if loaded.run.token or loaded.run.certificate_key:
        yield "the token and certificate key in the configuration are not used; new ones are created"


def _notes(request: Request) -> Iterator[str]:
    from kubeboot.config import syntax

    spec, artifacts = request.spec, request.spec.artifacts
    lifetime = f"for {syntax.format_duration(request.token_ttl)}" if request.token_ttl else "at any time"
    yield "first-control-plane.yaml creates a cluster only within the next 24h"
    yield f"after `init`, machines can join {lifetime} (--token-ttl), and control planes for at most 2h"
    if spec.load_balancer.virtual_ip is None:
        yield "if the endpoint is a single machine, kubectl and new machines fail while it is down"
    if request.download is None:
        yield "the machines' image must contain kubeboot, because --download-url was not given"
    elif "--install-packages" not in request.common_flags:
        yield "without --install-packages, the machines' image must contain curl, and Python 3.11 or newer"
    paths = (
        *(artifacts.bundle, artifacts.bundle_key_file, artifacts.directory, artifacts.lock_file),
        *(artifacts.ca_file, artifacts.credentials_file, spec.registry_credentials_file),
        *(registry.ca_file for registry in spec.registries),
    )
    if any(paths):
        yield f"the machines' image must contain {', '.join(filter(None, paths))}"
    if request.ca_key_command:
        yield "store ca.key where --ca-key-command reads it"
