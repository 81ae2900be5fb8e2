"""Whether the machine of a leaving Node still exists. A silent kubelet does not show that it is gone."""

from __future__ import annotations

import dataclasses

from kubeboot.components.kubelet import serving
from kubeboot.components.node import drain
from kubeboot.engine.step import View
from kubeboot.host.api import HostView
from kubeboot.steps import connections

_PORTS = (22, serving.PORT)


@dataclasses.dataclass(frozen=True)
class Presence:
    """What a command knows about the machine, apart from its Node."""

    addresses: tuple[str, ...] = ()
    """Where it responds if it is running."""
    is_reached: bool = False
    """Whether the command runs on it, or has logged in to it."""

    def is_reachable(self, view: View, node: str) -> bool:
        return (
            self.is_reached
            or drain.kubelet_reports(view.api, node)
            or responding_address(view.host, self.addresses) is not None
        )


def responding_address(host: HostView, addresses: tuple[str, ...]) -> str | None:
    """Return the first of these addresses at which a machine is running."""
    return next((at for at in addresses if any(_responds(host, at, port) for port in _PORTS)), None)


def _responds(host: HostView, address: str, port: int) -> bool:
    """A refusal shows a running machine too."""
    error = connections.dial_error(host, address, port)
    return error is None or isinstance(error, ConnectionRefusedError)
