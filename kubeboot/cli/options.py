"""Options that several commands share, and the types of their values."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

import click

from kubeboot.base import timeouts
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cli.runtime import Runtime

if TYPE_CHECKING:
    from pathlib import Path

    from kubeboot.artifacts.api import Catalog
    from kubeboot.artifacts.download import ProgressCallbacks
    from kubeboot.cluster.options import WorkloadOptions
    from kubeboot.config.spec import ClusterSpec

F = TypeVar("F", bound=Callable[..., Any])


def combine(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Return a decorator that adds all of these options, which the help lists in this order."""

    def add(command: F) -> F:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return add


class Duration(click.ParamType[datetime.timedelta]):
    """A duration such as `24h`, `1h30m` or `0`."""

    name = "duration"

    def convert(
        self,
        value: Any,  # noqa: ANN401 - click's
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> datetime.timedelta:
        if isinstance(value, datetime.timedelta):
            return value
        from kubeboot.config import syntax

        duration = syntax.parse_duration(str(value))
        if duration is None:
            self.fail(f"`{value}` is not a duration; use a value like 24h, 90m or 0", param, ctx)
        return duration


class Factor(click.ParamType[float]):
    """A number by which time limits are multiplied."""

    name = "factor"

    def convert(
        self,
        value: Any,  # noqa: ANN401 - click's
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> float:
        try:
            factor = float(value)
        except ValueError:
            factor = 0.0
        if not 0.1 <= factor <= 1000:
            self.fail(f"`{value}` is not a number from 0.1 to 1000", param, ctx)
        return factor


class SpecOption(click.Option):
    """An option that sets a configuration field. `config_flags.load_config` reads it from the context.

    `field` is written as in a file, such as `networking.podSubnet`. With `local_path`, the value is a path
    and is made absolute.
    """

    def __init__(
        self,
        *args: Any,  # noqa: ANN401 - click's
        field: str,
        local_path: bool = False,
        **kwargs: Any,  # noqa: ANN401
    ) -> None:
        super().__init__(*args, **kwargs)
        self.field = tuple(field.split("."))
        self.local_path = local_path


def spec_option(*names: str, field: str, **attributes: Any) -> Callable[[F], F]:  # noqa: ANN401 - click's
    """Return an option that sets the given configuration field."""
    return click.option(*names, cls=SpecOption, field=field, **attributes)


def split_commas(_ctx: click.Context, _param: click.Parameter, value: tuple[str, ...]) -> tuple[str, ...]:
    """Split values at commas, so that `a,b` is the same as passing the option twice (a click callback)."""
    return tuple(part.strip() for text in value for part in text.split(",") if part.strip())


def list_option(*names: str, help: str, metavar: str) -> Callable[[F], F]:
    """Return an option that takes several values."""
    return click.option(
        *names,
        multiple=True,
        callback=split_commas,
        help=f"{help}; repeatable or comma-separated",
        metavar=metavar,
    )


bundle_key_option = spec_option(
    "--bundle-key",
    field="artifacts.bundleKeyFile",
    local_path=True,
    metavar="FILE",
    help="accept only a bundle that is signed by one of the SSH public keys in this file",
)


def make_bundle_option(help: str) -> Callable[[F], F]:
    """Return the options that specify a bundle and the key that must have signed it."""
    bundle = spec_option("--bundle", field="artifacts.bundle", local_path=True, metavar="FILE", help=help)
    return lambda command: bundle(bundle_key_option(command))


config_option = click.option(
    "--config",
    multiple=True,
    metavar="FILE",
    help="a configuration file or directory (- for stdin); repeatable",
)
skip_phases_option = list_option("--skip-phases", help="skip these phases", metavar="PHASE")
ignore_preflight_errors_option = list_option(
    "--ignore-preflight-errors", help="ignore these preflight errors, or `all`", metavar="NAME"
)
force_unmount_option = click.option(
    "--force-unmount",
    is_flag=True,
    help="force off a network or block volume that cannot be unmounted; its unsent writes are lost",
)
install_packages_option = click.option(
    "--install-packages",
    is_flag=True,
    help="install missing tools and kernel modules with apt, dnf or zypper; reset does not remove them",
)
dry_run_option = click.option(
    "--dry-run", is_flag=True, help="print what would be done, without changing anything"
)


def _scale_timeouts(ctx: click.Context, param: click.Parameter, factor: float) -> float:
    """Apply the factor until the command exits. Commands can therefore ignore this parameter."""
    if not ctx.resilient_parsing:
        ctx.find_root().with_resource(timeouts.scaled_by(factor))
    return factor


timeout_scale_option = click.option(
    "--timeout-scale",
    callback=_scale_timeouts,
    type=Factor(),
    default=1.0,
    metavar="FACTOR",
    help="multiply every timeout by this factor, for slow machines; default 1",
)
token_option = click.option(
    "--token",
    metavar="TOKEN",
    help="the bootstrap token; use --token-file or KUBEBOOT_TOKEN to keep it out of the shell history",
)
token_file_option = click.option(
    "--token-file", metavar="FILE", help="file to read the token from; - for stdin"
)
advertise_address_option = spec_option(
    "--apiserver-advertise-address",
    field="node.advertiseAddress",
    metavar="IP",
    help="the address at which other machines reach this one",
)
node_name_option = spec_option(
    "--node-name",
    field="node.name",
    metavar="NAME",
    help="this machine's name in the cluster; default: its hostname",
)
cri_socket_option = spec_option(
    "--cri-socket",
    field="node.criSocket",
    metavar="PATH",
    help="use your own container runtime at this socket; default: install containerd",
)
patches_option = spec_option(
    "--patches",
    field="patches.directory",
    metavar="DIR",
    help="a directory of patches for the components, named as for kubeadm",
)
certificate_key_option = click.option(
    "--certificate-key",
    metavar="KEY",
    help="the key for the uploaded certificates; can also be set in KUBEBOOT_CERTIFICATE_KEY",
)
certificate_key_file_option = click.option(
    "--certificate-key-file", metavar="FILE", help="file to read the certificate key from; - for stdin"
)
bundle_option = make_bundle_option("install from this bundle instead of downloading")
virtual_ip_option = spec_option(
    "--virtual-ip",
    field="loadBalancer.virtualIP.address",
    metavar="IP",
    help="a virtual IP address that fails over between control planes using VRRP",
)
pod_subnet_option = spec_option(
    "--pod-network-cidr",
    field="networking.podSubnet",
    metavar="CIDR",
    help="the pod address range; default 10.244.0.0/16; dual-stack: 10.244.0.0/16,fd00:244::/56",
)
service_subnet_option = spec_option(
    "--service-cidr",
    field="networking.serviceSubnet",
    metavar="CIDR",
    help="the Service address range; default 10.96.0.0/12; dual-stack: 10.96.0.0/12,fd00:96::/112",
)
open_firewall_option = spec_option(
    "--open-firewall",
    field="openFirewall",
    is_flag=True,
    help="allow cluster traffic through this machine's firewalls; reset undoes this",
)
drain_timeout_option = click.option(
    "--drain-timeout",
    type=Duration(),
    default=f"{timeouts.DRAIN_SECONDS / 60:g}m",
    show_default=True,
    metavar="DURATION",
    help="how long PodDisruptionBudgets may block a drain; each pod then gets its own grace period",
)


health_check_option = click.option(
    "--health-check",
    metavar="COMMAND",
    help="a shell command that must succeed before each machine; it is repeated until it does",
)


workload_options = combine(
    click.option(
        "--workload-timeout",
        type=Duration(),
        default=f"{timeouts.WORKLOAD_SECONDS / 60:g}m",
        show_default=True,
        metavar="DURATION",
        help="how long to wait for starting pods, for workloads to recover, and for --health-check",
    ),
    click.option(
        "--no-workload-wait", is_flag=True, help="do not wait for workloads to recover after a machine"
    ),
    health_check_option,
)
"""The options of the commands that wait for workloads after each machine."""


def read_workload_options(params: Mapping[str, Any]) -> WorkloadOptions:
    """Return what `workload_options` has parsed. A command waits and checks only if it has the option."""
    from kubeboot.cluster.options import NO_WAIT, WorkloadOptions

    if "health_check" not in params:
        return NO_WAIT
    limit = params.get("workload_timeout")
    return WorkloadOptions(
        timeouts.WORKLOAD_SECONDS if limit is None else limit.total_seconds(),
        not params.get("no_workload_wait", True),
        params["health_check"] or "",
        has_default_limit=params.get("max_unavailable") is None,
    )


kubeconfig_option = click.option(
    "--kubeconfig",
    default=ADMIN_CONF,
    show_default=True,
    metavar="FILE",
    help="the kubeconfig with the API server address and credentials",
)


run_options = combine(
    config_option,
    skip_phases_option,
    ignore_preflight_errors_option,
    install_packages_option,
    health_check_option,
    dry_run_option,
    timeout_scale_option,
)
"""The options of every command that runs a plan."""


certificate_key_options = combine(certificate_key_option, certificate_key_file_option)
"""The options that pass the certificate key as an argument or in a file."""


token_options = combine(token_option, token_file_option)
"""The options that pass the bootstrap token as an argument or in a file."""


# Options, progress output and tables that the artifact commands share.

_ARCHITECTURES = ("amd64", "arm64")

kubernetes_version_option = spec_option(
    "--kubernetes-version",
    field="kubernetesVersion",
    metavar="VERSION",
    help="the Kubernetes version; default v1.37.3",
)
architecture_option = click.option(
    "--arch", type=click.Choice(_ARCHITECTURES), help="the target architecture; default: that of this machine"
)
architectures_option = click.option(
    "--arch",
    type=click.Choice(_ARCHITECTURES),
    multiple=True,
    help="the target architecture; repeatable; default: that of this machine",
)
profile_option = spec_option(
    "--profile",
    field="profile",
    metavar="PROFILE",
    help="the security profile: default, hardened or kubeadm; an existing cluster keeps its profile",
)
network_policies_option = spec_option(
    "--network-policies",
    field="networkPolicies.enforced",
    type=bool,
    metavar="BOOL",
    help="whether NetworkPolicies are enforced; default true",
)
restrict_ports_option = spec_option(
    "--restrict-ports",
    field="networking.restrictPorts",
    type=bool,
    metavar="BOOL",
    help="whether internal ports accept only the cluster's Nodes; default true in a new cluster",
)
pod_network_option = spec_option(
    "--pod-network",
    field="networking.podNetwork",
    metavar="NAME",
    help="the pod network: flannel, cilium, or none if you install another one yourself",
)
network_encryption_option = spec_option(
    "--network-encryption",
    field="networking.encryption",
    metavar="NAME",
    help="the encryption of pod traffic between Nodes: wireguard, or none (the default)",
)
kube_proxy_option = spec_option(
    "--kube-proxy",
    field="networking.kubeProxy",
    type=bool,
    metavar="BOOL",
    help="whether to install kube-proxy; default true",
)
lock_option = spec_option(
    "--lock",
    field="artifacts.lockFile",
    local_path=True,
    metavar="FILE",
    help="your own lock file; default /etc/kubeboot/lock.yaml, or in ~/.config/kubeboot",
)
locked_option = spec_option(
    "--locked", field="artifacts.locked", is_flag=True, help="fail if an artifact is not in a lock file"
)
cache_option = spec_option(
    "--cache-dir",
    field="artifacts.cacheDir",
    local_path=True,
    metavar="DIR",
    help="the download cache directory; default /var/cache/kubeboot, or in ~/.cache",
)
image_repository_option = spec_option(
    "--image-repository",
    field="artifacts.imageRepository",
    metavar="PREFIX",
    help="the registry to pull images from; default registry.k8s.io",
)


download_options = combine(
    kubernetes_version_option,
    image_repository_option,
    lock_option,
    locked_option,
    cache_option,
    config_option,
)
"""The options of every command that may download artifacts."""


def progress_printer(runtime: Runtime, done: str = "downloaded") -> ProgressCallbacks:
    """Return callbacks that print resolved artifacts and periodic download progress."""
    from kubeboot.artifacts import download

    return download.text_progress(runtime.say, done, warn=runtime.warn)


def with_network_images(
    spec: ClusterSpec, runtime: Runtime, origin: Path | None, *, dry_run: bool
) -> ClusterSpec:
    """Render the pod network's chart, which names its images. It comes from `origin`, or from upstream."""
    if spec.networking.traits.addon is None:
        return spec
    from kubeboot.artifacts import commands
    from kubeboot.cluster.cilium import rendering
    from kubeboot.config import cilium_notes
    from kubeboot.engine.events import Event, Notice

    def emit(event: Event) -> None:
        # The command itself repeats the warnings about downloads.
        if isinstance(event, Notice) and event.level == "info":
            runtime.say(event.message)

    spec = rendering.with_unchecked_rendering(commands.with_origin(spec, origin), emit, dry_run=dry_run)
    for text in cilium_notes.read(spec).warnings:
        runtime.warn(text)
    return spec


def resolve_architecture(selected: str | None) -> str:
    """Return the selected architecture, or that of this machine."""
    from kubeboot.artifacts import commands

    return selected or commands.this_arch()


def resolve_architectures(selected: tuple[str, ...]) -> tuple[str, ...]:
    """Return the selected architectures without duplicates, or the architecture of this machine."""
    return tuple(dict.fromkeys(selected)) or (resolve_architecture(None),)


def catalog_table(catalog: Catalog, places: Mapping[str, str]) -> str:
    """Format a catalog as a table. `places` maps each binary to its source."""
    from kubeboot.cli.output import results

    rows = [
        (binary.name, binary.version, _short_sum(binary.sha256), places.get(binary.name, ""))
        for binary in catalog.binaries
    ]
    rows += [
        (image.component, image.name.rpartition(":")[2], _short_sum(image.digest), image.name)
        for image in catalog.images
    ]
    return results.format_table(("NAME", "VERSION", "SHA256", "FROM"), rows)


def _short_sum(checksum: str) -> str:
    return checksum.removeprefix("sha256:")[:16] or "not known yet"


def catalog_data(catalog: Catalog, places: Mapping[str, str]) -> dict[str, Any]:
    """Return a catalog as JSON data, with null for unknown values."""
    binaries = [
        {
            "name": binary.name,
            "version": binary.version,
            "sha256": binary.sha256 or None,
            "size": binary.size or None,
            "path": binary.path or None,
            "from": places.get(binary.name),
        }
        for binary in catalog.binaries
    ]
    tools = [binary for binary in binaries if not binary["path"]]
    images = [
        {
            "component": image.component,
            "name": image.name,
            "digest": image.digest or None,
            "size": image.size or None,
        }
        for image in catalog.images
    ]
    return {
        "kubernetesVersion": catalog.kubernetes_version,
        "arch": catalog.arch,
        "binaries": [binary for binary in binaries if binary["path"]],
        "images": images,
        **({"tools": tools} if tools else {}),
    }
