"""Checks that a machine whose address has changed is the one that the cluster knows, and not a clone."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterable

from kubeboot.base import errors, timeouts
from kubeboot.base.quoting import arg
from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.kubelet import serving
from kubeboot.components.kubelet.config import address_labels
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.clients.http import Endpoint, tls_context
from kubeboot.pki import addresses
from kubeboot.steps import connections

_TIMEOUT = 3.0
IS_COPY = "KB_NODE_NAME_TAKEN"


def require_original(
    host: HostView, node: str, former: Iterable[str], authority: bytes, port: int = serving.PORT
) -> None:
    """Raise Occupied if a server at a former address of this machine still has a certificate with its name.

    `port` is the port of that server, by default the kubelet's.
    """
    for address in former:
        if _runs_at(host, addresses.url(address, port), node, authority):
            raise errors.Occupied(
                f"{host.facts().hostname} is a copy of {node}, which still runs at {address}: nothing was "
                "changed",
                hint="run `sudo kubeboot reset --force` on the copy, and give it its own name and "
                f"/etc/machine-id; if the machine at {address} is the copy, switch it off",
                reason=IS_COPY,
            )


def _runs_at(host: HostView, url: str, node: str, authority: bytes) -> bool:
    """Return whether the server at `url` has this Node's certificate. The address may be reassigned."""
    context = tls_context(Endpoint(url, authority))
    address, port = addresses.split(url.split("://")[-1], serving.PORT)

    def shake_hands() -> None:
        with contextlib.closing(host.dial(address, port, _TIMEOUT)) as connection:
            connection.settimeout(timeouts.extended(_TIMEOUT))
            context.wrap_socket(connection, server_hostname=node).close()

    try:
        connections.repeat_timeouts(host, address, port, shake_hands)
    except OSError:
        return False
    return True


def with_kubelet_address(spec: ClusterSpec, host: HostView, facts: Facts) -> ClusterSpec:
    """Use the address in the user's own --node-ip flag, unless the configuration specifies one."""
    if spec.node.advertise_address or facts.uid != 0:
        return spec
    kubelet = effective_kubelet.read_planned(host, spec.kubernetes_version)
    address = next(iter(kubelet.addresses), "")
    if kubelet.origin("--node-ip") in effective_kubelet.OWN_FILES or address not in machine_addresses(facts):
        return spec
    return spec.model_copy(update={"node": spec.node.model_copy(update={"advertise_address": address})})


def warn_of_recorded_address(api: ApiView, host: HostView, node: NodeSettings, emit: Emit) -> None:
    """Explain how a worker gets a certificate for its new address. A join token cannot change the label."""
    labels = ((api.get("v1", "Node", node.name) or {}).get("metadata") or {}).get("labels") or {}
    used = next(iter(effective_kubelet.read_running(host).addresses), node.address)
    current = address_labels(dataclasses.replace(node, address=used))
    if outdated := [f"{name}={value}" for name, value in current if labels.get(name, value) != value]:
        text = (
            f"`kubectl logs` and `exec` fail on {node.name} until a control plane accepts its new address: "
            f"kubectl label node {arg(node.name, *outdated)} --overwrite"
        )
        emit(Notice("warning", text))
