"""The rotation of the cluster CA: its files, and the parts of the plans of `up` that use the new CA.

An API server presents its certificate with the new CA's certificate, cross-signed by the old CA. A client
that knows only the old CA trusts the server until that chain is dropped, so pods can restart at any time.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterator, Sequence

from kubeboot.components.cluster import addons
from kubeboot.components.control_plane import api_server_pause, control_plane_pods, signing_certificate
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, PodReader
from kubeboot.components.credentials import certificates
from kubeboot.components.kubelet import serving
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import providers
from kubeboot.components.network.interface import PodNetwork
from kubeboot.components.rotation import rotation_steps, system_pods
from kubeboot.components.rotation.rotation_steps import Use
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.components.upgrade.held_pods import ReplaceHeldPods
from kubeboot.config import derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step
from kubeboot.engine.values import Secret
from kubeboot.operations.certs.rotate.plans.rotation import COMMAND, CONTROLLER_MANAGER, INSTALL, node_ready
from kubeboot.pki import build, profiles
from kubeboot.plans.pause import Pause, with_order
from kubeboot.steps import files, waits

_MANIFESTS = {
    CONTROLLER_MANAGER,
    f"{CONTROLLER_MANAGER}-ready",
    control_plane_pods.SCHEDULER,
    f"{control_plane_pods.SCHEDULER}-ready",
    control_plane_pods.READY,
}
_CREDENTIALS = {
    "cluster/info",
    "kubelet/certificate-request",
    "kubelet/client-certificate",
    "kubelet/service",
}


def plan_accept(
    plan: Plan, node: NodeSettings, spec: ClusterSpec, use: Use, known: build.KeyPair | None
) -> Plan:
    """Make a control plane trust clients of these CAs, and reissue its certificates with the signing CA.

    `known`: the only CA that some clients still trust.
    """
    install = rotation_steps.InstallShared(
        id=INSTALL,
        title="Install the files of the cluster CA",
        on=node.name,
        produces=frozenset({certificates.CA}),
        subject=rotation_steps.CA,
        use=Secret(use),
        reader=PodReader(api_server_pause.MANIFEST),
    )
    rows = (row for row in profiles.CERTIFICATES if row.signer == "ca")
    other = Secret(known) if known else None
    with_chain = functools.partial(rotation_steps.ReissueWithChain, other=other)
    leaves = tuple(
        step
        for row in rows
        for step in certificates.certificate_steps(
            spec, node, (row,), kind=with_chain if row.name == "apiserver" else rotation_steps.Reissue
        )
    )
    wanted = {control_plane_pods.API_SERVER, *_MANIFESTS}
    if not use.accepted:
        wanted |= {haproxy.MANIFEST, haproxy.READY}
    pods = plan.only(lambda step: step.id in wanted)
    requires = frozenset({INSTALL, *(leaf.id for leaf in leaves)})
    steps = (*_with_signing_file(pods.steps, alone=bool(use.accepted)),)
    return dataclasses.replace(
        pods,
        command=COMMAND,
        steps=(install, *leaves, *(dataclasses.replace(s, requires=s.requires | requires) for s in steps)),
    )


def with_signing_certificate(plan: Plan) -> Plan:
    """Adapt the plan of a control plane that is set up while ca.crt has two certificates."""
    return dataclasses.replace(plan, steps=tuple(_with_signing_file(plan.steps, alone=True)))


def _with_signing_file(steps: Sequence[Step], *, alone: bool) -> Iterator[Step]:
    """Give the controller manager a signing file with a single certificate, while ca.crt has two."""
    for step in steps:
        if alone and isinstance(step, EnsureStaticPod) and step.id == CONTROLLER_MANAGER:
            yield dataclasses.replace(step, pod=signing_certificate.with_separate_file(step.pod))
        else:
            yield step


def plan_kubelet(node: NodeSettings) -> Plan:
    """Start the kubelet, in case an interrupted run left it stopped while replacing its certificate."""
    step = Pause("rotation", node).start_kubelet()
    return Plan(COMMAND, f"{node.name}: start the kubelet", (step,), {node.name: node.role})


def plan_trust(node: NodeSettings, use: Use) -> Plan:
    """Make a machine that is not a control plane trust these CAs."""
    return Plan(
        COMMAND, f"{node.name}: update trusted CAs", (_trust_step(node, use),), {node.name: node.role}
    )


def _trust_step(node: NodeSettings, use: Use) -> Step:
    content = rotation_steps.shared_content(rotation_steps.CA, use)
    return files.EnsureFile(
        id="rotation/ca-certificate",
        title="Install the cluster's CA certificates",
        on=node.name,
        path=haproxy.CA,
        data=content[haproxy.CA],
    )


def plan_credentials(plan: Plan, node: NodeSettings, signer: build.KeyPair, spec: ClusterSpec) -> Plan:
    """Give a machine credentials signed by this CA, and make its clients trust no other CA.

    `plan` is the plan of `up` for a cluster with this CA.
    """
    is_control_plane = node.role == "control_plane"
    wanted = _CREDENTIALS | (_MANIFESTS if is_control_plane else {haproxy.MANIFEST})
    kept = plan.only(lambda step: step.id.startswith("kubeconfig/") or step.id in wanted)
    known = rotation_steps.KnownAuthority(
        id="pki/ca",
        title="Use the current signing CA",
        on=node.name,
        produces=frozenset({certificates.CA}),
        signer=Secret(signer),
    )
    steps = [step for step in kept.steps if step.id != "pki/ca"]
    if is_control_plane:
        first: Step = known
    else:
        first = _trust_step(node, Use(signer))
        steps = [dataclasses.replace(step, requires=step.requires | {first.id}) for step in steps]
    if node.role != "load_balancer":
        ready = node_ready(node, "kubelet/service")
        steps = [*(_after_restart(steps, ready) if is_control_plane else steps), ready]
    if node.role == "worker" and derived.kubelets_are_signed(spec):
        steps.append(_serving_certificate(node, signer))
    return dataclasses.replace(
        kept, command=COMMAND, steps=(first, *_with_signing_file(steps, alone=is_control_plane))
    )


def _after_restart(steps: Sequence[Step], ready: Step) -> tuple[Step, ...]:
    """Change static pods only after the restarted kubelet has seen the old ones.

    A kubelet that has just started may wait two minutes for the volumes of a pod that is replaced meanwhile.
    """
    return with_order(steps, {step.id: (ready,) for step in steps if isinstance(step, EnsureStaticPod)})


def _serving_certificate(node: NodeSettings, signer: build.KeyPair) -> Step:
    return serving.RenewServingCertificate(
        id="rotation/serving",
        title="Renew the kubelet's serving certificate",
        on=node.name,
        requires=frozenset({"rotation/node"}),
        address=node.address,
        authority=signer.certificate,
        settle=serving.Verified(node.address, signer.certificate),
        cost=15.0,
    )


def plan_restarts(host: str, signer: build.KeyPair, spec: ClusterSpec) -> Plan:
    """Restart the system pods, so that they load this CA."""
    restart = system_pods.RestartSystemPods(
        id="rotation/pods",
        title="Restart the system pods",
        on=CLUSTER,
        authority=rotation_steps.fingerprint(signer),
        manages_network=spec.networking.traits.is_managed,
        addon=spec.networking.traits.addon,
    )
    agents = _restart_agents(restart, providers.of(spec))
    restart = dataclasses.replace(restart, requires=frozenset(step.id for step in agents))
    held = ReplaceHeldPods(
        id="rotation/held-pods",
        title="Replace pods that have not been restarted yet",
        on=CLUSTER,
        requires=frozenset({restart.id}),
        daemon_sets=addons.daemon_sets(),
    )
    replaced = waits.Await(
        id="rotation/pods-ready",
        title="Wait for the new pods on every Node",
        on=CLUSTER,
        requires=frozenset({held.id}),
        condition=upgrade_steps.DaemonSetsRolledOut(),
        cost=30.0,
    )
    steps = (*agents, restart, held, replaced)
    return Plan(COMMAND, "restart the system pods", steps, {host: "control_plane"})


def _restart_agents(restart: system_pods.RestartSystemPods, network: PodNetwork) -> tuple[Step, ...]:
    """Restart the pod network's agents first: while one is down, no new pod starts on its Node."""
    if network.agent is None:
        return ()
    names, title = network.daemon_sets(), network.agent.title
    first = dataclasses.replace(restart, id="rotation/agents", title=f"Restart {title}", only=names)
    held = ReplaceHeldPods(
        id="rotation/held-agents",
        title="Replace agents that have not been restarted yet",
        on=CLUSTER,
        requires=frozenset({first.id}),
        daemon_sets=names,
    )
    sentence = f"{title} to be replaced on every Node"
    replaced = waits.Await(
        id="rotation/agents-ready",
        title=f"Wait for {title} on every Node",
        on=CLUSTER,
        requires=frozenset({held.id}),
        condition=upgrade_steps.DaemonSetsRolledOut(network.ready_seconds, sentence, names),
        cost=30.0,
    )
    return (first, held, replaced)
