"""The cluster ID, which distinguishes a cluster from a restored copy that has the same CA and data.

The control planes' files are authoritative, because etcd's data is copied by every snapshot. The cluster
publishes the ID only for machines that join it or ask which cluster they reach.
"""

from __future__ import annotations

import dataclasses
import uuid
from collections.abc import Iterable

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.cluster import cluster_description, succession
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Part, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.steps import files, objects, restarts

PATH = f"{journal.STATE_DIR}/cluster-id"
RESTORED = f"{journal.STATE_DIR}/restore-started"
"""A file on each control plane that a restore has set up."""
RECORD, PUBLISH = "identity/record", "identity/publish"
_SETTINGS = "cluster/kubeboot-config"
_TOKEN_STEP = "token/bootstrap"  # noqa: S105
_AUTHORITIES = frozenset({"pki/ca", "pki/ca-certificate", "pki/etcd-ca"})
_AFTER_RECORD = frozenset(
    {
        cluster_description.STEP_ID,
        "pki/apiserver",
        "kubeconfig/kubelet",
        "kubeconfig/load-balancer",
        "etcd/description",
    }
)


def read(host: HostView) -> str:
    """Return the ID that the machine has recorded, or an empty string if it is missing or damaged."""
    try:
        return str(uuid.UUID((host.read(PATH) or b"").decode().strip()))
    except ValueError:
        return ""


def choose(host: HostView, published: str = "", *, saved: str | None = None) -> str:
    """Return the ID of this control plane's cluster, or a new one if it has no cluster yet.

    `saved` is the ID in the user's file, which must also stand for a new cluster.
    An existing cluster without an ID gets the same one in each run, because a run may change only workers.
    """
    if recorded := read(host):
        return recorded
    if not restarts.has_api_server(host):
        vacancy = succession.read(host) if saved else None
        if vacancy and vacancy.state == "creating" and succession.stands_for(saved or "", vacancy.cluster_id):
            return vacancy.cluster_id
        return succession.new_id(saved or "")
    if published and host.stat(RESTORED) is None:
        return published
    certificate = host.read(f"{PKI_DIR}/apiserver.crt") or b""
    return str(uuid.uuid5(uuid.NAMESPACE_X500, certificate.hex()))


class PublishIdentity(objects.ApiStep):
    """ConfigMap kubeboot-config has the ID."""

    cluster_id: str

    def _check(self, view: View) -> Check:
        drift = Drift(f"publish the cluster ID in ConfigMap {KUBE_SYSTEM}/{configmaps.KUBEBOOT}")
        return Ok() if cluster.read_identity(view.api) == self.cluster_id else drift

    def apply(self, target: Target, values: Values) -> None:
        configmaps.annotate_settings(target.api, {cluster.IDENTITY_ANNOTATION: self.cluster_id})


class RecordIdentity(files.EnsureFile):
    """Also ends the machine's vacancy, so that a later loss of the cluster is not taken for its removal."""

    def check(self, view: View, values: Values) -> Check:
        found, is_vacant = super().check(view, values), view.host.stat(succession.PATH) is not None
        if is_vacant and isinstance(found, Ok):
            return Drift(f"remove {succession.PATH}", "remove", no_impact=True)
        return found

    def apply(self, target: Target, values: Values) -> None:
        super().apply(target, values)
        if target.host.stat(succession.PATH):
            target.host.remove(succession.PATH)


def record_step(host: str, cluster_id: str, requires: Iterable[StepRef] = ()) -> Step:
    """Return the step that records the ID on a machine. No running component reads the file."""
    return RecordIdentity(
        id=RECORD,
        title="Record the cluster ID",
        on=host,
        requires=frozenset(requires),
        path=PATH,
        data=f"{cluster_id}\n".encode(),
        mode=0o600,
    )


def publish_step(cluster_id: str, requires: Iterable[StepRef] = ()) -> Step:
    """Return the step that publishes the ID. ConfigMap kubeboot-config must exist."""
    return PublishIdentity(
        id=PUBLISH,
        title="Publish the cluster ID",
        on=CLUSTER,
        part=Part.CLUSTER_OBJECTS,
        requires=frozenset(requires),
        cluster_id=cluster_id,
    )


def add_to(plan: Plan, host: str, cluster_id: str) -> Plan:
    """Make a machine's plan record the ID, and publish it if the plan stores the cluster's settings.

    The ID is recorded after the CA is installed, and before the files that give the machine a role.
    """
    if not cluster_id:
        return plan
    ids = {step.id for step in plan.steps}
    steps = [
        dataclasses.replace(step, requires=step.requires | {RECORD}) if step.id in _AFTER_RECORD else step
        for step in plan.steps
    ]
    steps.append(record_step(host, cluster_id, ids & _AUTHORITIES))
    if _SETTINGS in ids:
        # Waiting machines join as soon as the token exists, and must find the ID by then.
        steps = [
            dataclasses.replace(step, after=step.after | {PUBLISH}) if step.id == _TOKEN_STEP else step
            for step in steps
        ]
        steps.append(publish_step(cluster_id, {_SETTINGS}))
    return dataclasses.replace(plan, steps=tuple(steps))
