"""A client of the Kubernetes API: requests, retries, and errors that say what to do."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import re
import socket
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, TypeVar
from urllib.parse import urlencode

from kubeboot.base import errors, read_only, retries, timeouts, unknown
from kubeboot.base.answer_limits import Lines
from kubeboot.kube.clients import http, kinds, kubeconfig, pod_exec, port_forward
from kubeboot.kube.clients.answers import (
    NAMESPACE_TERMINATING,
    cause_reasons,
    endless,
    is_denied_by_webhook,
    is_temporary,
    malformed,
    message_with_causes,
    not_kubernetes,
    readyz_failure,
    refused_login,
    refuses_administrator,
    response_error,
)
from kubeboot.kube.clients.api import (
    FIELD_MANAGER,
    AnswerTooLarge,
    ApiBusy,
    ApiConnectionError,
    ApiError,
    ApiUnavailable,
    Changes,
    Collection,
    Object,
    whole,
)
from kubeboot.kube.clients.http import Endpoint, Response, Session
from kubeboot.kube.clients.port_forward import PodPort

# This client does not use lightkube, which needs generated classes where a plan has dictionaries, supports
# neither `tls-server-name` nor /readyz, reads client keys only from files, and is slow to import.

T = TypeVar("T")

APPLY = "application/apply-patch+yaml"
MERGE = "application/merge-patch+json"
JSON = "application/json"
READYZ_TIMEOUT = 5.0
"""Seconds. The server itself waits two for etcd."""
MAX_READYZ = 64 << 10
"""Bytes; it lists some dozens of checks."""
FORWARD_TIMEOUT = 60.0
"""Seconds until a response must begin. Queries of VictoriaMetrics and VictoriaLogs may take 30 s."""
ADMISSION = 40.0
"""Seconds for a dry run: a server waits up to 30 for a webhook, and then reports which one timed out."""
DEFINITION = 40.0
"""Seconds to apply a CustomResourceDefinition: the server first compiles all of its validation rules."""
MAX_REUSED = 1 << 20
"""Bytes from which a response is kept in compressed form."""
PAGE = 500
"""Objects per page of a list, as in kubectl. The page size is reduced if the objects are large."""
MAX_PAGES = 10_000
WATCH_TIMEOUT = 10.0
"""Seconds. The server is asked to end a watch after one."""
_SHORT_WATCH = {"watch": "true", "timeoutSeconds": "1", "allowWatchBookmarks": "true"}
_WITHOUT_ETCD = re.compile(r"/version|/openid/.*|/api(/v1)?|/apis(/[^/]+){0,2}")
"""The paths that a server also serves during an outage of etcd."""


class Client:
    """A client of one API server or load balancer, with one identity. Thread-safe."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._kinds = kinds.Kinds(self._api_resources)

    @property
    def server(self) -> str:
        """The server's URL."""
        return self._session.endpoint.server

    @property
    def tls_server_name(self) -> str:
        """The name that the server's certificate must have, if it is not the host of the URL."""
        return self._session.endpoint.tls_server_name

    def close(self) -> None:
        """Drop every connection; the next request makes new ones."""
        self._session.close()

    def log_in(self) -> None:
        """Run the credential plugin, if there is one, so that a failed login is not taken for an outage."""
        if self._session.endpoint.plugin is None:
            return
        answer = unknown.attempt(
            lambda: self._send("GET", "/version", timeout=READYZ_TIMEOUT), ApiUnavailable
        )
        if isinstance(answer, Response) and answer.status == 401:  # each command reports an outage itself
            self.close()
            raise refused_login(self.server)

    def readiness_problem(self, path: str = "/readyz") -> str | None:
        def check() -> None:
            answer = read_only.once(
                (self._session.identity, path),
                lambda: self._session.request("GET", path, timeout=READYZ_TIMEOUT, max_size=MAX_READYZ),
                lambda response: response.status == 200,
            )
            retries.record_response(self._session.route)
            if answer.status != 200:
                kind = ApiBusy if answer.status in (403, 429) or answer.status >= 500 else ApiUnavailable
                failure = kind(readyz_failure(f"{self.server}{path}", answer.status, answer.body))
                failure.may_last = answer.status != 403
                raise failure

        result = unknown.attempt(lambda: retries.call(check, self._session.route, is_check=True))
        return None if result is None else result.why

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        try:
            resource = self._kinds.find(api_version, kind)
            if resource is None:
                return None
            path = resource.path(namespace, name)
        except kinds.InvalidName:
            if kinds.may_exist(api_version, name):
                raise
            return None
        answer = self._request("GET", path)
        return None if answer.status == 404 else self._decode(answer)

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
        resource = self._kinds.find(api_version, kind)
        if resource is None:
            return []
        selectors = {"labelSelector": labels, "fieldSelector": fields}
        query = {name: value for name, value in selectors.items() if value}

        def read(item: dict[str, Any]) -> Any:  # noqa: ANN401 - whatever the caller keeps
            item.get("metadata", {}).pop("managedFields", None)
            return keep({"apiVersion": api_version, "kind": kind, **item})

        return self._read_pages(resource.path(namespace), query, read).items

    def list_versioned(self, collection: Collection, keep: Callable[[Object], T]) -> Changes[T]:
        return self._read_pages(self._path(collection), {}, keep)

    def require_cached(self, collection: Collection, revision: str) -> None:
        # Unlike a list without a version, this one never falls back to etcd (cacher/delegator.go).
        query = {"limit": "1", "resourceVersion": revision, "resourceVersionMatch": "NotOlderThan"}
        with self._stream_from_cache(collection, query) as stream:
            answer = Response(stream.status, b"".join(stream.chunks))
        if answer.status != 200:
            raise self._cache_error(answer)

    def watch(
        self, collection: Collection, version: str, keep: Callable[[Object, bool], T]
    ) -> Changes[T] | None:
        items = []
        with self._stream_from_cache(collection, {**_SHORT_WATCH, "resourceVersion": version}) as stream:
            if stream.status == 410:
                return None
            if stream.status != 200:
                raise self._cache_error(Response(stream.status, b"".join(stream.chunks)))
            for event in map(http.json_object, Lines(http.MAX_ANSWER).read(stream.chunks)):
                match event:
                    case None:
                        raise ApiConnectionError(f"{self.server} has cut off a watch")
                    case {"type": "ERROR"}:
                        return None
                    case {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": str(version)}}}:
                        pass
                    case {
                        "type": "ADDED" | "MODIFIED" | "DELETED",
                        "object": {"metadata": {"name": str(), "resourceVersion": str(version)}},
                    }:
                        items.append(keep(event["object"], event["type"] == "DELETED"))
                    case _:
                        raise malformed(self.server, "an event of a watch without a type, name or version")
        return Changes(items, version)

    @contextlib.contextmanager
    def _stream_from_cache(self, collection: Collection, query: Mapping[str, str]) -> Iterator[http.Stream]:
        """Each server has its own cache, so the requests for one collection keep to one connection."""
        path = self._path(collection)
        target = f"{path}?{urlencode(query)}"
        with self._session.stream("GET", target, None, {}, http.ANSWER, lane=path) as stream:
            yield dataclasses.replace(stream, chunks=self._limited(stream.chunks))

    def _limited(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Raise AnswerTooLarge for a stream that goes on, although it was asked to end after a second."""
        size, seconds, start = 0, timeouts.extended(WATCH_TIMEOUT), time.monotonic()
        for chunk in chunks:
            if (size := size + len(chunk)) > http.MAX_ANSWER:
                raise endless(self.server, f"after {http.MAX_ANSWER >> 20} MiB")
            if time.monotonic() > start + seconds:
                raise endless(self.server, f"after {seconds:g} s")
            yield chunk

    def _cache_error(self, answer: Response) -> errors.KubebootError:
        error = response_error(self.server, answer)
        error.is_temporary |= answer.status >= 500
        return error

    def _path(self, collection: Collection) -> str:
        return self._resource(collection.api_version, collection.kind).path(collection.namespace)

    def _read_pages(
        self, path: str, query: Mapping[str, str], read: Callable[[dict[str, Any]], T]
    ) -> Changes[T]:
        """Return what `read` returns for each item of a list.

        The server remembers the state of a list for some minutes. Later it answers 410, with a token for the
        rest of the list as it has become; without one, the list has to be read from its beginning.
        """
        values: list[T] = []
        token, limit, restarted, version = "", PAGE, False, ""
        for _ in range(MAX_PAGES):
            position = {"continue": token} if token else {}
            try:
                answer = self._request("GET", path, {**query, "limit": str(limit), **position})
            except AnswerTooLarge:
                if limit == 1:
                    raise
                limit = max(limit // 8, 1)
                continue
            if answer.status == 410 and token:
                token = _next_page(http.json_object(answer.body))
                if not token:
                    if restarted:
                        raise response_error(self.server, answer)
                    values, restarted = [], True
                continue
            body = self._decode(answer)
            if not _is_list(body):
                raise malformed(self.server, "a list whose items are not objects")
            if token and token == _next_page(body):
                raise malformed(self.server, "the same page of a list again")
            version = version if token else str((body.get("metadata") or {}).get("resourceVersion", ""))
            values.extend(map(read, body.get("items") or ()))
            token = _next_page(body)
            del answer, body  # Otherwise, two pages would be in memory while the next one is read.
            if not token:
                return Changes(values, version)
        raise endless(self.server, f"after {MAX_PAGES} pages")

    def dry_run(self, obj: Object) -> Object:
        return self._apply(obj, {"dryRun": "All"}, ADMISSION)

    def dry_run_replace(self, obj: Object) -> Object:
        """The object that the server would store in place of the existing one, whoever owns its fields."""
        meta = obj["metadata"]
        path = self._resource(obj["apiVersion"], obj["kind"]).path(meta.get("namespace"), meta["name"])
        query = {"fieldManager": FIELD_MANAGER, "dryRun": "All"}
        return self._decode(self._request("PUT", path, query, obj, JSON, timeout=ADMISSION))

    def ask(self, path: str) -> Mapping[str, Any]:
        return self._decode(self._retry(lambda: self._send("GET", path), is_optional=True))

    def ask_service(self, path: str, authorization: str) -> Mapping[str, Any]:
        place, own_path = port_forward.resolve(self, path)
        with port_forward.pod_session(self._session, place) as pod:
            answer = pod.request("GET", own_path, headers={"Authorization": authorization})
        body = http.json_object(answer.body) if answer.status == 200 else None
        if body is None:
            message = f"the pod {place.namespace}/{place.pod} has returned no JSON object ({answer.status})"
            raise ApiError(message, status=answer.status)
        return body

    def forward(
        self,
        method: str,
        path: str,
        body: bytes | None,
        headers: Mapping[str, str],
        reader: socket.socket | None = None,
    ) -> AbstractContextManager[http.Stream]:
        """Forward another client's request unchanged, and stream the response while `reader` is connected."""
        return self._session.stream(method, path, body, headers, FORWARD_TIMEOUT, reader)

    @contextlib.contextmanager
    def forward_to_service(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str], reader: socket.socket
    ) -> Iterator[http.Stream]:
        """Like `forward` for a Service's proxy path, but the Service also receives `Authorization`."""
        place, own_path = port_forward.resolve(self, path)
        with (
            port_forward.pod_session(self._session, place) as pod,
            pod.stream(method, own_path, body, headers, FORWARD_TIMEOUT, reader) as answer,
        ):
            yield answer

    def forward_port(self, port: PodPort, client: socket.socket) -> None:
        """Connect a client to a pod's port until either side closes the connection."""
        port_forward.forward(self._session, port, client)

    def execute(self, container: pod_exec.Container, command: Sequence[str], timeout: float) -> str:
        """Run a command in a container, and return its standard output."""
        try:
            return pod_exec.execute(self._session, container, command, timeout)
        except http.UpgradeRefused as refusal:
            raise response_error(self.server, refusal.response) from None

    def log_tail(
        self, container: pod_exec.Container, lines: int, timeout: float = http.ANSWER
    ) -> Sequence[str]:
        """Return the last lines of a container's latest log."""
        path = container.path("log", tailLines=str(lines))
        answer = self._retry(lambda: self._send("GET", path, timeout=timeout), is_optional=True)
        if answer.status >= 400:
            raise response_error(self.server, answer)
        return answer.body.decode(errors="replace").splitlines()

    def apply(self, obj: Object) -> Object:
        is_definition = obj["kind"] == "CustomResourceDefinition"
        return self._apply(obj, {}, DEFINITION if is_definition else http.ANSWER)

    def create(self, obj: Object) -> Object:
        path = self._creation_path(obj["apiVersion"], obj["kind"], obj["metadata"])
        send = functools.partial(self._send, "POST", path, {"fieldManager": FIELD_MANAGER}, obj, JSON)
        if (obj["apiVersion"], obj["kind"]) in kinds.SUBRESOURCES or not obj["metadata"].get("name"):
            return self._decode(self._retry(send))  # reviews and tokens are not stored
        return self._decode(
            self._write(
                send,
                path + kinds.join(obj["metadata"]["name"]),
                lambda existing: existing.status == 200 and _contains(self._decode(existing), obj),
            )
        )

    def patch_merge(
        self,
        api_version: str,
        kind: str,
        name: str,
        patch: Object,
        namespace: str | None = None,
        *,
        subresource: str = "",
    ) -> Object:
        path = self._resource(api_version, kind).path(namespace, name, *filter(None, (subresource,)))
        changes = {**patch, "metadata": _without(patch.get("metadata") or {}, "resourceVersion")}
        return self._decode(
            self._write(
                lambda: self._send("PATCH", path, {"fieldManager": FIELD_MANAGER}, patch, MERGE),
                path,
                lambda existing: existing.status == 200 and _is_merged(self._decode(existing), changes),
            )
        )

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
        resource = self._kinds.find(api_version, kind)
        if resource is None:
            return False
        path = resource.path(namespace, name)
        fields = {**({"gracePeriodSeconds": 0} if now else {}), **_precondition(uid)}
        if kind == "Job":
            fields["propagationPolicy"] = "Background"  # by default its pods would stay
        options = {"apiVersion": "v1", "kind": "DeleteOptions", **fields} if fields else None
        was_checked = False

        def is_done(existing: Response) -> bool:
            nonlocal was_checked
            was_checked = True
            return existing.status == 404

        answer = self._write(lambda: self._send("DELETE", path, data=options, content=JSON), path, is_done)
        if answer.status == 404 or (uid and answer.status == 409):
            return was_checked  # the first attempt, whose answer was lost, deleted it
        self._decode(answer)
        return True

    def delete_all(self, api_version: str, kind: str, namespace: str) -> None:
        """Delete all objects of a kind in a namespace."""
        self._decode(self._request("DELETE", self._resource(api_version, kind).path(namespace)))

    def evict(self, name: str, namespace: str, uid: str = "") -> str | None:
        path = kinds.PODS.path(namespace, name, "eviction")
        meta = {"name": name, "namespace": namespace}
        eviction: Object = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": meta}
        eviction = {**eviction, "deleteOptions": _precondition(uid)} if uid else eviction
        send = functools.partial(self._send, "POST", path, data=eviction, content=JSON)
        answer = self._retry(send, is_final=_postpones_eviction)
        if _postpones_eviction(answer):
            return message_with_causes(answer.body)
        if answer.status != 404:
            self._decode(answer)
        return None

    def version(self) -> str:
        """Return the server's version, such as `v1.37.3`."""
        if not (version := self._decode(self._request("GET", "/version")).get("gitVersion")):
            raise not_kubernetes(self.server)
        return str(version)

    def service_account_key_ids(self) -> frozenset[str]:
        """Return the ids (RFC 7517) of the keys with which the server verifies ServiceAccount tokens."""
        answer = self._request("GET", "/openid/v1/jwks", accept="application/jwk-set+json")
        keys = self._decode(answer).get("keys", ())
        return frozenset(str(key.get("kid")) for key in keys)

    def clock(self) -> float | None:
        """Return the server's time, in whole seconds since the epoch."""
        return self._retry(lambda: self._session.request("GET", "/version"), needs_etcd=False).date

    def _creation_path(self, api_version: str, kind: str, meta: Mapping[str, Any]) -> str:
        """Return the path to POST an object to: its collection, or its parent's for a subresource."""
        subresource = kinds.SUBRESOURCES.get((api_version, kind))
        if subresource is None:
            return self._resource(api_version, kind).path(meta.get("namespace"))
        return self._resource(*subresource.parent).path(meta.get("namespace"), meta["name"], subresource.name)

    def _apply(self, obj: Object, query: Mapping[str, str], timeout: float) -> Object:
        meta = obj["metadata"]
        path = self._resource(obj["apiVersion"], obj["kind"]).path(meta.get("namespace"), meta["name"])
        parameters = {"fieldManager": FIELD_MANAGER, "force": "true", **query}
        answer = self._request("PATCH", path, query=parameters, data=obj, content=APPLY, timeout=timeout)
        return self._decode(answer)

    def _request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        data: Object | None = None,
        content: str = "",
        accept: str = "",
        timeout: float = http.ANSWER,
    ) -> Response:
        """An idempotent request, with retries. `accept`: the type of the answer, if it is not JSON."""
        send = functools.partial(self._send, method, path, query, data, content, accept, timeout)
        return self._retry(send, needs_etcd=not _WITHOUT_ETCD.fullmatch(path))

    def _retry(
        self,
        send: Callable[[], Response],
        *,
        is_optional: bool = False,
        is_final: Callable[[Response], bool] = lambda _: False,
        needs_etcd: bool = True,
    ) -> Response:
        """Return the first response that is not a temporary error, or that `is_final`."""

        def attempt() -> Response:
            answer = send()
            retries.record_response(self._session.route)
            if is_temporary(answer) and not is_final(answer):
                raise response_error(self.server, answer)
            if refuses_administrator(answer) and self._may_be_starting():
                refusal = response_error(self.server, answer)
                refusal.is_temporary, refusal.may_last = True, False
                raise refusal
            return answer

        route = self._session.route
        return retries.call(attempt, route, is_optional=is_optional, ends_outage=lambda _: needs_etcd)

    def _may_be_starting(self) -> bool:
        """A ready server's refusal is final, so that a missing binding is reported or restored at once."""
        return (
            self._session.request("GET", "/readyz", timeout=READYZ_TIMEOUT, max_size=MAX_READYZ).status != 200
        )

    def _write(
        self, send: Callable[[], Response], path: str, is_done: Callable[[Response], bool]
    ) -> Response:
        """Send a write. Before it is repeated, read the object at `path`, and return that if it `is_done`."""
        has_sent = False

        def attempt() -> Response:
            nonlocal has_sent
            is_repeated, has_sent = has_sent, True
            if is_repeated and (is_temporary(existing := self._send("GET", path)) or is_done(existing)):
                return existing
            answer = send()
            # The earlier attempt may have been applied only now.
            if is_repeated and answer.status in (404, 409) and is_done(existing := self._send("GET", path)):
                return existing
            return answer

        return self._retry(attempt)

    def _send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        data: Object | None = None,
        content: str = "",
        accept: str = "",
        timeout: float = http.ANSWER,
    ) -> Response:
        body = _encode(data) if data is not None else None
        target = f"{path}?{urlencode(query)}" if query else path
        named = {"Content-Type": content, "Accept": accept}
        headers = {name: value for name, value in named.items() if value}
        timeout = retries.attempt_timeout(self._session.route, timeout)
        send = functools.partial(self._session.request, method, target, body, headers, timeout)
        if method != "GET" or not read_only.is_active():
            return send()
        key = (self._session.identity, target, accept)
        return read_only.once(key, lambda: _Kept.of(send()), _Kept.is_reusable).response()

    def _decode(self, answer: Response) -> dict[str, Any]:
        if answer.status == 401 and self._session.endpoint.plugin:
            raise refused_login(self.server)
        if answer.status >= 400:
            raise response_error(self.server, answer)
        body = http.json_object(answer.body)
        if body is None:
            raise not_kubernetes(self.server)
        return body

    def _resource(self, api_version: str, kind: str) -> kinds.Resource:
        resource = self._kinds.find(api_version, kind)
        if resource is None:
            raise ApiError(f"the API server does not serve the kind {kind} in {api_version}", status=404)
        return resource

    def _api_resources(self, path: str) -> Sequence[Mapping[str, Any]]:
        answer = self._request("GET", path)
        rows = [] if answer.status == 404 else self._decode(answer).get("resources")
        if not (isinstance(rows, list) and all(isinstance(each, dict) for each in rows)):
            raise not_kubernetes(self.server)
        return rows


def _encode(data: Object) -> bytes:
    """Return JSON without surrogate pairs, which the YAML parser of a server-side apply rejects."""
    text = json.dumps(data, ensure_ascii=False)
    # The class is negated, because compiling the range itself takes 5 ms.
    return re.sub("[^\0-~\U00010000-\U0010ffff]", lambda found: f"\\u{ord(found[0]):04x}", text).encode()


def _postpones_eviction(answer: Response) -> bool:
    if answer.status < 400:
        return False
    is_denied = is_denied_by_webhook(answer) or NAMESPACE_TERMINATING in cause_reasons(answer.body)
    return is_denied or answer.status in (409, 429)


@dataclasses.dataclass(frozen=True)
class _Kept:
    """A response for later reads. Uncompressed, the lists of a large cluster would fill the memory."""

    answer: Response
    is_compressed: bool

    @classmethod
    def of(cls, answer: Response) -> _Kept:
        if len(answer.body) < MAX_REUSED:
            return cls(answer, is_compressed=False)
        return cls(dataclasses.replace(answer, body=zlib.compress(answer.body, 1)), is_compressed=True)

    def is_reusable(self) -> bool:
        """A failure may be retried."""
        return self.answer.status in (200, 403, 404)

    def response(self) -> Response:
        if not self.is_compressed:
            return self.answer
        return dataclasses.replace(self.answer, body=zlib.decompress(self.answer.body))


def _next_page(body: Mapping[str, Any] | None) -> str:
    """Return the token for the rest of a list; empty at its end."""
    match body:
        case {"metadata": {"continue": str(token)}}:
            return token
    return ""


def _is_list(body: Mapping[str, Any]) -> bool:
    items = body.get("items") or []
    return isinstance(items, list) and all(
        isinstance(each, dict) and isinstance(each.get("metadata", {}), dict) for each in (body, *items)
    )


def _precondition(uid: str) -> dict[str, Any]:
    """Return the part of DeleteOptions that protects a newer object of the same name."""
    return {"preconditions": {"uid": uid}} if uid else {}


def _without(fields: Object, name: str) -> Object:
    return {key: value for key, value in fields.items() if key != name}


def _is_merged(existing: Any, patch: Any) -> bool:  # noqa: ANN401 - JSON
    """Return whether a merge patch (RFC 7386) would change nothing."""
    if not isinstance(patch, Mapping):
        return bool(existing == json.loads(json.dumps(patch)))
    fields = existing if isinstance(existing, Mapping) else {}
    return all(_is_merged(fields.get(key), value) for key, value in patch.items())


def _contains(existing: Any, sent: Any) -> bool:  # noqa: ANN401 - JSON
    """Return whether an object has all that was sent. Defaults and admission also add to lists."""
    if isinstance(sent, list | tuple):
        return isinstance(existing, list) and all(
            any(_contains(item, value) for item in existing) for value in sent
        )
    if isinstance(sent, Mapping):
        return isinstance(existing, Mapping) and all(
            key in existing and _contains(existing[key], value) for key, value in sent.items()
        )
    return bool(existing == sent)


def connect(endpoint: Endpoint, dialler: http.Dialler = http.dial_directly) -> Client:
    """Return a client, which connects with its first request."""
    return Client(Session(endpoint, dialler))


def connect_as_user(endpoint: Endpoint) -> Client:
    """Return a client for the endpoint of the user's own kubeconfig, which is logged in."""
    api = connect(endpoint)
    api.log_in()
    return api


def readiness_problem(
    endpoint: Endpoint, dialler: http.Dialler = http.dial_directly, path: str = "/readyz"
) -> str | None:
    """Return why GET /readyz of a server, or another `path`, fails; None when it succeeds."""
    with contextlib.closing(connect(endpoint, dialler)) as api:
        return api.readiness_problem(path)


def from_kubeconfig(
    data: bytes,
    dialler: http.Dialler = http.dial_directly,
    read: Callable[[str], bytes | None] | None = None,
    server: str | None = None,
) -> Client:
    """Return a client for a kubeconfig's current context, or for another `server` with the same credentials.

    `read` reads certificates and keys that the kubeconfig names as files, as a kubelet's does.
    """
    endpoint = kubeconfig.to_endpoint(data, read or (lambda path: None), server)
    return connect(endpoint, dialler)
