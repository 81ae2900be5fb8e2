"""Rotate a CA while the cluster is in use."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.support.harness import TOP, Lab, eventually
from tests.e2e.support.kube import KUBECTL, items
from tests.e2e.support.traffic import WEB, using
from tests.e2e.support.workstation import kubeboot

PKI = "/etc/kubernetes/pki"
AS_POD = """\
while true; do
  token=$(cat %s)  # as client-go: it reads its token once a minute
  for _ in $(seq 55); do
    curl -sk -m 2 -o /dev/null -w '%%{http_code}\\n' -H "Authorization: Bearer $token" %s/version
    sleep 1
  done >>/run/answers
done
"""


def api_of(lab: Lab) -> str:
    return f"https://{lab['cp-1'].address}:6443"


def token_file(lab: Lab) -> str:
    """Return the path of the ServiceAccount token of a pod on worker-1."""
    pods = items(lab["cp-1"], "pods", "-l", "app=web")
    pod = next(pod for pod in pods if pod["spec"]["nodeName"] == "worker-1")
    volume = next(v["name"] for v in pod["spec"]["volumes"] if "projected" in v)
    return f"/var/lib/kubelet/pods/{pod['metadata']['uid']}/volumes/kubernetes.io~projected/{volume}/token"


@contextmanager
def in_use(lab: Lab) -> Iterator[None]:
    """Send requests to a Service, and to the API with a pod's token. Assert that none is rejected.

    The Service's pods must not restart either.
    """
    cp, worker = lab["cp-1"], lab["worker-1"]
    cp.run(*KUBECTL, "apply", "-f", "-", stdin=WEB.encode())
    cp.run(*KUBECTL, "rollout", "status", "deployment/web", "--timeout=120s")
    pods, url = starts(lab), f"http://{worker.address}:30080/"
    eventually("the Service", 60, lambda: cp.run("curl", "-sfm1", url, check=False).out)
    worker.run("rm", "-f", "/run/answers")
    worker.run("tee", "/run/as_pod.sh", stdin=(AS_POD % (token_file(lab), api_of(lab))).encode())
    worker.run("systemd-run", "--unit=pod", "--collect", "sh", "/run/as_pod.sh")
    try:
        with using(cp, "web", url) as web:
            yield
    finally:
        worker.run("systemctl", "stop", "pod")
    answers = worker.run("cat", "/run/answers").out.split()
    print(f"{len(web.good)} requests, {len(web.failed)} failed; a pod asked {len(answers)} times")
    assert len(web.good) > 100 and web.failed == []
    assert "200" in answers and "401" not in answers
    assert starts(lab) == pods


def starts(lab: Lab, *selection: str) -> dict[str, str]:
    """Return the container state, including its start time, of each pod that is not a static pod."""
    pods = items(lab["cp-1"], "pods", *selection)
    return {
        pod["metadata"]["name"]: str(pod["status"]["containerStatuses"][0]["state"])
        for pod in pods
        if pod["metadata"]["ownerReferences"][0]["kind"] != "Node"
    }


def rotate(lab: Lab, hosts: Path, *argv: str) -> str:
    done = kubeboot(lab, "certs", "rotate-ca", *argv, inventory=hosts)
    return done.out + done.err


def killed_at(lab: Lab, hosts: Path, words: str, *argv: str) -> None:
    """Run `certs rotate-ca` and kill it as soon as it prints these words."""
    command = (sys.executable, "-m", "kubeboot", "certs", "rotate-ca", "-i", str(hosts), *argv)
    environment = {**os.environ, "KUBEBOOT_LAB": lab.name, "PYTHONPATH": str(TOP)}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as run:
        assert run.stderr is not None
        said = next((line for line in run.stderr if words in line), None)
        run.kill()
    assert said, f"it never said {words}"


def status_of(lab: Lab, path: str, *credentials: str) -> str:
    """Return the HTTP status of a request to the API server."""
    curl = ("curl", "-sk", "-o", "/dev/null", "-w", "%{http_code}")
    return lab["cp-1"].run(*curl, *credentials, f"{api_of(lab)}{path}").out
