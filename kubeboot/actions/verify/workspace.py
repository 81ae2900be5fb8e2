"""The namespace of a run, and its removal.

A run updates an annotation of its namespace every second. That distinguishes a concurrent run from a killed
one, without comparing clocks.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from kubeboot import errors, timeouts
from kubeboot.kube.clients.api import ApiError, Object
from kubeboot.kube.clients.client import Client

T = TypeVar("T")
R = TypeVar("R")

PREFIX = "kubeboot-verify-"
LABEL = "kubeboot.io/verify"
_HEARTBEAT = "kubeboot.io/heartbeat"
_SILENCE = 5.0
"""Seconds without a heartbeat after which a run counts as killed."""
_REMOVAL = 45.0
_PARALLEL = 32


@dataclasses.dataclass(frozen=True)
class Workspace:
    """A namespace that contains everything that a run creates."""

    api: Client
    name: str

    def create(self, obj: Object) -> Object:
        return self.api.create({**obj, "metadata": {**obj["metadata"], "namespace": self.name}})

    def allow_host_paths(self) -> None:
        labels = {f"pod-security.kubernetes.io/{mode}": "privileged" for mode in ("enforce", "audit", "warn")}
        self.api.patch_merge("v1", "Namespace", self.name, {"metadata": {"labels": labels}})

    def last_event(self, kind: str, name: str) -> str:
        """Return the message of an object's latest warning, or else of its latest Event."""
        fields = f"involvedObject.kind={kind},involvedObject.name={name}"
        events = sorted(
            self.api.list("v1", "Event", self.name, fields=fields),
            key=lambda each: (each.get("type") == "Warning", each.get("lastTimestamp") or ""),
        )
        return str(events[-1].get("message", "")) if events else ""


def in_parallel(work: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Map a function over items. Ctrl-C does not wait for the calls that have started."""
    pool = ThreadPoolExecutor(_PARALLEL, thread_name_prefix="verify")
    try:
        return list(pool.map(work, items))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def polling(seconds: float) -> Iterator[None]:
    """Yield at once, and then repeatedly until the timeout. A slow server is asked less often."""
    deadline = time.monotonic() + timeouts.scaled(seconds)
    yield
    while time.monotonic() < deadline:
        time.sleep(timeouts.extended(0.25))
        yield


def list_runs(api: Client) -> dict[str, str]:
    """Return the namespace and the last heartbeat of each run."""
    found = (each["metadata"] for each in api.list("v1", "Namespace", labels=f"{LABEL}=true"))
    return {
        meta["name"]: meta.get("annotations", {}).get(_HEARTBEAT, "")
        for meta in found
        if meta["name"].startswith(PREFIX)
    }


@contextlib.contextmanager
def opened(api: Client, say: Callable[[str], None]) -> Iterator[Workspace]:
    """Create a namespace. However the block ends, remove it together with those of killed runs."""
    others, judged_at = list_runs(api), time.monotonic() + timeouts.extended(_SILENCE)
    name, has_ended = PREFIX + secrets.token_hex(3), threading.Event()
    try:
        meta = {"name": name, "labels": {LABEL: "true"}}
        api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": meta})
        threading.Thread(target=_beat, args=(api, name, has_ended), daemon=True).start()
        yield Workspace(api, name)
    finally:
        has_ended.set()
        try:
            own = [name] if name in list_runs(api) else []
            _delete(api, own, say)
            killed = _find_killed(api, others, judged_at)
            _delete(api, killed, say)
            _await_removal(api, [*own, *killed])
        except errors.KubebootError as error:
            say(f"warning: {error.message}; the next `kubeboot verify` removes what is left")


def _beat(api: Client, name: str, has_ended: threading.Event) -> None:
    for count in itertools.count():
        if has_ended.wait(1.0):
            return
        with contextlib.suppress(errors.KubebootError):
            api.patch_merge("v1", "Namespace", name, {"metadata": {"annotations": {_HEARTBEAT: str(count)}}})


def _find_killed(api: Client, before: Mapping[str, str], judged_at: float) -> list[str]:
    if not before:
        return []
    time.sleep(max(judged_at - time.monotonic(), 0.0))
    return [name for name, heartbeat in list_runs(api).items() if before.get(name) == heartbeat]


def _delete(api: Client, names: Iterable[str], say: Callable[[str], None]) -> None:
    for name in names:
        say(f"removing the namespace {name}")
        try:
            api.delete("v1", "Namespace", name)
        except ApiError as error:
            if error.status != 409:  # It is terminating already.
                raise
        # The namespace controller starts after five seconds, and waits again if it still finds pods.
        api.delete_all("v1", "Pod", name)
        api.delete_all("v1", "PersistentVolumeClaim", name)


def _await_removal(api: Client, names: Collection[str]) -> None:
    """Wait until the namespaces are gone, and the volumes of all finished runs."""
    left: list[str] = []
    for _ in polling(_REMOVAL) if names else ():
        runs = list_runs(api)
        left = [f"the namespace {name}" for name in names if name in runs]
        left = left or [f"the PersistentVolume {name}" for name in _release_volumes(api, runs)]
        if not left:
            return
    if left:
        raise errors.TimedOut(f"Kubernetes is still deleting {' and '.join(left)}")


def _release_volumes(api: Client, running: Collection[str]) -> Iterator[str]:
    """Yield the volumes that were provisioned for finished runs, and have their provisioner delete them."""
    for volume in api.list("v1", "PersistentVolume"):
        name, claim = volume["metadata"]["name"], volume["spec"].get("claimRef", {})
        namespace, uid = claim.get("namespace", ""), claim.get("uid")
        if namespace.startswith(PREFIX) and namespace not in running and uid and name.endswith(uid):
            if volume["spec"].get("persistentVolumeReclaimPolicy") != "Delete":
                patch = {"spec": {"persistentVolumeReclaimPolicy": "Delete"}}
                api.patch_merge("v1", "PersistentVolume", name, patch)
            yield name
