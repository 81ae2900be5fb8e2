"""Finds Nodes that have registered again while flannel was running. It reads its Node only at startup."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.components.network import flannel
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import pod_ranges
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.doctor import network
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

_REPEAT = (
    "run `kubeboot up` for the cluster; or repeat `kubeboot init` or `kubeboot join` on {}, for which `sudo "
    "kubeboot token create --print-join-command` prints a new command"
)


def unannounced_nodes(context: DoctorContext) -> Iterator[Finding]:
    """Report Ready Nodes without flannel's annotations, which the other Nodes therefore ignore."""
    for node in context.nodes if network.backend(context) else ():
        name = node["metadata"]["name"]
        if object_status.is_ready(node) and pod_ranges(node) and not flannel.is_announced(node):
            yield Finding(
                f"FlannelNode-{name}",
                f"the Node {name} lacks flannel's annotations, so other Nodes cannot reach its pods; flannel "
                "writes them only when it starts, and a Node that has registered again has none",
                context.rerun_command if name == context.name else _REPEAT.format(name),
                about=name,
            )


def foreign_addresses(
    ranges: Mapping[str, Sequence[str]], pods: Iterable[tuple[str, str, str]]
) -> Iterator[Finding]:
    """Report pods outside the `ranges` of their Node. Each pod is given by its Node, name and address."""
    misplaced: dict[str, list[str]] = {}
    networks = {node: [ipaddress.ip_network(each) for each in parts] for node, parts in ranges.items()}
    for node, name, address in pods:
        own = networks.get(node)
        if own and not any(ipaddress.ip_address(address) in each for each in own):
            misplaced.setdefault(node, []).append(f"{name} ({address})")
    for node, names in misplaced.items():
        yield Finding(
            f"PodRange-{node}",
            f"the Node {node} has the pod range {' and '.join(ranges[node])}, but these pods have addresses "
            f"outside it, which other Nodes cannot reach: {shortened(names, 3)}",
            _REPEAT.format(node),
            about=node,
        )
