"""Interfaces of the Kubernetes API: ApiView reads, Api also writes. Objects are plain dictionaries.

A missing object is None. A server that does not answer for the whole period of `retries`, or that refuses the
credentials, raises ApiUnavailable.
"""

from __future__ import annotations

import abc
import dataclasses
import re
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Generic, NamedTuple, Protocol, TypeVar, overload

from kubeboot.base import errors, unknown

T = TypeVar("T")

Object = Mapping[str, Any]
"""A Kubernetes object with apiVersion, kind and metadata."""

FIELD_MANAGER = "kubeboot"
REFUSED_PERSON = re.compile(
    r'User "(?!system:(?!serviceaccount:)|system:serviceaccount:kube-|kubernetes-admin")[^"]+" cannot '
)
"""Matches an authorizer's refusal, unless it concerns a machine, a component or admin.conf."""


class Collection(NamedTuple):
    """All objects of a kind, or those in one namespace."""

    api_version: str
    kind: str
    namespace: str | None = None


@dataclasses.dataclass(frozen=True)
class Changes(Generic[T]):
    """The items of a list or the events of a watch, and the resourceVersion at which a watch continues."""

    items: Sequence[T]
    version: str


def whole(obj: Object) -> Object:
    """Return the object unchanged: the default for the `keep` argument of `list`."""
    return obj


def describe_object(obj: Object) -> str:
    """`ConfigMap kube-system/kubeadm-config`."""
    kind, name, namespace = obj["kind"], obj["metadata"]["name"], obj["metadata"].get("namespace")
    return f"{kind} {namespace}/{name}" if namespace else f"{kind} {name}"


API_FAILS = (errors.Symptom("api-server"),)


class ApiUnavailable(errors.Unreachable):
    """The API server does not answer, or refuses the credentials."""

    reason = "KB_API_UNAVAILABLE"
    detail = ""
    """Why the server does not answer, without its address."""


class ApiConnectionError(ApiUnavailable):
    """The connection was refused or broke, or there is no route."""

    is_temporary = True
    symptoms = API_FAILS
    may_last = False


class ApiTimeout(ApiUnavailable):
    """The API server did not respond in time."""

    is_temporary = True
    symptoms = API_FAILS


class ApiBusy(ApiUnavailable):
    """The server responds that it is overloaded or not ready, or that etcd has no leader."""

    is_temporary = True
    symptoms = API_FAILS


class NoApiServer(ApiUnavailable):
    """There is no server to ask, because this machine has no credentials yet."""


class CertificateRequired(ApiUnavailable):
    """The server has ended the TLS handshake with an alert about the client's certificate."""


class AnswerTooLarge(ApiUnavailable):
    """A response exceeds the size limit of its request."""


class ApiAccessDenied(ApiUnavailable):
    """The API server refuses the request: 401, unknown credentials; 403, not authorized."""

    reason = "KB_API_REFUSED"

    def __init__(self, message: str, *, status: int, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.status = status

    @property
    def is_personal(self) -> bool:
        """Whether a person lacks a permission. Unlike a kubelet's limits, that must not pass silently."""
        return REFUSED_PERSON.search(self.message) is not None


class ApiError(errors.KubebootError):
    """The API server rejects a request; the message comes from the server."""

    reason = "KB_API"

    def __init__(self, message: str, *, status: int, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.status = status


def if_permitted(read: Callable[[], T]) -> T | unknown.Unknown:
    """Return the value, or Unknown if a machine's or a token's credentials may not read it."""
    try:
        return read()
    except ApiAccessDenied as error:
        if error.status != 403 or error.is_personal:
            raise
        return unknown.Unknown(error)


class ApiView(Protocol):
    """Read access to the Kubernetes API."""

    def readiness_problem(self) -> str | None:
        """Return why GET /readyz fails, or None if the server is ready. It raises only Interrupted.

        A failure is confirmed for the whole retry period, except within a wait. To choose among several
        servers, use `readiness.first_ready`.
        """
        ...

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None: ...
    @overload
    def list(
        self,
        api_version: str,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        fields: str | None = None,
    ) -> Sequence[Object]: ...
    @overload
    def list(
        self,
        api_version: str,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        fields: str | None = None,
        *,
        keep: Callable[[Object], T],
    ) -> Sequence[T]:
        """`labels` and `fields` are selectors. Objects come without their managedFields.

        `keep` returns what the caller needs of an object. The rest is dropped while the list is read, so use
        it for Nodes, and for pods of many Nodes: a whole pod takes 30 kB of memory.
        """
        ...

    def dry_run(self, obj: Object) -> Object:
        """Return the object that a server-side apply of `obj` would give."""
        ...

    def ask(self, path: str) -> Mapping[str, Any]:
        """Return the JSON response to GET `path`, which may be a Service's proxy path."""
        ...

    def ask_service(self, path: str, authorization: str) -> Mapping[str, Any]:
        """Like `ask` for a Service's proxy path, but the Service receives this Authorization header."""
        ...


class WatchableApi(ApiView, Protocol):
    """Read access that can also follow changes."""

    def list_versioned(self, collection: Collection, keep: Callable[[Object], T]) -> Changes[T]:
        """List the objects for a later `watch`. Here they come with their managedFields."""
        ...

    def require_cached(self, collection: Collection, revision: str) -> None:
        """Raise a temporary error unless the cache from which `watch` is served has reached this revision."""
        ...

    def watch(
        self, collection: Collection, version: str, keep: Callable[[Object, bool], T]
    ) -> Changes[T] | None:
        """Return the events from `version` until a second from now, or None if that version has expired.

        `keep` gets each object, and whether it was deleted. A failed request is not repeated.
        """
        ...

    def clock(self) -> float | None:
        """Return the server's time, in whole seconds since the epoch."""
        ...


class Api(WatchableApi, Protocol):
    """Read and write access to the Kubernetes API."""

    def apply(self, obj: Object) -> Object:
        """Server-side apply, field manager `kubeboot`, conflicts forced."""
        ...

    def create(self, obj: Object) -> Object: ...
    def patch_merge(
        self, api_version: str, kind: str, name: str, patch: Object, namespace: str | None = None
    ) -> Object: ...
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
        """Return False when it did not exist. `now`: no grace period for pods. `uid`: as for `evict`."""
        ...

    def evict(self, name: str, namespace: str, uid: str = "") -> str | None:
        """Evict a pod; None when it is accepted or the pod is gone, else why it is refused for now.

        Reasons are a budget, a webhook's denial with any status, and a namespace that is being deleted.
        `uid`: only this pod, not a later one of the same name.
        """
        ...


class ForwardingApi(abc.ABC):
    """Sends each request to the Api that `resolve` returns."""

    @abc.abstractmethod
    def resolve(self) -> Api:
        """Return the Api; raises ApiUnavailable if there is none."""

    def readiness_problem(self) -> str | None:
        api = unknown.attempt(self.resolve)
        return api.why if isinstance(api, unknown.Unknown) else api.readiness_problem()

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        return self.resolve().get(api_version, kind, name, namespace)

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
        return self.resolve().list(api_version, kind, namespace, labels, fields, keep=keep)

    def dry_run(self, obj: Object) -> Object:
        return self.resolve().dry_run(obj)

    def ask(self, path: str) -> Mapping[str, Any]:
        return self.resolve().ask(path)

    def ask_service(self, path: str, authorization: str) -> Mapping[str, Any]:
        return self.resolve().ask_service(path, authorization)

    def apply(self, obj: Object) -> Object:
        return self.resolve().apply(obj)

    def create(self, obj: Object) -> Object:
        return self.resolve().create(obj)

    def patch_merge(
        self, api_version: str, kind: str, name: str, patch: Object, namespace: str | None = None
    ) -> Object:
        return self.resolve().patch_merge(api_version, kind, name, patch, namespace)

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
        return self.resolve().delete(api_version, kind, name, namespace, now=now, uid=uid)

    def evict(self, name: str, namespace: str, uid: str = "") -> str | None:
        return self.resolve().evict(name, namespace, uid)

    def list_versioned(self, collection: Collection, keep: Callable[[Object], T]) -> Changes[T]:
        return self.resolve().list_versioned(collection, keep)

    def require_cached(self, collection: Collection, revision: str) -> None:
        self.resolve().require_cached(collection, revision)

    def watch(
        self, collection: Collection, version: str, keep: Callable[[Object, bool], T]
    ) -> Changes[T] | None:
        return self.resolve().watch(collection, version, keep)

    def clock(self) -> float | None:
        return self.resolve().clock()


class NoApi(ForwardingApi):
    """No API server: a dry run on an empty machine, or a plan for the host alone."""

    def resolve(self) -> Api:
        raise NoApiServer("there is no API server yet")


class LazyApi(ForwardingApi):
    """An Api that calls `find` at each use until it returns a client, and acts as NoApi until then."""

    def __init__(self, find: Callable[[], Api | None]) -> None:
        self._find = find
        self._lock = threading.Lock()
        self._api: Api | None = None

    def resolve(self) -> Api:
        """Return the Api, or NoApi when there is none yet."""
        with self._lock:
            self._api = self._api or self._find()
            return self._api or NoApi()


def get_if_allowed(
    api: ApiView, api_version: str, kind: str, name: str, namespace: str | None = None
) -> Object | None:
    """Return the object, or None if it does not exist or these credentials may not read it."""
    try:
        return api.get(api_version, kind, name, namespace)
    except ApiAccessDenied:
        return None
