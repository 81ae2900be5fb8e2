"""A temporary nftables table that leads a new cluster's first pods to the API server before kube-proxy runs.

CoreDNS repeats a failed connection only after one and two more seconds. The table stays until DNS responds,
because kube-proxy's pod is Ready before it has written its rules. A reboot and `reset` remove it too.
"""

from __future__ import annotations

import contextlib
import dataclasses
from typing import ClassVar

from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.pki import addresses

TABLE = ("ip", "kubeboot-first-start")
ADDED = "packet-rules/api-shortcut"
REMOVED = "packet-rules/api-shortcut-removed"


@dataclasses.dataclass(frozen=True, kw_only=True)
class AddShortcut(Step):
    """Creates the table. If the machine rejects it, CoreDNS only becomes Ready later."""

    service: str
    server: str
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"create the nftables table {TABLE[1]} until DNS responds")

    def apply(self, target: Target, values: Values) -> None:
        rule = f'iifname "cni0" ip daddr {self.service} tcp dport 443 dnat to {self.server}'
        chain = f"chain pods {{ type nat hook prerouting priority -110; {rule}; }}\n"
        with contextlib.suppress(CommandFailed):
            target.host.replace_nft_table(*TABLE, chain)


@dataclasses.dataclass(frozen=True, kw_only=True)
class RemoveShortcut(Step):
    """The table does not exist. Established connections keep their destination."""

    def check(self, view: View, values: Values) -> Check:
        exists = TABLE in view.host.nft_tables()
        return Drift(f"delete the nftables table {TABLE[1]}", "remove") if exists else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.delete_nft_table(*TABLE)


def step(spec: ClusterSpec, node: NodeSettings) -> Step:
    """Return the step that creates the table."""
    return AddShortcut(
        id=ADDED,
        title="Lead the first pods directly to the API server",
        on=node.name,
        requires=frozenset({"trees/", "kernel/"}),
        service=addresses.first_addresses(spec.networking.service_subnet)[0],
        server=addresses.join(node.address, spec.api_server.bind_port),
    )


def removal_step(node: NodeSettings) -> Step:
    """Return the step for every plan of a control plane, any of which may follow an interrupted `init`."""
    return RemoveShortcut(
        id=REMOVED,
        title="Remove the packet rule for the first pods",
        on=node.name,
        after=frozenset({"dns/"}),
    )
