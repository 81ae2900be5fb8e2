"""Age, inspect and revoke the credentials of lab machines."""

from __future__ import annotations

import datetime
import json

from kubeboot.base import clocks
from kubeboot.components.credentials import renewal
from kubeboot.components.kubelet import certificate as kubelet_certificate
from kubeboot.components.kubelet.serving import PORT
from kubeboot.engine.step import Target
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.bootstrap import removed_nodes
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.certs import renew_certificates
from kubeboot.pki import build, pem, profiles
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import KUBECTL, apply, items, kubectl, nodes

AS_KUBELET = ("kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf")
_KINDS = "validatingadmissionpolicies,validatingadmissionpolicybindings,clusterroles,clusterrolebindings"
_PODS = """
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: everywhere}
spec:
  selector: {matchLabels: {app: everywhere}}
  template:
    metadata: {labels: {app: everywhere}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      containers: [{name: httpd, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent}]
"""


def _timer_certificates(cp: Machine) -> list[renewal.MachineCertificate]:
    return [each for each in renewal.read_certificates(cp.host) if each.renewer == "timer"]


def expiries(cp: Machine) -> list[float]:
    """Return the time at which each of the certificates that the timer renews expires."""
    return [pem.certificates(c.data)[0].not_valid_after_utc.timestamp() for c in _timer_certificates(cp)]


def age_control_plane(cp: Machine, days: int) -> None:
    """Reissue the certificates that the timer renews, as if they had been signed so many days ago."""
    signers, now = renew_certificates.read_signers(cp.host, None), clocks.utc_now()
    for certificate in _timer_certificates(cp):
        renewal.RenewCertificate(
            id="old", title="", on=cp.name, certificate=certificate, days=365,
            signer=Secret(signers[certificate.signer]), clock=lambda: now - datetime.timedelta(days),
        ).apply(Target(cp.host, NoApi()), Values())  # fmt: skip


def age_kubelet(cp: Machine, machine: Machine, link: str, days: int) -> None:
    """Reissue one of a kubelet's certificates, as if it had been signed so many days ago."""
    stored, signer = machine.host.read(link) or b"", renew_certificates.read_signers(cp.host, None)["ca"]
    key = stored[stored.index(b"-----BEGIN", stored.index(b"-----END")) :]
    signed = clocks.utc_now() - datetime.timedelta(days)
    machine.put(link, build.renewed(stored, signer, days=365, at=signed) + key)


def processes(machine: Machine) -> str:
    """Return the control plane processes and the kubelet, with their start times.

    Only haproxy's master process is included, because a configuration reload replaces its worker.
    """
    names = "etcd,kube-apiserver,kube-controller,kube-scheduler,haproxy,kubelet"
    found = machine.run("ps", "-C", names, "-o", "pid=,ppid=,lstart=,comm=").out.splitlines()
    numbers = {line.split()[0] for line in found}
    return "\n".join(line for line in found if line.split()[1] not in numbers)


def presented(cp: Machine, machine: Machine) -> str:
    """Return the fingerprint of a kubelet's certificate, verified against the cluster CA and its IP."""
    ask = (
        f"openssl s_client -connect {machine.address}:{PORT} -verify_ip {machine.address} "
        f"-verify_return_error -CAfile /etc/kubernetes/pki/ca.crt </dev/null 2>/dev/null"
        " | openssl x509 -noout -fingerprint"
    )
    return cp.run("sh", "-c", ask, check=False).out


def _through_kubelet(cp: Machine, *argv: str) -> str:
    """Run kubectl, and repeat it once if the API server closes its own connection to the kubelet.

    When a handshake loads a renewed client certificate, client-go closes all connections, including that one.
    """
    done = cp.run(*KUBECTL, *argv, check=False)
    if "use of closed network connection" in done.err:
        return kubectl(cp, *argv)
    assert done.code == 0, done.err
    return done.out


def use_every_component(cp: Machine) -> None:
    """Start a pod on both Nodes, and run `kubectl logs` and `exec` on each."""
    apply(cp, _PODS)
    kubectl(cp, "rollout", "status", "--timeout=300s", "daemonset/everywhere")
    pods = items(cp, "pods", "-l", "app=everywhere")
    assert {pod["spec"]["nodeName"] for pod in pods} == {"cp-1", "worker-1"}
    for name in (pod["metadata"]["name"] for pod in pods):
        _through_kubelet(cp, "logs", name)
        assert "Apache" in _through_kubelet(cp, "exec", name, "--", "httpd", "-v")
    kubectl(cp, "delete", "daemonset/everywhere", "--cascade=foreground")


def remove_worker(cp: Machine, worker: Machine) -> None:
    """Remove a worker while its kubelet is stopped, and wait until its certificate renewal is refused."""
    worker.run("systemctl", "stop", "kubelet")
    cp.run("kubeboot", "node", "remove", worker.name, "--force")
    request = kubelet_certificate.signing_request(profiles.kubelet_profile(worker.name), build.new_key(), 1)
    renew, body = (*AS_KUBELET, "create", "--dry-run=server", "-f-"), json.dumps(request).encode()
    refusal = f"{worker.name} was removed from the cluster"
    eventually("the refusal", 60, lambda: refusal in worker.run(*renew, check=False, stdin=body).err)


def await_readmission(lab: Lab) -> None:
    eventually("worker-1 Ready", 90, lambda: "worker-1" in nodes(lab))
    eventually("no policy", 90, lambda: removed_nodes.PREFIX not in kubectl(lab["cp-1"], "get", _KINDS))
