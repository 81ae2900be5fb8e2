"""The stages of a CA or key rotation. The steps for static pods come from the plan of `up`."""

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
"""Pods that read a key only at startup, and the scheduler, which exits if no API server responds for long."""


def plan_pairs(node: NodeSettings, pairs: Pairs) -> Plan:
    """Store the old and the new key pair on a control plane. Nothing uses them yet."""
    step = rotation_steps.KeepPairs(
        id="rotation/pairs", title="Store the old and the new key", on=node.name, pairs=Secret(pairs)
    )
    return _plan(node, (step,))


def plan_key_copy(node: NodeSettings, spec: ClusterSpec) -> Plan:
    """Update the encrypted copy of the keys, if the cluster has one."""
    return _plan(node, key_copy.steps(spec, node, api_is_ready=True))


def plan_use(plan: Plan, node: NodeSettings, spec: ClusterSpec, subject: str, use: Use) -> Plan:
    """Make a control plane sign with and trust these keys. Restart pods that read them only at startup."""
    files = install_steps(node, spec, subject, use)
    if subject in certificates.AUTHORITIES:
        return _plan(node, files)
    pods = plan.only(lambda step: step.id in _PODS)
    steps = (dataclasses.replace(step, requires=step.requires | _before(step)) for step in pods.steps)
    return dataclasses.replace(pods, command=COMMAND, steps=(*files, *steps))


def install_steps(node: NodeSettings, spec: ClusterSpec, subject: str, use: Use) -> tuple[Step, ...]:
    """Return the steps that install a CA or key, and reissue the certificates that it signs."""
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
    """Return a step's requirements. The controller manager needs an API server that has the new key."""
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
    """Re-encrypt all Secrets, and any other encrypted resources, with this key."""
    step = secret_encryption.EncryptAgain(
        id="rotation/encryption",
        title="Re-encrypt all Secrets",
        on=CLUSTER,
        key_name=rotation_steps.encryption_key_name(signer),
        prefix=external_etcd.prefix(spec),
        resources=rotation_steps.encrypted_resources(signer),
        cost=5.0,
    )
    return Plan(COMMAND, "re-encrypt all Secrets", (step,), {host: "control_plane"})


def plan_record(host: str, record: Rotation) -> Plan:
    """Record the stage, and delete uploaded certificates, which belong to the previous stage."""
    uploads = rotation_steps.ForgetUploads(
        id="rotation/uploads", title="Delete the uploaded certificates", on=CLUSTER
    )
    step = RecordChange(
        id="rotation/record",
        title="Record the rotation",
        on=CLUSTER,
        requires=frozenset({uploads.id}),
        record=record,
    )
    return Plan(COMMAND, record.sentence, (uploads, step), {host: "control_plane"})


def plan_end(node: NodeSettings, kept_key: str) -> Plan:
    """Remove the copies of both key pairs. `kept_key` is the path at which the old encryption key is kept."""
    title = "Remove the temporary copies of the old and the new key"
    step = rotation_steps.ForgetPairs(id="rotation/end", title=title, on=node.name, kept_key=kept_key)
    return _plan(node, (step,) if node.role == "control_plane" else ())


def _plan(node: NodeSettings, steps: tuple[Step, ...]) -> Plan:
    return Plan(COMMAND, f"{node.name}: rotate a CA or key", steps, {node.name: node.role})
