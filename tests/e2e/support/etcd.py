"""Inspect and damage etcd on lab machines, and check that its cluster has recovered."""

from __future__ import annotations

import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kubeboot.operations.etcd import space
from kubeboot.pki import profiles
from kubeboot.pki.build import KeyPair
from tests.e2e.support import bare
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import KUBECTL, get, items, kubectl, ready
from tests.e2e.support.power import boot
from tests.e2e.support.restoring import destroy

FOREIGN = "/srv/etcd"
_RESOLVE = (
    "import socket; s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.settimeout(1);"
    r"q = b'\0\7\1\0\0\1\0\0\0\0\0\0\nkubernetes\7default\3svc\7cluster\5local\0\0\1\0\1';"
    "s.sendto(q, ('10.96.0.10', 53));"
    r"assert s.recv(512)[3] & 15 == 0"
)


def status(machine: Machine) -> Any:
    return json.loads(machine.run("kubeboot", "etcd", "status", "-o", "json", check=False).out)


def etcdctl(machine: Machine, arguments: str) -> Any:
    return json.loads(machine.run("sh", "-c", f"{space.etcdctl(machine.address)}; e -w json {arguments}").out)


def require_raised_revision(cp: Machine, since: float) -> None:
    """Require a revision above this time in microseconds, and that no client can resume from an older one."""
    listed = json.loads(kubectl(cp, "get", "--raw", "/api/v1/namespaces"))
    assert int(listed["metadata"]["resourceVersion"]) > since * 1_000_000
    older = f"{space.etcdctl(cp.address)}; e get a --rev {int(since * 1_000_000)}"
    assert "has been compacted" in cp.run("sh", "-c", older, check=False).err


def fill_command(address: str, mebibytes: int) -> tuple[str, ...]:
    """Return a command that writes values of 1 MiB below /filler/, which no API server reads."""
    loop = f"for n in $(seq {mebibytes}); do e put /filler/$n </tmp/value >/dev/null; done"
    return ("sh", "-ec", f"{space.etcdctl(address)}; head -c 1M /dev/urandom >/tmp/value; {loop}")


def exported(machine: Machine, whom: str) -> bytes:
    return machine.run("kubeboot", "etcd", "export", "--for", whom, "-").out.encode()


def together(lab: Lab, names: Sequence[str], *command: str, stdin: bytes | None = None) -> None:
    """Run a command on these machines at the same time."""
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: lab[name].run(*command, stdin=stdin), names))


def join_control_planes(lab: Lab, *names: str) -> None:
    key = lab["cp-1"].run("kubeboot", "certs", "upload").out
    argv = ("kubeboot", "token", "create", "--print-join-command", "--certificate-key-file", "-")
    together(lab, names, *lab["cp-1"].run(*argv, stdin=key.encode()).out.split())


def delete_manifests(*machines: Machine, names: Sequence[str] = ("etcd", "kube-apiserver")) -> None:
    """Delete static pods, and wait until their programs have ended."""
    for machine in machines:
        machine.run("rm", *(f"/etc/kubernetes/manifests/{name}.yaml" for name in names))
    eventually(
        "the pods to end", 180, lambda: not any(m.run("pidof", *names, check=False).out for m in machines)
    )


def make_cold(lab: Lab, *names: str) -> None:
    """Let these machines boot with their kubelets disabled."""
    together(lab, names, "systemctl", "disable", "kubelet")
    destroy(lab, *names)
    boot(lab, *names)


def await_configmap(cp: Machine, name: str) -> None:
    """Wait until the API is available, and lists this ConfigMap."""
    listed = (*KUBECTL, "--request-timeout=5s", "get", "configmaps", "-o", "name")
    eventually(name, 180, lambda: f"configmap/{name}" in cp.run(*listed, check=False).out.split())


def await_controllers(cp: Machine) -> None:
    """Scale CoreDNS, and wait until the controllers, whose watches predate a restore, have reacted."""
    coredns = ("--namespace=kube-system", "deployment/coredns")
    kubectl(cp, "scale", *coredns, "--replicas=3")
    eventually("a third replica", 120, lambda: get(cp, *coredns)["status"]["replicas"] == 3)


def await_dns(machine: Machine) -> None:
    eventually("cluster DNS", 240, lambda: machine.run("python3", "-c", _RESOLVE, check=False).code == 0)


def are_ready_since(cp: Machine, boot: str) -> bool:
    """Return whether each Node is Ready and has renewed its Lease. The condition may predate the boot."""
    leases = items(cp, "leases", "--namespace=kube-node-lease")
    return min(lease["spec"]["renewTime"] for lease in leases) > boot and {*ready(cp).values()} == {"True"}


def put_foreign_files(machine: Machine, files: dict[str, bytes]) -> None:
    for name, data in files.items():
        machine.host.write(f"{FOREIGN}/{name}", data, 0o600)


def start_foreign(machine: Machine, signer: KeyPair) -> str:
    """Start an etcd that kubeboot does not manage, and return its URL."""
    url, names = f"https://{machine.address}:2379", (machine.address, "127.0.0.1")
    server = bare.issue(signer, profiles.Profile("etcd", usages=profiles.SERVER_AND_CLIENT, names=names))
    put_foreign_files(machine, {"ca.crt": signer.certificate, "crt": server.certificate, "key": server.key})
    machine.run("install", "/dev/stdin", "/usr/local/bin/etcd", stdin=bare.binary("etcd").read_bytes())
    machine.run(
        "systemd-run", "--unit", "foreign-etcd", "/usr/local/bin/etcd", "--data-dir", f"{FOREIGN}/data",
        "--listen-client-urls", url, "--advertise-client-urls", url, "--client-cert-auth",
        f"--trusted-ca-file={FOREIGN}/ca.crt", f"--cert-file={FOREIGN}/crt", f"--key-file={FOREIGN}/key",
    )  # fmt: skip
    return url
