"""Small applications without a budget: slow ones, and ones whose new pods cannot start."""

from __future__ import annotations

import dataclasses
import json
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from tests.e2e.support import ready_pods
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import apply, items, kubectl

IMAGE = "docker.io/library/httpd:2.4-alpine"
WITHDRAWN_IMAGE = "localhost/withdrawn:1"
_PAGE = {"httpGet": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 5}
_SWITCH = [{"name": "BROKEN", "valueFrom": {"configMapKeyRef": {"name": "switch", "key": "broken"}}}]


@dataclasses.dataclass(frozen=True)
class Application:
    """A web server with these additional fields in its container and its pod."""

    name: str
    container: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    pod: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    namespace: str = "default"

    def manifest(self, kind: str = "Deployment", **spec: object) -> str:
        labels = {"app": self.name}
        container = {"name": "web", "image": IMAGE, "imagePullPolicy": "IfNotPresent", **self.container}
        pod = {"containers": [container], "terminationGracePeriodSeconds": 2, **self.pod}
        spec |= {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }
        metadata = {"name": self.name, "namespace": self.namespace}
        return json.dumps({"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": spec})


@dataclasses.dataclass(frozen=True)
class Obstacle:
    """An application, the kubectl commands that run before and after its start, and a word of the cause."""

    application: Application
    cause: str
    before: Sequence[str] = ()
    after: Sequence[str] = ()


def slow(name: str, seconds: int) -> Application:
    return Application(name, {"readinessProbe": {**_PAGE, "initialDelaySeconds": seconds}})


def _alone(name: str, container: Mapping[str, Any] | None = None, **pod: object) -> Application:
    return Application(name, container or {}, pod, namespace=name)


POLICY = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: needs-team}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations: [{expression: "'team' in object.metadata.labels"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: needs-team}
spec:
  policyName: needs-team
  validationActions: [Deny]
  matchResources: {namespaceSelector: {matchLabels: {policy: enforced}}}
"""
VISIBLE = (
    Obstacle(
        _alone("legacy"),
        "PodSecurity",
        after=["label namespace legacy pod-security.kubernetes.io/enforce=restricted"],
    ),
    Obstacle(_alone("unowned"), "needs-team", after=["label namespace unowned policy=enforced"]),
    Obstacle(
        _alone("billing", {"envFrom": [{"secretRef": {"name": "bank-login"}}]}),
        "bank-login",
        before=["create secret generic bank-login --from-literal=password=1"],
        after=["delete secret bank-login"],
    ),
    Obstacle(
        _alone("mailer", {"env": _SWITCH}),
        "broken",
        before=["create configmap switch --from-literal=broken= --from-literal=other="],
        after=["""patch configmap switch --patch '{"data": {"broken": null}}'"""],
    ),
    Obstacle(_alone("crowded"), "few-pods", after=["create quota few-pods --hard=pods=1"]),
    Obstacle(
        _alone("render", nodeSelector={"accelerator": "yes"}),
        "accelerator",
        before=["label nodes --all accelerator=yes"],
        after=["label nodes --all accelerator-"],
    ),
)
"""The API shows these obstacles beforehand. Each application has its own namespace."""
FULL = Obstacle(_alone("fitting"), "", after=["create quota enough-pods --hard=pods=2"])
"""This quota denies a further pod, but not the replacement of an evicted one."""
HIDDEN = (
    Obstacle(Application("withdrawn", {"image": WITHDRAWN_IMAGE}), "ErrImagePull|ImagePullBackOff"),
    Obstacle(
        Application(
            "crashing", {"env": _SWITCH, "command": ["sh", "-c", '[ -z "$BROKEN" ] && httpd-foreground']}
        ),
        "exited with code 1|has crashed",
    ),
    Obstacle(
        Application(
            "unready",
            {
                "env": _SWITCH,
                "command": ["sh", "-c", '[ -z "$BROKEN" ] && httpd-foreground; sleep 3600'],
                "readinessProbe": _PAGE,
            },
        ),
        "[Rr]eadiness probe",
    ),
)
"""Only a new pod shows these obstacles, after `set_hidden_obstacles`."""


def set_hidden_obstacles(cp: Machine, workers: Sequence[Machine], *, present: bool) -> None:
    """Delete or restore the image, and the setting that containers read at their start."""
    data = {"broken": "yes" if present else ""}
    apply(
        cp,
        json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "switch"}, "data": data}),
    )
    change = ("remove", WITHDRAWN_IMAGE) if present else ("tag", "--force", IMAGE, WITHDRAWN_IMAGE)
    for machine in workers:
        machine.run("ctr", "-n", "k8s.io", "images", *change)


def run(cp: Machine, namespace: str, commands: Sequence[str]) -> None:
    for command in commands:
        kubectl(cp, "-n", namespace, *shlex.split(command))


def pods(cp: Machine, *applications: Application) -> list[Any]:
    return items(cp, "pods", "-A", "-l", f"app in ({','.join(each.name for each in applications)})")


def deploy(cp: Machine, applications: Sequence[Application], *nodes: str) -> None:
    """Start one replica of each application on each of these Nodes, without binding it to them."""
    for replicas, node in enumerate(nodes, 1):
        kubectl(cp, "cordon", "-l", f"kubernetes.io/hostname!={node}")
        apply(cp, "".join(each.manifest(replicas=replicas) for each in applications))
        _await_scheduling(cp, applications, replicas)
        kubectl(cp, "uncordon", "-l", "kubernetes.io/hostname")
    wanted = {each.name: len(nodes) for each in applications}
    eventually("ready pods", 180, lambda: ready_pods.count(pods(cp, *applications)) == wanted, every=2)


def _await_scheduling(cp: Machine, applications: Sequence[Application], replicas: int) -> None:
    def scheduled() -> int:
        return sum("nodeName" in pod["spec"] for pod in pods(cp, *applications))

    eventually("scheduled pods", 60, lambda: scheduled() == replicas * len(applications), every=1)
