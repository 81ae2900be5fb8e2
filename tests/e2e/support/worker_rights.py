"""Ask a lab cluster's API what a worker's own credentials, and all tokens that they can obtain, may do."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from tests.e2e.support.harness import Done, Machine
from tests.e2e.support.kube import items

_CLIENT = "/root/worker-client.pem"
_ROLE = {"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}}
_NOTE = {"metadata": {"annotations": {"flannel.alpha.coreos.com/public-ip": "192.0.2.1"}}}


def _requests(own: str, other: str) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the requests that no worker may make. The API authorizes and admits a dry run as usual."""
    for what, node, patch in (("the control plane's label", own, _ROLE), ("another Node", other, _NOTE)):
        for part in ((), ("--subresource=status",)):
            yield what, ("patch", "node", node, *part, "--dry-run=server", "--patch", json.dumps(patch))
    yield "all Secrets", ("get", "--raw", "/api/v1/secrets")
    yield "the Secrets of kube-system", ("get", "--raw", "/api/v1/namespaces/kube-system/secrets")
    yield "a new pod", ("run", "stranger", "-n", "kube-system", "--image=busybox", "--dry-run=server")


def _ask(cp: Machine, login: tuple[str, ...], *argv: str, refusal: str = "forbidden|denied request") -> Done:
    """Run kubectl with this login. It may fail only with the expected refusal."""
    server = (f"--server=https://{cp.address}:6443", "--certificate-authority=/etc/kubernetes/pki/ca.crt")
    done = cp.run("kubectl", "--kubeconfig=/dev/null", *server, *login, *argv, check=False)
    assert done.code == 0 or re.search(refusal, done.err, re.IGNORECASE), done.err
    return done


def logins(cp: Machine, worker: Machine) -> dict[str, tuple[str, ...]]:
    """Return kubectl's options for the kubelet, and for each ServiceAccount whose token it is given."""
    cp.put(_CLIENT, worker.run("cat", "/var/lib/kubelet/pki/kubelet-client-current.pem").out.encode())
    found: dict[str, tuple[str, ...]] = {
        "kubelet": (f"--client-certificate={_CLIENT}", f"--client-key={_CLIENT}")
    }
    for pod in items(cp, "pods", "-A", f"--field-selector=spec.nodeName={worker.name}"):
        meta, account = pod["metadata"], pod["spec"].get("serviceAccountName")
        if account:
            bound = ("--bound-object-kind=Pod", "--bound-object-name", meta["name"])
            request = ("create", "token", account, "-n", meta["namespace"], *bound)
            token = _ask(cp, found["kubelet"], *request, "--bound-object-uid", meta["uid"])
            if token.code == 0:
                found[f"{meta['namespace']}/{account}"] = (f"--token={token.out.strip()}",)
    return found


def granted(cp: Machine, worker: Machine) -> set[tuple[str, str]]:
    """Return each login and request that the API has accepted, although no worker may make it."""
    found = logins(cp, worker)
    assert {"kube-flannel/flannel", "kube-system/kube-proxy"} <= found.keys(), list(found)
    print(f"{worker.name} can log in as {', '.join(sorted(found))}")
    return {
        (who, what)
        for who, login in found.items()
        for what, argv in _requests(worker.name, cp.name)
        if _ask(cp, login, *argv).code == 0
    }


def is_valid(cp: Machine, login: tuple[str, ...]) -> bool:
    """Return whether the API still recognizes this login."""
    return _ask(cp, login, "get", "--raw", "/api", refusal="must be logged in").code == 0
