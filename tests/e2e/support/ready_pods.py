"""Counts the ready pods of each application after every change, with a watch from the test host."""

from __future__ import annotations

import base64
import collections
import http.client
import json
import ssl
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import yaml

from tests.e2e.support.harness import Machine, eventually, repeatedly
from tests.e2e.support.kube import ADMIN

_PODS = "/api/v1/namespaces/default/pods?labelSelector=app"


def is_ready(pod: Any) -> bool:
    """Return whether a Service would send requests to the pod."""
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def count(pods: Iterable[Any]) -> collections.Counter[str]:
    """Return the number of ready pods by their label `app`."""
    return collections.Counter(pod["metadata"]["labels"]["app"] for pod in pods if is_ready(pod))


class Watch:
    """`fewest` has the lowest number of ready pods of each application that had any at the start."""

    def __init__(self, cp: Machine) -> None:
        self._address, self._context = cp.address, _administrator(cp)
        self._pods: dict[str, Any] = {}
        self._version = ""
        self.finished = 0
        """The number of requests that the API server has answered to their end."""
        self.fewest: dict[str, int] = {}
        self._list()
        self.fewest = dict(count(self._pods.values()))

    def follow(self) -> None:
        """Watch for a few seconds, from the last event on. Only a restarted API server needs a new list."""
        try:
            if not self._version:
                self._list()
            for event in self._get(f"&watch=true&timeoutSeconds=3&resourceVersion={self._version}"):
                if event["type"] == "ERROR":
                    self._version = ""
                    return
                pod = event["object"]
                self._pods[pod["metadata"]["uid"]] = pod
                if event["type"] == "DELETED":
                    del self._pods[pod["metadata"]["uid"]]
                self._record(pod["metadata"]["resourceVersion"])
        except (OSError, http.client.HTTPException, json.JSONDecodeError):
            return
        self.finished += 1

    def _list(self) -> None:
        for listed in self._get(""):
            self._pods = {pod["metadata"]["uid"]: pod for pod in listed["items"]}
            self._record(listed["metadata"]["resourceVersion"])

    def _record(self, version: str) -> None:
        ready = count(self._pods.values())
        self.fewest = {app: min(fewest, ready[app]) for app, fewest in self.fewest.items()}
        self._version = version

    def _get(self, query: str) -> Iterator[Any]:
        with closing(
            http.client.HTTPSConnection(self._address, 6443, timeout=10, context=self._context)
        ) as api:
            api.request("GET", _PODS + query)
            with api.getresponse() as answer:
                if answer.status != http.client.OK:
                    raise ConnectionError(answer.status)
                yield from map(json.loads, answer)


@contextmanager
def watching(cp: Machine) -> Iterator[Watch]:
    """Watch the pods of the default namespace during the block."""
    watch = Watch(cp)
    with repeatedly(watch.follow, 0.1):
        yield watch
        before = watch.finished
        eventually("the watch to catch up", 60, lambda: watch.finished > before)


def _administrator(cp: Machine) -> ssl.SSLContext:
    config = yaml.safe_load(cp.run("cat", ADMIN).out)
    user, authority = (
        config["users"][0]["user"],
        config["clusters"][0]["cluster"]["certificate-authority-data"],
    )
    context = ssl.create_default_context(cadata=base64.b64decode(authority).decode())
    with tempfile.NamedTemporaryFile() as pair:
        pair.writelines(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key"))
        pair.flush()
        context.load_cert_chain(pair.name)
    return context
