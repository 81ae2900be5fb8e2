"""The kubelet's serving certificate, which the API server verifies for logs and `exec`.

A control plane issues its own, like all its certificates. Other kubelets request one from the cluster and
renew it before it expires (`serverTLSBootstrap`). `credentials.certificate_approver` approves the requests.
"""

from __future__ import annotations

import contextlib
import dataclasses
import ssl
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import timeouts
from kubeboot.components.kubelet.certificate import SERVER_LINK
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.http import Endpoint, tls_context
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki import addresses
from kubeboot.steps import connections
from kubeboot.steps.restarts import KUBELET_UNIT

PORT = 10250
_PROBES = 32
_TIMEOUT = 3.0


def problem(host: HostView, address: str, authority: bytes) -> str | None:
    """Return why the kubelet at this address cannot be verified with the CA (PEM), or None if it can."""
    context = tls_context(Endpoint(addresses.url(address, PORT), authority))

    def shake_hands() -> None:
        with contextlib.closing(host.dial(address, PORT, _TIMEOUT)) as connection:
            connection.settimeout(timeouts.extended(_TIMEOUT))
            context.wrap_socket(connection, server_hostname=address).close()

    try:
        connections.repeat_timeouts(host, address, PORT, shake_hands)
    except ssl.SSLCertVerificationError as error:
        return f"its certificate is not trusted: {error.verify_message}"
    except ssl.SSLError:
        return "it has no certificate yet"
    except OSError as error:
        return f"it does not respond: {error.strerror or error}"
    return None


def problems(host: HostView, nodes: Iterable[NodeInfo], authority: bytes) -> dict[str, str]:
    """Return the problem of each Node whose kubelet cannot be verified. Connections are made from `host`."""
    first = {node.name: next(iter(node.addresses), None) for node in nodes}

    def ask(address: str | None) -> str | None:
        return problem(host, address, authority) if address else "it has no address yet"

    with ThreadPoolExecutor(_PROBES) as pool:
        answers = dict(zip(first, pool.map(ask, first.values()), strict=True))
    return {name: answer for name, answer in answers.items() if answer}


@dataclasses.dataclass(frozen=True)
class Verified:
    """The kubelet at this address can be verified with the CA (PEM)."""

    address: str
    authority: bytes = dataclasses.field(repr=False)
    deadline: float = 120.0
    sentence: str = "the kubelet to serve a certificate from the new CA"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return problem(view.host, self.address, self.authority)

    def explain(self, view: View) -> str:
        return "see `kubectl get certificatesigningrequests`, and kubeboot-approver.service on control planes"


class RenewServingCertificate(Step):
    """A kubelet that requests its serving certificate from the cluster has one from this CA (PEM)."""

    address: str
    authority: bytes = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        found = problem(view.host, self.address, self.authority)
        return Drift(f"renew the kubelet's serving certificate: {found}", "change") if found else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.remove(SERVER_LINK)
        target.host.restart(KUBELET_UNIT)
