"""Checks the machine's id, its names and what they resolve to, and how its Node will register."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.effective.kubelet import read_planned
from kubeboot.config import addons
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

LOOPBACK_NAMES = frozenset({"localhost", "localhost4", "localhost6"})
"""Every machine has these names, possibly with a domain."""


@on_member("same")
def machine_id(context: PreflightContext) -> Iterable[Finding]:
    if not re.fullmatch(r"(?!0{32})[0-9a-f]{32}", context.facts.machine_id):
        yield Finding(
            "MachineID",
            f"/etc/machine-id is {context.facts.machine_id or 'empty'!r}",
            "rm -f /etc/machine-id; systemd-machine-id-setup",
        )


@on_member("skip")
def hostname(context: PreflightContext) -> Iterable[Finding]:
    name = context.node.name
    if name.split(".")[0] in LOOPBACK_NAMES or name.isdigit():
        yield Finding(
            "Hostname",
            f"the Node would be called {name}, which is not unique",
            "hostnamectl set-hostname NAME; or set --node-name NAME",
        )
    if len(name) > 63:
        yield Finding(
            "HostnameLength",
            f"the Node's name has {len(name)} characters; the label kubernetes.io/hostname allows 63",
            f"set a shorter name with --node-name {arg(name[:63].split('.')[0])}",
        )


@on_member("same")
def localhost(context: PreflightContext) -> Iterable[Finding]:
    addresses = {address for address, names in _hosts_entries(context) if "localhost" in names}
    if not addresses or addresses - {"127.0.0.1", "::1"}:
        yield Finding(
            "Localhost",
            f"/etc/hosts maps localhost to {', '.join(sorted(addresses)) or 'no address'}",
            r"sed -i.bak -E '/^\s*::1\s/!s/\slocalhost(\s|#|$)/\1/g' /etc/hosts && "
            r"printf '\n127.0.0.1 localhost\n' >> /etc/hosts",
            "warning",
        )


@on_member("same")
def own_name(context: PreflightContext) -> Iterable[Finding]:
    """Check the host name in /etc/hosts. A loopback address is accepted, as Debian's installer adds one."""
    name = context.facts.hostname
    own = {address.split("/")[0] for nic in context.facts.nics for address in nic.addresses}
    for address, names in _hosts_entries(context):
        if name in names and address not in own and not address.startswith(("127.", "::1")):
            script = arg(f"/^{arg(address)}\\s/d", own=True)
            yield Finding(
                "HostsEntry",
                f"/etc/hosts maps this machine's name {name} to {address}, which is not its address",
                f"sed -i {script} /etc/hosts",
                "warning",
            )


@on_member("same")
def serving(context: PreflightContext) -> Iterable[Finding]:
    if context.spec.kubelet.get("serverTLSBootstrap") is False and context.node.role == "control_plane":
        yield Finding(
            "ServingCertificates",
            "the kubelets use self-signed serving certificates (kubelet.serverTLSBootstrap: false), so "
            "neither the API server nor a metrics server can verify them",
            "remove kubelet.serverTLSBootstrap, so that the cluster signs and renews these certificates",
            "warning",
        )


@on_member("skip")
def cloud_provider(context: PreflightContext) -> Iterable[Finding]:
    """Check for a cloud controller manager, except on joining machines, whose cluster may have one."""
    if context.cluster is not None or not context.node.is_node or addons.has_cloud_controller(context.spec):
        return
    own_flags = read_planned(context.host, context.spec.kubernetes_version).pairs
    if dict((*context.node.kubelet_arguments, *own_flags)).get("cloud-provider") == "external":
        yield Finding(
            "CloudProvider",
            "the kubelet waits for a cloud controller manager (cloud-provider: external), but no addon "
            f"provides one: until one runs, the Node has the taint {addons.UNINITIALIZED}, and pods stay "
            "Pending, including CoreDNS",
            "install your provider's cloud controller manager after init, or add it as an addon; see "
            "docs/writing-addons.md",
            "warning",
        )


def _hosts_entries(context: PreflightContext) -> list[tuple[str, list[str]]]:
    """Return the address and the names in each line of /etc/hosts."""
    rows = (line.split("#")[0].split() for line in context.text("/etc/hosts").splitlines())
    return [(row[0], row[1:]) for row in rows if row]


CHECKS: tuple[Check, ...] = (
    machine_id, hostname, localhost, own_name, serving, cloud_provider,
)  # fmt: skip
