"""The namespace of a run, and its removal.

A run updates an annotation of its namespace every second. That distinguishes a concurrent run from a killed
one, without comparing clocks.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import secrets
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from kubeboot.base import errors, timeouts, unknown, waiting
from kubeboot.base.waiting import Expired, NotYet
from kubeboot.kube.clients.answers import is_denied_by_admission
from kubeboot.kube.clients.api import ApiAccessDenied, ApiError, Object
from kubeboot.kube.clients.client import Client
from kubeboot.operations.doctor import extensions

T = TypeVar("T")
R = TypeVar("R")

PREFIX = "kubeboot-verify-"
LABEL = "kubeboot.io/verify"
_HEARTBEAT = "kubeboot.io/heartbeat"
_ENDED = "ended"
"""Takes the place of the heartbeat of a namespace that is being deleted."""
_SILENCE = 30.0
"""Seconds without a heartbeat after which a run counts as killed. Two of its requests may time out."""
_REMOVAL = 45.0
_PARALLEL = 32
_NEXT_RUN = "the next `kubeboot verify` removes what is left"


class _Stuck(errors.KubebootError):
    """Kubernetes cannot delete a namespace, and another run would not change that."""


@dataclasses.dataclass(frozen=True)
class Workspace:
    """A namespace that contains everything that a run creates."""

    api: Client
    name: str

    def create(self, obj: Object) -> Object:
        return self.api.create({**obj, "metadata": {**obj["metadata"], "namespace": self.name}})

    def create_first_admitted(self, variants: Iterable[Object]) -> Object:
        denials = []
        for variant in variants:
            try:
                return self.create(variant)
            except (ApiError, ApiAccessDenied) as error:
                if not is_denied_by_admission(error.message):
                    raise
                denials.append(error)
        raise denials[0]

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


def poll(probe: Callable[[], T | NotYet], what: str, limit: float | waiting.Deadline) -> T | Expired:
    """Like `waiting.poll`, but raise the error of an API that does not respond, which is no test result."""
    result = waiting.poll(probe, what, limit, interval=timeouts.extended(0.25), report=waiting.silently)
    if isinstance(result, Expired) and result.error:
        raise result.error
    return result


def list_runs(api: Client) -> dict[str, str]:
    """Return the namespace and the last heartbeat of each run."""
    found = (each["metadata"] for each in api.list("v1", "Namespace", labels=f"{LABEL}=true"))
    return {
        meta["name"]: _ENDED
        if "deletionTimestamp" in meta
        else meta.get("annotations", {}).get(_HEARTBEAT, "")
        for meta in found
        if meta["name"].startswith(PREFIX)
    }


@contextlib.contextmanager
def opened(api: Client, say: Callable[[str], None]) -> Iterator[Workspace]:
    """Create a namespace. However the block ends, remove it together with those of killed runs."""
    others, silence = list_runs(api), waiting.Deadline(timeouts.extended(_SILENCE), is_exact=True)
    name, has_ended = PREFIX + secrets.token_hex(3), threading.Event()
    try:
        meta = {"name": name, "labels": {LABEL: "true"}}
        api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": meta})
        threading.Thread(target=_beat, args=(api, name, has_ended), daemon=True).start()
        yield Workspace(api, name)
    except (ApiError, ApiAccessDenied) as error:
        if is_denied_by_admission(error.message):
            error.hint = f"exempt the namespaces with the label {LABEL}=true from this rule or quota"
        raise
    finally:
        has_ended.set()
        if isinstance(
            left := unknown.attempt(lambda: _remove(api, name, others, silence, say)), unknown.Unknown
        ):
            say(f"warning: {left.why}; {left.error.hint if isinstance(left.error, _Stuck) else _NEXT_RUN}")


def _beat(api: Client, name: str, has_ended: threading.Event) -> None:
    for count in itertools.count():
        if has_ended.wait(1.0):
            return
        patch = {"metadata": {"annotations": {_HEARTBEAT: str(count)}}}
        with waiting.probing():  # The run's own requests show the progress of an outage.
            unknown.attempt(functools.partial(api.patch_merge, "v1", "Namespace", name, patch))


def _remove(
    api: Client, name: str, others: Mapping[str, str], silence: waiting.Deadline, say: Callable[[str], None]
) -> None:
    """Remove this run's namespace, and those of the `others` whose heartbeat has not changed."""
    own, killed = [name] if name in list_runs(api) else [], list(others)
    _delete(api, own, say)

    def find_silent() -> NotYet | None:
        killed[:] = (other for other, heartbeat in list_runs(api).items() if others.get(other) == heartbeat)
        return NotYet("they are silent") if killed else None

    if any(heartbeat != _ENDED for heartbeat in others.values()):
        poll(find_silent, "the heartbeats of other runs", silence)
    _delete(api, killed, say)
    if own or killed:
        left = poll(lambda: _find_left(api, [*own, *killed]), "the removal", _REMOVAL)
        if left is not None:
            for each in (*own, *killed):
                if obstacles := _read_obstacles(api, each):
                    message = f"the namespace {each} cannot be deleted: {'; '.join(obstacles.values())}"
                    raise _Stuck(message, hint="it disappears once that is resolved; see `kubeboot doctor`")
            raise errors.TimedOut(f"Kubernetes is still deleting {left.state}")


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


def _find_left(api: Client, names: Collection[str]) -> NotYet | None:
    """Return the namespaces that are not gone yet, or else the volumes of finished runs."""
    runs = list_runs(api)
    for name in [each for each in names if each in runs][:1]:
        _require_apis(api, name)
    left = [f"the namespace {name}" for name in names if name in runs]
    left = left or [f"the PersistentVolume {name}" for name in _release_volumes(api, runs)]
    return waiting.unless(" and ".join(left) or None)


def _read_obstacles(api: Client, name: str) -> dict[str, str]:
    return extensions.deletion_obstacles(api.get("v1", "Namespace", name) or {})


def _require_apis(api: Client, name: str) -> None:
    """Raise if the namespace waits for an aggregated API, which waiting will not repair."""
    if "NamespaceDeletionDiscoveryFailure" in _read_obstacles(api, name):
        for found in extensions.unavailable_apis(api.list(extensions.REGISTRATION, "APIService")):
            raise _Stuck(
                f"the namespace {name} stays until this is repaired: {found.message}", hint=found.hint
            )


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
