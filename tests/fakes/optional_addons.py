"""An in-memory cluster in which the plans of `kubeboot addon` enable and disable addons."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.base import timeouts
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.scheduler import HostContext, Outcome, run
from kubeboot.engine.step import CLUSTER, Target
from kubeboot.operations.addons import plans
from tests.fakes.api import FakeApi
from tests.fakes.commands import quiet
from tests.fakes.host import FakeHost

MINE = {
    "title": "an answer to everything",
    "images": {"web": "docker.io/library/httpd:2.4.66"},
    "options": {"replicas": {"title": "how many", "type": "number", "default": 1}},
    "question": {"ask": "Does it answer?", "path": "/answer", "expect": "items"},
}
OBJECTS = """\
apiVersion: v1
kind: Namespace
metadata:
  name: mine
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: mine
spec:
  replicas: {{ options.replicas }}
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      containers:
      - name: web
        image: {{ images.web }}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata:
  name: v1.mine.example.org
spec: {group: mine.example.org, version: v1}
"""


ANSWER = {
    "items": ["a"],
    "values": ["a"],
    "data": {"result": ["a"]},
    "status": {"availableReplicas": 1, "listeners": ["a"], "notAfter": "2036-01-01T00:00:00Z"},
}
"""A response that passes the health checks of all built-in addons."""


def deploy(api: FakeApi, op: str, obj: dict[str, Any]) -> None:
    """Simulate the Deployment controller: every replica is available immediately."""
    if op == "apply" and obj["kind"] == "Deployment":
        replicas = obj["spec"].get("replicas", 1)
        obj["status"] = {"updatedReplicas": replicas, "availableReplicas": replicas}


def a_cluster(api: FakeApi | None = None) -> FakeApi:
    """Return a cluster in which Deployments become available and addon health checks pass."""
    api = api or FakeApi()
    api.put({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}})
    api.reactions.append(deploy)
    for addon in addons.shipped().values():
        api.answers[addon.description.question.path] = ANSWER
    api.answers["/answer"] = {"items": ["a"]}
    return api


def enable(api: FakeApi, name: str, spec: ClusterSpec | None = None, **options: Any) -> Outcome:
    """Run the plan of `kubeboot addon enable` for a cluster that pulls its images."""
    described = (spec or ClusterSpec()).model_copy(update={"addons": {name: options}})
    plan = plans.plan_enable("cp-1", "cp-1", addons.available(described)[name], described, None)
    with timeouts.scaled_by(0.01):
        return run(plan, sites(api), quiet)


def disable(api: FakeApi, name: str, *, delete_volumes: bool = False) -> Outcome:
    """Run the plan of `kubeboot addon disable`."""
    plan = plans.plan_disable("cp-1", name, delete_volumes=delete_volumes)
    with timeouts.scaled_by(0.01):
        return run(plan, sites(api), quiet)


def sites(api: FakeApi) -> Mapping[str, HostContext]:
    host = FakeHost()
    book = journal.Journal(host)
    book.begin("addon")
    return {name: HostContext(Target(host, api), book) for name in ("cp-1", CLUSTER)}
