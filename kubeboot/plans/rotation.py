"""The parts of a change of an authority or key. Static pods come from the plan of `up`."""

from __future__ import annotations

import dataclasses

from kubeboot.components.backup import key_copy
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import certificates
from kubeboot.components.rotation import rotation_steps, secret_encryption
from kubeboot.components.rotation import service_account_tokens as tokens
from kubeboot.components.rotation.rotation_steps import Pairs, Use
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step, StepRef
from kubeboot.engine.values import Secret
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki import build, profiles
from kubeboot.preflight import external_etcd
from kubeboot.steps import waits
from kubeboot.steps.change_record import RecordChange

COMMAND = "rotate-ca"
INSTALL = "rotation/files"
CONTROLLER_MANAGER = "control-plane/kube-controller-manager"
_PODS = frozenset(
    {
        control_plane_pods.API_SERVER,
        control_plane_pods.READY,
        CONTROLLER_MANAGER,
        f"{CONTROLLER_MANAGER}-ready",
        f"{control_plane_pods.SCHEDULER}-ready",
    }
)
"""What reads a key only when it starts, and the scheduler: it ends where no API server answers for long."""


def plan_pairs(node: NodeSettings, pairs: Pairs) -> Plan:
    """Give a control plane the old and the new pair, which nothing uses yet."""
    step = rotation_steps.KeepPairs(
        id="rotation/pairs", title="Store the old and the new one", on=node.name, pairs=Secret(pairs)
    )
    return _plan(node, (step,))


def plan_key_copy(node: NodeSettings, spec: ClusterSpec) -> Plan:
    """Update the encrypted copy of the keys, if the cluster has one."""
    return _plan(node, key_copy.steps(spec, node, api_is_ready=True))


def plan_use(plan: Plan, node: NodeSettings, spec: ClusterSpec, subject: str, use: Use) -> Plan:
    """Let a control plane sign and accept with these; what reads them only at its start is restarted."""
    files = install_steps(node, spec, subject, use)
    if subject in certificates.AUTHORITIES:
        return _plan(node, files)
    pods = plan.only(lambda step: step.id in _PODS)
    steps = (dataclasses.replace(step, requires=step.requires | _before(step)) for step in pods.steps)
    return dataclasses.replace(pods, command=COMMAND, steps=(*files, *steps))


def install_steps(node: NodeSettings, spec: ClusterSpec, subject: str, use: Use) -> tuple[Step, ...]:
    """The files of an authority or key, and the certificates by it."""
    authority = certificates.AUTHORITIES.get(subject)
    install = rotation_steps.InstallShared(
        id=INSTALL,
        title=f"Install the files of {subject}",
        on=node.name,
        produces=frozenset({authority} if authority else ()),
        subject=subject,
        use=Secret(use),
    )
    rows = (row for row in profiles.CERTIFICATES if row.signer == subject)
    return (install, *certificates.certificate_steps(spec, node, rows, kind=rotation_steps.Reissue))


def node_ready(node: NodeSettings, *requires: StepRef) -> Step:
    """Wait for the machine's Node."""
    return waits.Await(
        id="rotation/node",
        title=f"Wait for {node.name}",
        on=node.name,
        requires=frozenset(requires),
        condition=waits.NodeReady(node.name),
        cost=5.0,
    )


def _before(step: Step) -> frozenset[StepRef]:
    """The controller manager gets its tokens from an API server that has the new key."""
    return frozenset({INSTALL, control_plane_pods.READY} if step.id == CONTROLLER_MANAGER else {INSTALL})


def plan_tokens(node: NodeSettings, spec: ClusterSpec, key_id: str) -> Plan:
    """Renew the ServiceAccount tokens on a machine."""
    if node.role == "load_balancer":
        step: Step = tokens.RenewBalancerToken(
            id="rotation/token",
            title="Renew the haproxy updater's token",
            on=node.name,
            days=spec.certificates.validity_days,
            key_id=key_id,
        )
        return _plan(node, (step,))
    step = tokens.RenewPodTokens(
        id="rotation/tokens",
        title=f"Renew the tokens of the pods on {node.name}",
        on=node.name,
        node=node.name,
        key_id=key_id,
        settle=tokens.PodTokensSigned(node.name, key_id),
        cost=60.0,
    )
    return _plan(node, (step,))


def plan_secret_tokens(host: str, key_id: str) -> Plan:
    """Renew the ServiceAccount tokens in Secrets."""
    step = tokens.RenewSecretTokens(
        id="rotation/secrets",
        title="Renew the tokens in Secrets",
        on=CLUSTER,
        key_id=key_id,
        settle=tokens.SecretTokensSigned(key_id),
        cost=3.0,
    )
    return Plan(COMMAND, "renew the tokens in Secrets", (step,), {host: "control_plane"})


def plan_secrets(host: str, spec: ClusterSpec, signer: build.KeyPair) -> Plan:
    """Encrypt all Secrets with this key, and whatever else it is for."""
    step = secret_encryption.EncryptAgain(
        id="rotation/encryption",
        title="Encrypt all Secrets again",
        on=CLUSTER,
        key_name=rotation_steps.encryption_key_name(signer),
        prefix=external_etcd.prefix(spec),
        resources=rotation_steps.encrypted_resources(signer),
        cost=5.0,
    )
    return Plan(COMMAND, "encrypt all Secrets again", (step,), {host: "control_plane"})


def plan_record(host: str, record: Rotation) -> Plan:
    """Record the stage; certificates that were uploaded for a joining control plane are of the one before."""
    uploads = rotation_steps.ForgetUploads(
        id="rotation/uploads", title="Delete the uploaded certificates", on=CLUSTER
    )
    step = RecordChange(
        id="rotation/record",
        title="Record the change",
        on=CLUSTER,
        requires=frozenset({uploads.id}),
        record=record,
    )
    return Plan(COMMAND, record.sentence, (uploads, step), {host: "control_plane"})


def plan_end(node: NodeSettings, kept_key: str) -> Plan:
    """Remove the copies of both pairs. `kept_key`: where the old encryption key stays."""
    step = rotation_steps.ForgetPairs(
        id="rotation/end", title="Remove the copies of both", on=node.name, kept_key=kept_key
    )
    return _plan(node, (step,) if node.role == "control_plane" else ())


def _plan(node: NodeSettings, steps: tuple[Step, ...]) -> Plan:
    return Plan(COMMAND, f"{node.name}: change an authority", steps, {node.name: node.role})
