"""Ask a lab cluster's API what a worker's own credentials, and all tokens that they can obtain, may do.

The requests use curl, because kubectl reads an object before it patches it, which may be refused first.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from http import HTTPStatus
from typing import Any

from tests.e2e.support.harness import Machine
from tests.e2e.support.kube import items

Login = tuple[str, ...]
"""curl's options."""

_KUBELET: Login = ("--cert", "/var/lib/kubelet/pki/kubelet-client-current.pem")
_FLANNEL = ("kube-flannel/flannel", "kube-system/kube-proxy")
_ROLE = {"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}}
_NOTE = {"metadata": {"annotations": {"flannel.alpha.coreos.com/public-ip": "192.0.2.1"}}}
_POD = {"metadata": {"name": "stranger"}, "spec": {"containers": [{"name": "a", "image": "busybox"}]}}


def _forbidden_requests(own: str, other: str) -> Iterator[tuple[str, str, str, object]]:
    """Yield the subject, method, path and body of each. The API authorizes and admits a dry run as usual."""
    for what, node, patch in (("the control plane's label", own, _ROLE), ("another Node", other, _NOTE)):
        for part in ("", "/status"):
            yield what, "PATCH", f"api/v1/nodes/{node}{part}?dryRun=All", patch
    yield "all Secrets", "GET", "api/v1/secrets", None
    yield "the Secrets of kube-system", "GET", "api/v1/namespaces/kube-system/secrets", None
    yield "a new pod", "POST", "api/v1/namespaces/kube-system/pods?dryRun=All", _POD


def _ask(cp: Machine, worker: Machine, login: Login, method: str, path: str, body: object) -> tuple[int, Any]:
    """Send a request from the worker, and return the response's status and body."""
    kind = "merge-patch+json" if method == "PATCH" else "json"
    data = ("-H", f"Content-Type: application/{kind}", "-d", json.dumps(body)) if body else ()
    options = ("-sS", "--cacert", "/etc/kubernetes/pki/ca.crt", "-X", method, "-w", "%{http_code}")
    out = worker.run("curl", *options, *login, *data, f"https://{cp.address}:6443/{path}").out
    return int(out[-3:]), json.loads(out[:-3])


def logins(cp: Machine, worker: Machine) -> dict[str, Login]:
    """Return the kubelet's login, and that of each ServiceAccount whose token the kubelet is given."""
    found = {"kubelet": _KUBELET}
    for pod in items(cp, "pods", "-A", f"--field-selector=spec.nodeName={worker.name}"):
        meta, account = pod["metadata"], pod["spec"].get("serviceAccountName")
        if account:
            bound = {"apiVersion": "v1", "kind": "Pod", "name": meta["name"], "uid": meta["uid"]}
            path = f"api/v1/namespaces/{meta['namespace']}/serviceaccounts/{account}/token"
            status, answer = _ask(cp, worker, _KUBELET, "POST", path, {"spec": {"boundObjectRef": bound}})
            if status == HTTPStatus.CREATED:
                found[f"{meta['namespace']}/{account}"] = ("--oauth2-bearer", answer["status"]["token"])
    return found


def granted(cp: Machine, worker: Machine, network: Collection[str] = _FLANNEL) -> set[tuple[str, str]]:
    """Return each login and request that the API has accepted, although no worker may make it.

    `network`: the accounts of the pod network, which must be among the logins.
    """
    found, accepted = logins(cp, worker), set()
    assert set(network) <= found.keys(), list(found)
    print(f"{worker.name} can log in as {', '.join(sorted(found))}")
    for who, login in found.items():
        for what, *request in _forbidden_requests(worker.name, cp.name):
            status, answer = _ask(cp, worker, login, *request)
            if status in (HTTPStatus.OK, HTTPStatus.CREATED):
                accepted.add((who, what))
            else:
                assert status == HTTPStatus.FORBIDDEN, (who, what, answer)
    return accepted


def changes(cp: Machine, worker: Machine, login: Login) -> set[str]:
    """Return the resources that a login may change in kube-system or cluster-wide, except for reviews."""
    path = "apis/authorization.k8s.io/v1/selfsubjectrulesreviews"
    status = _ask(cp, worker, login, "POST", path, {"spec": {"namespace": "kube-system"}})[1]["status"]
    rules = (rule for rule in status["resourceRules"] if set(rule["verbs"]) - {"get", "list", "watch"})
    return {name for rule in rules for name in rule["resources"] if not name.startswith("selfsubject")}


def is_valid(cp: Machine, worker: Machine, login: Login) -> bool:
    """Return whether the API still recognizes this login."""
    return _ask(cp, worker, login, "GET", "api/v1/", None)[0] != HTTPStatus.UNAUTHORIZED
