"""The pod addresses that the CNI plugin host-local has reserved on a machine, with a file for each.

An address leaks if its sandbox disappears without a call of the plugin, as when containerd loses its data.
"""

from __future__ import annotations

from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.pki.addresses import is_ip

DIRECTORY = "/var/lib/cni/networks/cbr0"
STEP_ID = "node/pod-addresses"


def reserved(host: HostView) -> tuple[str, ...]:
    """Return all reserved addresses, which new pods cannot get."""
    return tuple(filter(is_ip, host.listdir(DIRECTORY)))


def leaked(host: HostView) -> tuple[str, ...]:
    """Return the reserved addresses that belong to no sandbox."""
    return host.leaked_addresses(DIRECTORY) if reserved(host) else ()


class FreeLeakedAddresses(Step):
    """Every reserved address belongs to a sandbox."""

    def check(self, view: View, values: Values) -> Check:
        count = len(leaked(view.host))
        return (
            Drift(f"free the pod addresses that belong to no sandbox: {count}", "remove") if count else Ok()
        )

    def apply(self, target: Target, values: Values) -> None:
        for address in leaked(target.host):
            target.host.remove(f"{DIRECTORY}/{address}")


def step(node: NodeSettings) -> Step:
    """Return the step for a machine with flannel."""
    return FreeLeakedAddresses(
        id=STEP_ID, title="Free leaked pod addresses", on=node.name, requires=frozenset({"runtime/"})
    )
