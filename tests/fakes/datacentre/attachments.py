"""The attach and detach controller, for the CSI volumes that state their access modes."""

from __future__ import annotations

from typing import Any

from tests.fakes.datacentre import pods
from tests.fakes.datacentre.store import Store, name_of

_ATTACHER = "csi.example.org"


def reconcile(store: Store) -> None:
    """A volume stays attached until the last pod that uses it has left the Node, not just been evicted."""
    wanted = {
        _name(volume, node): (volume, node)
        for pod in (store.list("pods") if store.tables["persistentvolumes"] else ())
        if (node := pod["spec"].get("nodeName")) and not pods.has_ended(pod)
        for volume in _volumes(store, pod)
    }
    for each in store.list("volumeattachments"):
        if each["spec"].get("attacher") == _ATTACHER and name_of(each) not in wanted:
            store.delete("volumeattachments", name_of(each))
    for name, (volume, node) in wanted.items():
        source = {"persistentVolumeName": name_of(volume)}
        is_taken = any(each["spec"].get("source") == source for each in store.list("volumeattachments"))
        if not is_taken or {"ReadWriteMany", "ReadOnlyMany"} & {*volume["spec"]["accessModes"]}:
            spec, status = {"attacher": _ATTACHER, "nodeName": node, "source": source}, {"attached": True}
            store.ensure("storage.k8s.io/v1", "VolumeAttachment", {"name": name}, spec=spec, status=status)


def is_waiting(store: Store, pod: Any, now: float) -> bool:
    """Return whether a volume of the pod is not attached to its Node. Only an Event says why."""
    for volume in _volumes(store, pod):
        if not store.get("volumeattachments", _name(volume, pod["spec"]["nodeName"])):
            users = [
                each["metadata"]["name"]
                for each in store.list("pods")
                if each["spec"].get("nodeName") not in (None, pod["spec"]["nodeName"])
                and volume in _volumes(store, each)
            ]
            if users:
                problem = (
                    f'Multi-Attach error for volume "{name_of(volume)}" Volume is already used by pod(s)'
                )
                pods.record_event(store, pod, "FailedAttachVolume", f"{problem} {', '.join(users)}", now)
            return True
    return False


def _volumes(store: Store, pod: Any) -> list[Any]:
    return [each for each in pods.volumes(store, pod) if {"csi", "accessModes"} <= each["spec"].keys()]


def _name(volume: Any, node: str) -> str:
    return f"csi-{name_of(volume)}-{node}"
