"""Writes to one new volume from the default StorageClass."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base.waiting import NotYet
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import storage_classes
from kubeboot.operations.verify import objects
from kubeboot.operations.verify.model import Check, Outcome, Result
from kubeboot.operations.verify.pods import Pair, PodState, read_state
from kubeboot.operations.verify.workspace import Workspace, poll

_POD = "volume"
_PROVISIONING = 120.0
_MAX_CANDIDATES = 50


def start(workspace: Workspace, pairs: Sequence[Pair]) -> Outcome | None:
    """Create the claim and its pod, or return why the check is skipped."""
    if obstacle := _obstacle(workspace.api) or ("" if pairs else "it needs a test pod"):
        return Outcome(Check.VOLUME, "", Result.SKIPPED, obstacle)
    # A storage driver need not run on tainted Nodes.
    usable = [each for each in pairs if not each.node.is_tainted] or pairs
    nodes = [each.node.name for each in usable if each.perl == usable[0].perl][:_MAX_CANDIDATES]
    workspace.create(objects.claim())
    workspace.create_first_admitted(objects.pod_variants(_POD, "volume", usable[0].perl, nodes))
    return None


def finish(workspace: Workspace) -> Outcome:
    """Wait until the pod has written its file."""

    def read() -> PodState:
        found = workspace.api.get("v1", "Pod", _POD, workspace.name)
        return read_state(found) if found else PodState(_POD)

    poll(
        lambda: None if read().phase in ("Succeeded", "Failed") else NotYet("pending"),
        "the volume",
        _PROVISIONING,
    )
    pod = read()
    if pod.phase == "Succeeded":
        return Outcome(Check.VOLUME, pod.node, Result.PASSED)
    if pod.phase == "Failed":
        return Outcome(Check.VOLUME, pod.node, Result.FAILED, f"a pod cannot use its volume: {pod.problem}")
    events = (workspace.last_event("Pod", _POD), workspace.last_event("PersistentVolumeClaim", objects.CLAIM))
    why = "; ".join(filter(None, events[:1] if pod.node else events)) or "it has no Events"
    return Outcome(Check.VOLUME, pod.node, Result.FAILED, f"a pod gets no volume: {why}")


def _obstacle(api: ApiView) -> str:
    defaults = list(filter(storage_classes.is_default, api.list("storage.k8s.io/v1", "StorageClass")))
    if not defaults:
        return "there is no default StorageClass"
    chosen = max(defaults, key=lambda each: each["metadata"].get("creationTimestamp", ""))
    name = chosen["metadata"]["name"]
    if chosen["provisioner"] == "kubernetes.io/no-provisioner":
        return f"the StorageClass {name} has no provisioner"
    for each in api.list("v1", "PersistentVolume"):
        if each["spec"].get("storageClassName") == name and not each["spec"].get("claimRef"):
            return f"a claim could take your unbound PersistentVolume {each['metadata']['name']}"
    return ""
