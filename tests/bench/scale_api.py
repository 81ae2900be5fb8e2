"""Adds the applications to the data centre's API servers, and counts what those are asked."""

from __future__ import annotations

import collections
import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote

import kubeboot
from kubeboot.kube.clients.http import Response
from tests.bench.scale_applications import Applications
from tests.fakes.datacentre import api_server, boundary, trust, watches
from tests.fakes.datacentre.admission import Status
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.programs import Request, answer

_PACKAGE = f"{Path(kubeboot.__file__).parent}/"
_PLUMBING = ("kube/clients/", "read_only", "retries", "waiting", "unknown", "engine/", "kube/objects/waits")
_LISTED_BY_KUBELETS = ("services", "endpointslices")


class Traffic:
    """The requests and the bytes of their responses by kind, and the cordons that they have set."""

    def __init__(self, applications: Applications) -> None:
        self._applications = applications
        self.requests: collections.Counter[str] = collections.Counter()
        self.bytes: collections.Counter[str] = collections.Counter()
        self.callers: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
        self.batches: list[int] = []
        """For each period with cordoned Nodes, how many were cordoned at once."""
        self._cordoned: set[str] = set()

    def counted(self) -> contextlib.AbstractContextManager[None]:
        respond, route, chunks = ApiServer.respond, ApiServer._route, watches.Watch.chunks

        def count(server: ApiServer, request: Request) -> Any:
            response, kind = respond(server, request), _kind(request)
            self.requests[kind] += 1
            self.callers[kind][_caller()] += 1
            self.bytes[kind] += len(response.body) if isinstance(response, Response) else 0
            if kind == "PATCH nodes":
                self._note_cordon(request.path.partition("?")[0].rpartition("/")[2])
            return response

        def count_events(watch: watches.Watch, wait: Callable[[float], None]) -> Iterator[bytes]:
            for chunk in chunks(watch, wait):
                self.bytes[f"watch {watch.selection.resource}"] += len(chunk)
                yield chunk

        return boundary.replacing(
            (ApiServer, "respond", count),
            (ApiServer, "_route", lambda server, *given: self._answer(*given) or route(server, *given)),
            (watches.Watch, "chunks", count_events),
        )

    def _note_cordon(self, node: str) -> None:
        if not self._applications.store.get("nodes", node)["spec"].get("unschedulable"):
            self._cordoned.discard(node)
            return
        self.batches += [] if self._cordoned else [0]
        self._cordoned.add(node)
        self.batches[-1] = max(self.batches[-1], len(self._cordoned))

    def _answer(self, request: Request, path: str, query: Mapping[str, str]) -> Response | None:
        """Return None if the request does not concern the applications."""
        applications, (namespace, resource, name, action) = self._applications, _parts(path)
        key = f"{namespace}/{name}" if namespace else name
        if request.method == "GET" and resource and not name:
            _authorize(request, resource, query)
            return None if "watch" in query else self._list(watches.Selection(resource, key, query))
        if action == "eviction" and key in applications.pods:
            applications.evict(applications.pods[key])
            return answer({}, 201)
        if request.method == "GET" and (sketch := applications.tables[resource].get(key)):
            return Response(200, sketch.json)
        if namespace in applications.namespaces and resource in ("configmaps", "serviceaccounts"):
            return answer({"metadata": {"name": name}, "data": {"a": "b" * 500}})
        return None

    def _list(self, selection: watches.Selection) -> Response | None:
        applications, store = self._applications, self._applications.store
        if not (own := applications.tables[selection.resource]):
            return None
        if node := selection.query.get("fieldSelector", "").partition("spec.nodeName=")[2].partition(",")[0]:
            own = {key: own[key] for key in applications.on[node]}
        elif selection.prefix and selection.prefix[:-1] not in applications.namespaces:
            return None
        table = store.tables[selection.resource] | own
        return Response(200, selection.page(table, store.revision, lambda entry: entry))


def _authorize(request: Request, resource: str, query: Mapping[str, str]) -> None:
    """A kubelet may list only what belongs to its own Node."""
    user = trust.common_name(request.client.certificate) if request.client.certificate else ""
    is_selected = {"fieldSelector", "labelSelector"} & query.keys()
    if user.startswith("system:node:") and not is_selected and resource not in _LISTED_BY_KUBELETS:
        raise Status(403, f'{resource} is forbidden: User "{user}" cannot list resource "{resource}"')


def _parts(path: str) -> tuple[str, ...]:
    """Return the namespace, the resource, the name and the subresource."""
    found = api_server._PATH.fullmatch(path)
    return found.groups("")[2:] if found else ("", "", "", "")


def _kind(request: Request) -> str:
    path, _, text = request.path.partition("?")
    query, (namespace, resource, name, action) = dict(parse_qsl(text)), _parts(unquote(path))
    if request.method != "GET" or name or not resource:
        return f"{request.method} {resource or path} {action}".strip()
    if "watch" in query:
        return f"watch {resource}"
    if "resourceVersionMatch" in query:
        return f"watch {resource}, its proof"
    if "nodeName" in query.get("fieldSelector", ""):
        return f"list {resource} of a Node"
    is_selected = {"labelSelector", "fieldSelector"} & query.keys()
    scope = "selected" if is_selected else "a namespace's" if namespace else "all"
    return f"list {scope} {resource}"


def _caller() -> str:
    """Return the two innermost functions of kubeboot that are not part of its clients and waits."""
    found: list[str] = []
    frame: Any = sys._getframe(2)
    while frame and len(found) < 2:
        code, frame = frame.f_code, frame.f_back
        path = code.co_filename.removeprefix(_PACKAGE)
        if path != code.co_filename and not path.startswith(_PLUMBING) and not code.co_name.startswith("<"):
            found.append(f"{path.rpartition('/')[2].removesuffix('.py')}.{code.co_qualname}")
    return " < ".join(found)
