"""The parts of a surviving machine's plan that a restore runs. Its other settings are left to `up`."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot.components.backup import restore_steps
from kubeboot.components.cluster import identity
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import former_backend
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.operations.backup.plans.restore import COMMAND, with_last_step, with_steps
from kubeboot.pki import addresses
from kubeboot.plans import up
from kubeboot.plans.pause import Pause
from kubeboot.steps import waits

_CREDENTIALS = ("pki/", "kubeconfig/", "kubelet/certificate-request", "kubelet/client-certificate")
_NODE = (
    "node/registered", "node/ready", "node/mark", "node/address", "node/flannel-address",
    "node/cilium-addresses",
)  # fmt: skip
_ENDPOINT = ("virtual-ip/", "load-balancer/serves")
_BACKEND = ("kernel/", "firewall/", "ports/", "runtime/forwarding", "node/mtu", "node/backend")
"""The steps that depend on flannel's backend."""


def plan_redirection(plan: Plan, spec: ClusterSpec, node: NodeSettings, api_servers: Iterable[str]) -> Plan:
    """Import the images of the restored pods, and point haproxy at the new API servers.

    This needs no API, and restarts nothing.
    """
    images = up.plan_images(plan)
    step = restore_steps.ReplaceServers(
        id="restore/servers",
        title="Point haproxy at the new control planes",
        on=node.name,
        after=frozenset(each.id for each in images.steps),
        path=haproxy.CONFIG,
        spec=spec,
        node=node,
        backends=tuple((f"api-{address}", address, spec.api_server.bind_port) for address in api_servers),
    )
    steps = (*images.steps, *((step,) if endpoint.runs_haproxy(spec, node.role) else ()))
    title = f"{spec.cluster_name}: reconnect {node.name}"
    return dataclasses.replace(images, command=COMMAND, title=title, steps=steps)


def plan_reconnection(
    plan: Plan, node: NodeSettings, revision: int, kubelet: str, *, rotates_ca: bool, switches: bool = False
) -> Plan:
    """Select what a machine needs to reach the restored cluster, and wait until it has done so.

    `kubelet` is its version, if known. With `rotates_ca`, haproxy may have to restart to trust both CAs.
    With `switches`, the machine is set up for another backend than the restored flannel.
    """
    wanted = (
        identity.RECORD,
        *_CREDENTIALS,
        *_NODE,
        *_ENDPOINT,
        *(("load-balancer/",) if rotates_ca else ()),
        *(_BACKEND if switches else ()),
    )
    kept = plan.only(lambda step: step.id.startswith(wanted) and step.id != "ports/removed")
    start = Pause(COMMAND, node).start_kubelet(*(s.id for s in kept.steps if s.id.startswith(_CREDENTIALS)))
    kept = with_steps(kept, (start,), (step.id for step in kept.steps if "kubelet/service" in step.requires))
    if node.role != "worker":
        return kept
    reconnected = waits.Await(
        id="restore/reconnected",
        title=f"Wait for the kubelet of {node.name} to reconnect",
        on=node.name,
        requires=frozenset({"node/registered"}),
        condition=restore_steps.KubeletReconnected(node.name, revision, kubelet),
    )
    kept = with_steps(kept, (reconnected,), ("node/ready",))
    if not switches:
        return kept
    # The former devices go last, because they tell a resumed run that the other steps are still needed.
    return with_last_step(kept, next(step for step in plan.steps if step.id == former_backend.DELETED))


def endpoint_step(spec: ClusterSpec, node: NodeSettings) -> Step:
    """Wait until a worker reaches the API. In a surviving etcd, every Lease is newer than the backup."""
    address, port = addresses.split(endpoint.worker_api_url(spec).removeprefix("https://"), 0)
    return waits.Await(
        id="restore/endpoint",
        title=f"Wait for {node.name} to reach the API",
        on=node.name,
        condition=haproxy.ApiServerAnswers(
            node.name, address, port, sentence=f"an API server to respond at {address}"
        ),
    )


def plan_etcd_machine(plan: Plan, host: str) -> Plan:
    """Record the new cluster ID. A rerun must not mistake the machine for one that it has set up."""
    forget = restore_steps.RemoveRecord(
        id="restore/earlier",
        title="Remove the record of an earlier restore",
        on=host,
        path=restore_steps.STARTED,
    )
    return with_steps(plan.only(lambda step: step.id == identity.RECORD), (forget,), (identity.RECORD,))
