"""What a real API server lets the editor of one namespace do."""

from __future__ import annotations

import json

from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import kubectl

NAMESPACE, FILE, LABEL = "editors", "/root/editor.conf", "pod-security.kubernetes.io/enforce"
MOUNTS_HOST = {"volumes": [{"name": "host", "hostPath": {"path": "/etc/kubernetes"}}]}


def _create_pod(cp: Machine, spec: object) -> str:
    """A dry run passes admission, and starts nothing."""
    flags = ("--image=none", "--dry-run=server", f"--overrides={json.dumps({'spec': spec})}")
    done = cp.run("kubectl", "--kubeconfig", FILE, "run", "trial", *flags, check=False)
    return done.out + done.err


def _await_refusal(cp: Machine) -> None:
    refusal = 'forbidden: violates PodSecurity "baseline:latest": hostPath'
    eventually("the pod to be refused", 10, lambda: refusal in _create_pod(cp, MOUNTS_HOST))


def require_confined(cp: Machine) -> None:
    """Require that an editor cannot mount the host, also after `init` has restored the label."""
    issue = ("kubeboot", "access", "issue", "editor", "--role")
    kubectl(cp, "create", "namespace", NAMESPACE)
    for grant in (("edit",), ("edit", "-n", "kube-system"), ("cluster-admin", "-n", NAMESPACE)):
        refused = cp.run(*issue, *grant, check=False)
        assert (refused.code, refused.out) == (4, "") and "root on a machine" in refused.err
    issued = cp.run(*issue, "admin", "-n", NAMESPACE)
    cp.run("install", "-m", "600", "/dev/stdin", FILE, stdin=issued.out.encode())
    _await_refusal(cp)
    assert "pod/trial created" in _create_pod(cp, {})
    unlabel = ("label", "namespace", NAMESPACE, f"{LABEL}-")
    assert "Forbidden" in cp.run("kubectl", "--kubeconfig", FILE, *unlabel, check=False).err

    kubectl(cp, *unlabel)
    cp.run("kubeboot", "init")
    _await_refusal(cp)
    cp.run("kubeboot", "access", "revoke", "editor")
    kubectl(cp, "delete", "namespace", NAMESPACE, "--wait=false")
