"""Matching of a machine to its Node. Machines that were cloned from one template share their machine ID."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki import inspect


def find(nodes: Iterable[NodeInfo], machine: Facts) -> NodeInfo | None:
    """Of the Nodes with the machine's ID, the one that its kubelet's certificate names.

    Without a certificate the address decides, and for a joined machine that has moved, the host name.
    """
    candidates = [node for node in nodes if machine.machine_id and node.machine_id == machine.machine_id]
    if machine.joined and (name := certified_name(machine)):
        return next((node for node in candidates if node.name == name), None)
    addresses = frozenset(machine_addresses(machine))
    matches = [node for node in candidates if addresses.intersection(node.addresses)]
    if machine.joined and not matches:
        matches = candidates
    if len(matches) > 1:
        matches = [node for node in matches if node.name == machine.hostname.lower()]
    return matches[0] if matches else None


def others(nodes: Iterable[NodeInfo], machine: Facts) -> list[NodeInfo]:
    """Return the Nodes that are known to be other machines."""
    known = tuple(nodes)
    own = find(known, machine)
    return [node for node in known if (node != own if own else node.machine_id != machine.machine_id)]


def certified_name(machine: Facts) -> str | None:
    """Return the Node name in the certificate of the machine's kubelet."""
    text = f"-----BEGIN CERTIFICATE-----\n{machine.kubelet_certificate}\n-----END CERTIFICATE-----\n"
    return inspect.node_name(text.encode())
