"""Checks of a pod network that has an agent. They also work with a worker's credentials."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.components.network import providers
from kubeboot.engine import cause_checks
from kubeboot.kube.clients.api import get_if_allowed
from kubeboot.kube.objects import object_status
from kubeboot.operations.doctor import peers, tunnel
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding


def network_agent(context: DoctorContext) -> Iterable[Finding]:
    """Check that the agent works on this machine, and that its CNI configuration exists."""
    if (agent := providers.of(context.spec).agent) is None:
        return
    containers = (each for each in context.host.containers() if each.namespace == agent.namespace)
    running = next((each for each in containers if each.name == agent.container and each.pid), None)
    can_read = running is not None and context.api_ready
    pod = (
        get_if_allowed(context.api, "v1", "Pod", running.pod, agent.namespace)
        if running and can_read
        else None
    )
    if running is None or (pod and not object_status.is_ready(pod)):
        if not any(
            each.node == context.name and agent.owns(each.name) for each in context.status.unready_pods
        ):
            yield Finding(
                "NetworkAgent",
                f"{agent.title} {'is not ready' if running else 'does not run'} on this machine, so no pod "
                "can start here, and changes of Services and NetworkPolicies have no effect",
                "run `sudo kubeboot doctor` on a control plane, or: "
                f"{agent.pod_command('describe', context.name)}",
            )
    elif cause_checks.lacks_cni_config(context.host, ""):
        yield Finding(
            "NetworkConfig",
            f"{cause_checks.CNI_DIR} has no CNI configuration, so no pod can start here",
            f"{agent.title} writes it when it starts: {agent.pod_command('delete', context.name)}",
        )


def other_nodes(context: DoctorContext) -> Iterable[Finding]:
    """Connect to other Nodes through the pod network. A refusal is a response too."""
    if providers.of(context.spec).agent is None:
        return
    results = tunnel.connect_to_next(context, peers.find_peers(context))
    failed = ((peer, error) for peer, error in results.items() if error)
    if silent := [peer for peer, error in failed if not isinstance(error, ConnectionRefusedError)]:
        yield peers.unreachable(context, silent)
