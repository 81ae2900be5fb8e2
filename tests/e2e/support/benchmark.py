"""The scored checks of the CIS Kubernetes Benchmark 1.12, performed on a machine as an auditor would.

The checks inspect the command lines of running processes, the configuration that the kubelet reports, and
file modes and owners.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Callable, Mapping
from typing import Any

from tests.e2e.support.harness import Machine

ADMIN = "/etc/kubernetes/admin.conf"
PKI = "/etc/kubernetes/pki"
COMMANDS = "for pid in $(pidof {name}); do tr '\\0' '\\n' </proc/$pid/cmdline; done"


@dataclasses.dataclass(frozen=True)
class Audited:
    """A machine to audit, and a control plane through which its kubelet is queried."""

    machine: Machine
    control_plane: Machine

    @functools.cache  # noqa: B019 - as long as a test
    def flags(self, process: str) -> Mapping[str, str]:
        """Return the flags of a process. The check fails if the process is not running."""
        words = self.machine.run("sh", "-c", COMMANDS.format(name=process)).out.splitlines()
        assert words, f"{process} does not run on {self.machine.name}"
        return {name: value for name, _, value in (w.lstrip("-").partition("=") for w in words[1:])}

    @functools.cached_property
    def kubelet(self) -> Mapping[str, Any]:
        """Return the kubelet's effective configuration, whether it comes from files or flags."""
        path = f"/api/v1/nodes/{self.machine.name}/proxy/configz"
        found = self.control_plane.run("kubectl", "--kubeconfig", ADMIN, "get", "--raw", path).out
        config: Mapping[str, Any] = json.loads(found)["kubeletconfig"]
        return config

    def modes(self, *paths: str) -> list[int]:
        """Return the permissions of each path."""
        return [int(mode, 8) for mode in self._stat("%a", *paths)]

    def owners(self, *paths: str) -> set[str]:
        """Return the owners and groups of the paths."""
        return set(self._stat("%U:%G", *paths))

    def _stat(self, form: str, *paths: str) -> list[str]:
        return self.machine.run("stat", "-c", form, *paths).out.split()


Check = Callable[[Audited], bool]


def at_most(mode: int, *paths: str) -> Check:
    return lambda audited: all(found & ~mode == 0 for found in audited.modes(*paths))


def owned(*paths: str, by: str = "root:root") -> Check:
    return lambda audited: audited.owners(*paths) == {by}


def has(process: str, *names: str) -> Check:
    return lambda audited: all(audited.flags(process).get(name) for name in names)


def equals(process: str, name: str, value: str, default: str = "") -> Check:
    return lambda audited: audited.flags(process).get(name, default) == value


def at_least(process: str, name: str, value: int) -> Check:
    return lambda audited: int(audited.flags(process).get(name, "0")) >= value


def lists(process: str, name: str, word: str) -> Check:
    return lambda audited: word in audited.flags(process).get(name, "").split(",")


def lacks(process: str, name: str, word: str) -> Check:
    return lambda audited: not lists(process, name, word)(audited)


def kubelet(path: str, *values: object) -> Check:
    """Check that a kubelet setting has one of these values or, if none are given, is set."""

    def check(audited: Audited) -> bool:
        found: Any = audited.kubelet
        for part in path.split("."):
            found = found.get(part) if isinstance(found, Mapping) else None
        return found in values if values else bool(found)

    return check


def pki_is_roots(audited: Audited) -> bool:
    return not audited.machine.run("find", PKI, "!", "(", "-user", "root", "-group", "root", ")").out


def proxy_metrics_are_local(audited: Audited) -> bool:
    """Return whether the kube-proxy metrics socket listens only on 127.0.0.1."""
    sockets = audited.machine.run("ss", "-Hltn", "sport", "=", ":10249").out.split("\n")
    return all(line.split()[3].startswith("127.0.0.1:") for line in sockets if line) and any(sockets)


API, MANAGER, SCHEDULER, ETCD = "kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd"
MANIFESTS = {name: f"/etc/kubernetes/manifests/{name}.yaml" for name in (API, MANAGER, SCHEDULER, ETCD)}
ADMINS = (ADMIN, "/etc/kubernetes/super-admin.conf")
UNITS = ("/etc/systemd/system/kubelet.service", "/etc/systemd/system/kubelet.service.d/10-kubeadm.conf")

CONTROL_PLANE: Mapping[str, Check] = {
    "1.1.1": at_most(0o600, MANIFESTS[API]),
    "1.1.2": owned(MANIFESTS[API]),
    "1.1.3": at_most(0o600, MANIFESTS[MANAGER]),
    "1.1.4": owned(MANIFESTS[MANAGER]),
    "1.1.5": at_most(0o600, MANIFESTS[SCHEDULER]),
    "1.1.6": owned(MANIFESTS[SCHEDULER]),
    "1.1.7": at_most(0o600, MANIFESTS[ETCD]),
    "1.1.8": owned(MANIFESTS[ETCD]),
    "1.1.11": at_most(0o700, "/var/lib/etcd"),
    "1.1.12": owned("/var/lib/etcd", by="etcd:etcd"),
    "1.1.13": at_most(0o600, *ADMINS),
    "1.1.14": owned(*ADMINS),
    "1.1.15": at_most(0o600, "/etc/kubernetes/scheduler.conf"),
    "1.1.16": owned("/etc/kubernetes/scheduler.conf"),
    "1.1.17": at_most(0o600, "/etc/kubernetes/controller-manager.conf"),
    "1.1.18": owned("/etc/kubernetes/controller-manager.conf"),
    "1.1.19": pki_is_roots,
    "1.2.2": lambda audited: "token-auth-file" not in audited.flags(API),
    "1.2.4": has(API, "kubelet-client-certificate", "kubelet-client-key"),
    "1.2.5": has(API, "kubelet-certificate-authority"),
    "1.2.6": lacks(API, "authorization-mode", "AlwaysAllow"),
    "1.2.7": lists(API, "authorization-mode", "Node"),
    "1.2.8": lists(API, "authorization-mode", "RBAC"),
    "1.2.10": lacks(API, "enable-admission-plugins", "AlwaysAdmit"),
    "1.2.12": lacks(API, "disable-admission-plugins", "ServiceAccount"),
    "1.2.13": lacks(API, "disable-admission-plugins", "NamespaceLifecycle"),
    "1.2.14": lists(API, "enable-admission-plugins", "NodeRestriction"),
    "1.2.15": equals(API, "profiling", "false"),
    "1.2.16": has(API, "audit-log-path"),
    "1.2.17": at_least(API, "audit-log-maxage", 30),
    "1.2.18": at_least(API, "audit-log-maxbackup", 10),
    "1.2.19": at_least(API, "audit-log-maxsize", 100),
    "1.2.21": equals(API, "service-account-lookup", "true", default="true"),
    "1.2.22": has(API, "service-account-key-file"),
    "1.2.23": has(API, "etcd-certfile", "etcd-keyfile"),
    "1.2.24": has(API, "tls-cert-file", "tls-private-key-file"),
    "1.2.25": has(API, "client-ca-file"),
    "1.2.26": has(API, "etcd-cafile"),
    "1.2.30": equals(API, "service-account-extend-token-expiration", "false"),
    "1.3.2": equals(MANAGER, "profiling", "false"),
    "1.3.3": equals(MANAGER, "use-service-account-credentials", "true"),
    "1.3.4": has(MANAGER, "service-account-private-key-file"),
    "1.3.5": has(MANAGER, "root-ca-file"),
    "1.3.6": lacks(MANAGER, "feature-gates", "RotateKubeletServerCertificate=false"),
    "1.3.7": equals(MANAGER, "bind-address", "127.0.0.1"),
    "1.4.1": equals(SCHEDULER, "profiling", "false"),
    "1.4.2": equals(SCHEDULER, "bind-address", "127.0.0.1"),
    "2.1": has(ETCD, "cert-file", "key-file"),
    "2.2": equals(ETCD, "client-cert-auth", "true"),
    "2.3": equals(ETCD, "auto-tls", "false", default="false"),
    "2.4": has(ETCD, "peer-cert-file", "peer-key-file"),
    "2.5": equals(ETCD, "peer-client-cert-auth", "true"),
    "2.6": equals(ETCD, "peer-auto-tls", "false", default="false"),
}
NODE: Mapping[str, Check] = {
    "4.1.1": at_most(0o600, *UNITS),
    "4.1.2": owned(*UNITS),
    "4.1.5": at_most(0o600, "/etc/kubernetes/kubelet.conf"),
    "4.1.6": owned("/etc/kubernetes/kubelet.conf"),
    "4.1.9": at_most(0o600, "/var/lib/kubelet/config.yaml"),
    "4.1.10": owned("/var/lib/kubelet/config.yaml"),
    "4.2.1": kubelet("authentication.anonymous.enabled", False),
    "4.2.2": kubelet("authorization.mode", "Webhook"),
    "4.2.3": kubelet("authentication.x509.clientCAFile"),
    "4.2.6": kubelet("makeIPTablesUtilChains", True),
    "4.2.10": kubelet("rotateCertificates", True),
    "4.3.1": proxy_metrics_are_local,
}
OPEN = {"1.1.12"}
"""The checks that fail even with `hardened`. docs/security.md explains why."""
OPEN_BY_DEFAULT = {*OPEN, "1.2.30"}


def failed(control_plane: Machine, *workers: Machine) -> set[str]:
    """Return the failed checks. All checks run on the control plane, and the node checks on the workers."""
    audited = Audited(control_plane, control_plane)
    found = {name for name, check in (*CONTROL_PLANE.items(), *NODE.items()) if not check(audited)}
    for worker in workers:
        audited = Audited(worker, control_plane)
        found |= {name for name, check in NODE.items() if not check(audited)}
    return found
