"""FakeApi: an in-memory Kubernetes API.

Server-side apply is a deep merge (lists are replaced). Every object gets a uid and a resourceVersion. Writes
are listed in `changes`, and `reactions` stand in for controllers. A test can make the API `unavailable` or
inject failures.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

from kubeboot.kube.clients.api import ApiError, ApiUnavailable, Changes, Collection, Object, whole

BOOKKEEPING = ("uid", "resourceVersion", "creationTimestamp")


class Change(NamedTuple):
    """One write: `Change("apply", "ConfigMap kube-system/kubeadm-config")`."""

    op: str
    subject: str


def subject(kind: str, name: str, namespace: str | None) -> str:
    """Return the name by which `changes` and `fail_at` refer to an object."""
    return f"{kind} {namespace}/{name}" if namespace else f"{kind} {name}"


class FakeApi:
    """An in-memory Api. Its state is public: a test sets it up with `put` and inspects it with `get`."""

    def __init__(self, *objects: Object) -> None:
        self.objects: dict[tuple[str, str, str, str], dict[str, Any]] = {}
        self.unavailable: str | None = None
        self.protected: dict[str, str] = {}
        """Pods (namespace/name) that may not be evicted, with the message of each refusal."""
        self.ending = False
        """If true, evicted pods stay in the Terminating state."""
        self.server = ""
        self.server_version = "v1.37.3"
        self.time: float | None = None
        self.answers: dict[str, Mapping[str, Any]] = {}
        """The responses of `ask`, by path."""
        self.changes: list[Change] = []
        self.reactions: list[Callable[[FakeApi, str, dict[str, Any]], None]] = []
        self.faults: dict[int | str, BaseException] = {}
        self._version = 0
        self._writes = 0
        self._mutex = threading.RLock()
        for obj in objects:
            self.put(obj)

    # --- for tests ---------------------------------------------------------------------------------------

    def put(self, obj: Object) -> dict[str, Any]:
        """Store an object as if another client had created it: record no change and run no reactions."""
        with self._mutex:
            return self._store(obj)

    def alone(self) -> AbstractContextManager[object]:
        """Return a lock that blocks writes by other threads."""
        return self._mutex

    def fail_at(self, at: int | str, error: BaseException | None = None) -> None:
        """Fail at the n-th write from now (1 is the next), or at every write of a subject."""
        with self._mutex:
            key = at + self._writes if isinstance(at, int) else at
            self.faults[key] = error or ApiUnavailable(f"injected at {at}")

    def snapshot(self) -> dict[tuple[str, str, str, str], dict[str, Any]]:
        """Return a copy of all objects, for comparison."""
        with self._mutex:
            return copied(self.objects)

    # --- ApiView -----------------------------------------------------------------------------------------

    def clock(self) -> float | None:
        """Return the server's time."""
        return self.time

    def readiness_problem(self) -> str | None:
        return self.unavailable

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        with self._available():
            return copied(self.objects.get((api_version, kind, namespace or "", name)))

    def list(
        self,
        api_version: str,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        fields: str | None = None,
        *,
        keep: Callable[[Object], Any] = whole,
    ) -> Sequence[Any]:
        with self._available():
            found = sorted(
                key for key in self.objects if key[:2] == (api_version, kind) and namespace in (None, key[2])
            )
            return [
                keep(copied(self.objects[key]))
                for key in found
                if matches(self.objects[key], labels) and has_field(self.objects[key], fields)
            ]

    def version(self) -> str:
        with self._available():
            return self.server_version

    def dry_run(self, obj: Object) -> Object:
        with self._available():
            return self._merged(obj)

    def ask(self, path: str) -> Mapping[str, Any]:
        with self._available():
            answer = self.answers.get(path) or self._discover(path)
            if answer is None:
                raise ApiError(f"the server could not find {path}", status=404)
            return answer

    def ask_service(self, path: str, authorization: str) -> Mapping[str, Any]:
        return self.ask(path)

    # --- Api ---------------------------------------------------------------------------------------------

    def apply(self, obj: Object) -> Object:
        with self._available():
            return self._write("apply", self._merged(obj))

    def create(self, obj: Object) -> Object:
        with self._available():
            if _key(obj) in self.objects:
                kind, name = obj["kind"], obj["metadata"]["name"]
                raise ApiError(f"{kind} {name} already exists", status=409)
            return self._write("create", obj)

    def patch_merge(
        self, api_version: str, kind: str, name: str, patch: Object, namespace: str | None = None
    ) -> Object:
        with self._available():
            live = self.objects.get((api_version, kind, namespace or "", name))
            if live is None:
                raise ApiError(f"{subject(kind, name, namespace)} not found", status=404)
            fence = patch.get("metadata", {}).get("resourceVersion")
            if fence not in (None, live["metadata"]["resourceVersion"]):
                raise ApiError(f"{subject(kind, name, namespace)} was changed meanwhile", status=409)
            return self._write("patch", merge(live, patch, drop_none=True))

    def list_versioned(self, collection: Collection, keep: Callable[[Object], Any]) -> Changes[Any]:
        return Changes(self.list(*collection, keep=keep), "")

    def require_cached(self, collection: Collection, revision: str) -> None:
        """There is no cache."""

    def watch(self, collection: Collection, version: str, keep: Callable[[Object, bool], Any]) -> None:
        """No history is kept, so every version has expired."""

    def evict(self, name: str, namespace: str, uid: str = "") -> str | None:
        with self._available():
            pod = self.objects.get(("v1", "Pod", namespace, name))
            refusal = self.protected.get(f"{namespace}/{name}")
            if pod is None or refusal is not None:
                return refusal
            self._record("evict", subject("Pod", name, namespace))
            if self.ending:
                pod["metadata"]["deletionTimestamp"] = "2026-11-20T00:00:00Z"
            else:
                self._react("delete", self.objects.pop(_key(pod)))
            return None

    def delete(
        self,
        api_version: str,
        kind: str,
        name: str,
        namespace: str | None = None,
        *,
        now: bool = False,
        uid: str = "",
    ) -> bool:
        with self._available():
            key = (api_version, kind, namespace or "", name)
            if key not in self.objects or uid not in ("", self.objects[key]["metadata"]["uid"]):
                return False
            self._record("delete now" if now else "delete", subject(kind, name, namespace))
            gone = self.objects.pop(key)
            for inside in [other for other in self.objects if kind == "Namespace" and other[2] == name]:
                del self.objects[inside]
            self._react("delete", gone)
            return True

    # --- internals ---------------------------------------------------------------------------------------

    def _discover(self, path: str) -> Mapping[str, Any] | None:
        """Return the discovery document for `path`: the API groups or kinds of the stored objects."""
        versions = {version for version, *_ in self.objects if "/" in version}
        if path == "/apis":
            groups = sorted({version.partition("/")[0] for version in versions})
            served = {
                group: [{"groupVersion": v} for v in sorted(versions) if v.startswith(f"{group}/")]
                for group in groups
            }
            return {"groups": [{"name": group, "versions": served[group]} for group in groups]}
        if path != "/api/v1" and path.removeprefix("/apis/") not in versions:
            return None
        version = path.removeprefix("/apis/").removeprefix("/api/")
        kinds = sorted({(kind, bool(space)) for found, kind, space, _ in self.objects if found == version})
        verbs = ["delete", "get", "list"]
        return {
            "resources": [
                {"name": f"{kind.lower()}s", "kind": kind, "namespaced": namespaced, "verbs": verbs}
                for kind, namespaced in kinds
            ]
        }

    def _merged(self, obj: Object) -> dict[str, Any]:
        live = self.objects.get(_key(obj), {})
        merged = merge(live, obj)
        if live and obj["kind"] == "Job" and merged["spec"]["template"] != live["spec"]["template"]:
            raise ApiError(f"Job {obj['metadata']['name']}: field is immutable", status=422)
        return merged

    def _available(self) -> threading.RLock:
        if self.unavailable is not None:
            raise ApiUnavailable(f"the API server does not answer: {self.unavailable}")
        return self._mutex

    def _write(self, op: str, obj: Object) -> dict[str, Any]:
        meta = obj["metadata"]
        self._record(op, subject(obj["kind"], meta["name"], meta.get("namespace")))
        stored = self._store(obj)
        self._react(op, stored)
        return copied(stored)

    def _record(self, op: str, name: str) -> None:
        self._writes += 1
        for at in (self._writes, name):
            if at in self.faults:
                raise self.faults[at]
        self.changes.append(Change(op, name))

    def _react(self, op: str, obj: dict[str, Any]) -> None:
        for reaction in self.reactions:
            reaction(self, op, obj)

    def _store(self, obj: Object) -> dict[str, Any]:
        self._version += 1
        stored = copied(dict(obj))
        meta = stored["metadata"] = dict(stored.get("metadata", {}))
        old = self.objects.get(_key(obj), {}).get("metadata", {})
        meta["uid"] = old.get("uid", f"uid-{self._version}")
        meta.setdefault("creationTimestamp", "2026-11-20T00:00:00Z")
        meta["resourceVersion"] = str(self._version)
        self.objects[_key(obj)] = stored
        return stored


def copied(value: Any) -> Any:
    """Deep-copy JSON data, several times as fast as copy.deepcopy."""
    if isinstance(value, dict):
        return {name: copied(one) for name, one in value.items()}
    return [copied(one) for one in value] if isinstance(value, list) else value


def merge(live: Mapping[str, Any], obj: Mapping[str, Any], drop_none: bool = False) -> dict[str, Any]:
    """Merge `obj` into a copy of `live`: merge mappings recursively and replace other values."""
    out = copied(dict(live))
    for name, value in obj.items():
        if drop_none and value is None:
            out.pop(name, None)
        elif isinstance(value, Mapping):
            below = out.get(name)
            out[name] = merge(below if isinstance(below, Mapping) else {}, value, drop_none)
        else:
            out[name] = copied(value)
    return out


def has_field(obj: Object, selector: str | None) -> bool:
    """Return whether the object matches a field selector such as `spec.nodeName=a` or `type=b`."""
    path, _, value = (selector or "").partition("=")
    found: Any = obj
    for name in path.split("."):
        found = found.get(name, {}) if path else found
    return not path or found == value


def matches(obj: Object, selector: str | None) -> bool:
    """Return whether the object matches an equality-based label selector such as `a=b,c,!d`."""
    labels = obj["metadata"].get("labels") or {}
    return all(_term(labels, term.strip()) for term in (selector or "").split(",") if term)


def _term(labels: Mapping[str, str], term: str) -> bool:
    name, equals, value = term.partition("=")
    if equals:
        return labels.get(name) == value.removeprefix("=")
    return name[1:] not in labels if name.startswith("!") else name in labels


def _key(obj: Object) -> tuple[str, str, str, str]:
    meta = obj["metadata"]
    return obj["apiVersion"], obj["kind"], meta.get("namespace") or "", meta["name"]
