"""Finds kubelet settings that kubeboot relies on, but that the user's own flags or drop-ins override."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator

from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.effective.kubelet import FLAG_OF, OWN_FILES, Kubelet
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.network import restricted_ports
from kubeboot.config import node_cidrs
from kubeboot.config.rules import kubelet_and_proxy, pool_nodes
from kubeboot.host.model import machine_addresses
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

_RESTART = "systemctl daemon-reload && systemctl restart kubelet"
_PER_MACHINE = ("cgroupDriver", "containerRuntimeEndpoint")
"""The container runtime decides these, and has its own checks."""
_ACCEPTED = (*OWN_FILES, kubelet_service.ADOPTED_CONFIG, kubelet_service.ADOPTED_UNIT)


@on_member("adapt")
def node_address(context: PreflightContext) -> Iterable[Finding]:
    """Check that the kubelet reports the addresses that flannel and its serving certificate use."""
    node = context.node
    wanted = tuple(filter(None, (node.address, node.ipv6_address)))
    for kubelet, path in _overriding(context, "--node-ip"):
        given = kubelet.addresses[: 2 if node_cidrs.is_dual_stack(context.spec) else 1]
        if given in ((), wanted):
            continue
        hint = _undo(context, "--node-ip", path)
        if path and given[0] != node.address and given[0] in machine_addresses(context.facts):
            hint += (
                f"; or, to use {given[0]}, set it as node.advertiseAddress or as this machine's address in "
                "the inventory, and apply that"
            )
        yield Finding(
            "KubeletOverride-node-ip",
            f"{_source(path)} sets --node-ip={','.join(given)}, but the pod network and the kubelet's "
            f"serving certificate are set up for {','.join(wanted)}",
            hint,
            "warning" if given == wanted[:1] else "error",
        )
        return


@on_member("adapt")
def node_name(context: PreflightContext) -> Iterable[Finding]:
    """Check that the kubelet uses the name in its certificate. A systemd specifier cannot be compared."""
    for kubelet, path in _overriding(context, "--hostname-override"):
        name = kubelet.flags["--hostname-override"].strip() or context.facts.hostname
        if name.lower() != context.node.name and "%" not in name:
            yield Finding(
                "KubeletOverride-hostname-override",
                f"{_source(path)} sets --hostname-override={name}, but the kubelet's certificate is valid "
                f"only for the Node {context.node.name}",
                _undo(context, "--hostname-override", path),
            )
            return


@on_member("adapt")
def undeclared_cloud(context: PreflightContext) -> Iterable[Finding]:
    """Warn if kubeboot restricts the health check ports, because only the user's files mention a cloud."""
    port, is_restricted = restricted_ports.PROXY_HEALTH_PORT, context.spec.networking.restrict_ports
    if is_restricted is False or ("tcp", port) not in restricted_ports.ports(context.spec, context.node):
        return
    for kubelet, path in _overriding(context, "--cloud-provider"):
        is_closed = is_restricted or not context.is_managed
        if path and is_closed and kubelet.flags["--cloud-provider"] == "external":
            yield Finding(
                "KubeletOverride-cloud-provider",
                f"{path} sets --cloud-provider=external, but kubeboot's configuration does not, so port "
                f"{port} and the gateway's health check ports are closed to the cloud's load balancers, "
                "unless networking.trustedRanges lists them",
                "add `{name: cloud-provider, value: external}` to node.kubeletExtraArgs, and apply that file "
                "with `kubeboot up`, `init` or `join`",
                "warning",
            )


def _overriding(context: PreflightContext, flag: str) -> Iterator[tuple[Kubelet, str | None]]:
    """Yield the next kubelet if a file overrides kubeboot's flag, or the running one if a file did."""
    if not context.node.is_node:
        return
    running = effective_kubelet.read_running(context.host, context.spec.kubernetes_version)
    path = running.origin(flag)
    if path not in (None, *OWN_FILES) and flag in running.after_restart().flags:
        yield running.after_restart(), path
    elif context.is_managed and len({value for name, value in running.pairs if f"--{name}" == flag}) > 1:
        yield running, None


@on_member("only")
def managed_fields(context: PreflightContext) -> Iterable[Finding]:
    """Apply the rules for the `kubelet` section to the values in effect. An override may be intended."""
    if not context.node.is_node:
        return
    settings = effective_kubelet.read_settings(context.host, context.spec.kubernetes_version)
    for path in sorted(settings.flaws.keys() - OWN_FILES):  # Their steps write kubeboot's own files again.
        message = f"{path} is malformed, so the kubelet cannot start with it: {settings.flaws[path]}"
        yield Finding("KubeletFile", message, "correct or remove that file", "warning")
    for field, (_, allowed) in kubelet_and_proxy.managed_kubelet_fields(context.spec).items():
        if field not in FLAG_OF or field in _PER_MACHINE:
            continue
        value, origin = settings.value(field), settings.origin(field)
        if value not in (None, *allowed) and origin not in _ACCEPTED:
            name = FLAG_OF[field] if FLAG_OF[field] in settings.kubelet.flags else field
            yield Finding(
                f"KubeletOverride-{FLAG_OF[field].removeprefix('--')}",
                f"{_source(origin)} sets {name} to {json.dumps(value, default=str)}, but the cluster relies "
                f"on {json.dumps(allowed[0])}",
                _undo(context, name, origin),
                "warning",
            )


@on_member("same")
def pool_settings(context: PreflightContext) -> Iterable[Finding]:
    """The configuration's rules know only the combinations of pools that `hosts` has."""
    own = context.node.pools
    for problem in pool_nodes.check_sum(context.spec, own.kubelet) if own.kubelet else ():
        given = ", ".join(name for name in own.names if name in context.spec.pools)
        yield Finding(
            "KubeletPools",
            f"the kubelet cannot run with the settings of its host and its pools ({given}): {problem}",
            "correct these settings in the Cluster file, or choose other pools",
        )


def _source(path: str | None) -> str:
    return path or "the command line of the running kubelet"


def _undo(context: PreflightContext, name: str, path: str | None) -> str:
    if path is None:
        return _RESTART
    return f"remove {name} from {path}" + (f", then run `{_RESTART}`" if context.is_managed else "")


CHECKS: tuple[Check, ...] = (node_address, node_name, undeclared_cloud, managed_fields, pool_settings)
