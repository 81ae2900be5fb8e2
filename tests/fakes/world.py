"""An in-memory machine and cluster that simulate the effects of starting a unit or creating an object.

The kubelet starts the static pods, controllers create their objects, and pods leave behind the same state as
on real machines. containerd's images and containers disappear when its directory is removed.
"""

from __future__ import annotations

import base64
import contextlib
import copy
import dataclasses
import functools
import re
import socket
import threading
from collections.abc import Iterator
from typing import Any

from cryptography import x509

from kubeboot.base import clocks, templating, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.etcd.stacked_etcd import METRICS_PORT
from kubeboot.components.kubelet import certificate
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import cni_config, flannel, flannel_backends, wireguard
from kubeboot.engine.journal import STATE_DIR
from kubeboot.engine.step import Target
from kubeboot.host.model import Container, Facts, Link, Mount, Nic, Process, Unit
from kubeboot.kube.bootstrap import bootstrap_tokens
from kubeboot.kube.clients.api import Object
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.pki import build, profiles, tokens
from kubeboot.steps.restarts import INPUTS_ANNOTATION
from tests.fakes.api import FakeApi
from tests.fakes.dns import answer
from tests.fakes.entries import Dir, File
from tests.fakes.etcd import log_of, member
from tests.fakes.host import FakeHost
from tests.fakes.signer import sign_cluster_info

ADDRESS = "192.0.2.11"
DNS = "10.96.0.10"
CONTAINERD, KUBELET = "/var/lib/containerd", "/var/lib/kubelet"
LOG = "member/wal/0000000000000000-0000000000000000.wal"
CGROUPS = "/sys/fs/cgroup/kubepods.slice"
HAPROXY_PIDS = (3000, 3001)
"""The PIDs of haproxy's master process in its pod and of its worker process."""


_TABLES = (
    "files", "dirs", "symlinks", "sysctls", "modules", "image_table", "container_table", "mount_table",
    "link_table", "nft", "dialers", "process_table",
)  # fmt: skip


@dataclasses.dataclass(frozen=True)
class State:
    """A saved state of a World."""

    tables: dict[str, Any]
    systemd: dict[str, Any]
    objects: dict[Any, Any]
    unavailable: str | None
    members: tuple[Member, ...] = ()


class LivingHost(FakeHost):
    """A FakeHost that advances the simulation after every change."""

    def __init__(self, name: str, world: World, address: str) -> None:
        nics = (Nic("eth0", (f"{address}/24",)),)
        super().__init__(
            name, Facts(name, machine_id="m1", nics=nics, default_nic="eth0", default_source=address)
        )
        self.world = world

    @contextlib.contextmanager
    def _change(self, op: str, subject: str) -> Iterator[None]:
        with super()._change(op, subject):
            yield
        if not subject.startswith(STATE_DIR):  # journal writes trigger nothing
            self.world.turn()


class LivingApi(FakeApi):
    """A FakeApi that advances the simulation after every apply and create."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self.world = world

    def apply(self, obj: Object) -> Object:
        done = super().apply(obj)
        self.world.turn()
        return done

    def create(self, obj: Object) -> Object:
        done = super().create(obj)
        self.world.turn()
        return done


class World:
    """One machine and its cluster.

    With a `signer`, another machine serves the API. Without one, this machine's static pods serve it.
    """

    def __init__(self, name: str, signer: build.KeyPair | None = None, address: str = ADDRESS) -> None:
        self._lock = threading.RLock()
        self.signer = signer
        self.etcd_machine: World | None = None
        self.host = LivingHost(name, self, address)
        self.api = LivingApi(self)
        if signer is None:
            self.api.unavailable = "connection refused"
        self.furnish()

    def furnish(self) -> None:
        """Add the user's pre-existing files, which a reset must restore."""
        files = {
            "/etc/containerd/config.toml": File(b"# theirs\n", 0o640),
            "/usr/local/bin/runc": File(b"their runc", 0o755),
            "/opt/cni/bin/theirs": File(b"plugin", 0o755),
        }
        self.host.files |= files
        self.host.symlinks["/usr/local/bin/kubectl"] = "/usr/bin/true"
        for path in ("/etc/containerd", "/opt/cni", "/opt/cni/bin", "/var/lib/containerd"):
            self.host.dirs[path] = Dir(0o711)

    def target(self, on: str) -> Target:
        """Return the Target for a step that runs `on` the machine or on @cluster."""
        return Target(self.host, self.api)

    def sound(self) -> None:
        """Assert the invariants that must hold at all times, even after a run was killed."""

    def cluster(self) -> dict[str, object]:
        """Return the cluster's membership state, if the cluster has more machines than this one."""
        return {}

    def turn(self) -> None:
        """Advance the simulation: let containerd, the kubelet, the controllers and the pods react."""
        with self._lock:
            self._containerd()
            self._kubelet()
            if self.api.unavailable is None:
                self._controllers()
                self._pods()

    def save(self) -> State:
        """Return the machine and cluster state. Shallow copies suffice: entries are not mutated."""
        host, api = self.host, self.api
        tables = {name: copy.copy(getattr(host, name)) for name in _TABLES}
        systemd = {name: copy.copy(getattr(host.systemd, name)) for name in ("units", "loaded", "next_pid")}
        return State(tables, systemd, dict(api.objects), api.unavailable)

    def restore(self, state: State) -> None:
        """Restore a saved state."""
        for name, kept in state.tables.items():
            setattr(self.host, name, copy.copy(kept))
        for name, kept in state.systemd.items():
            setattr(self.host.systemd, name, copy.copy(kept))
        self.api.objects, self.api.unavailable = dict(state.objects), state.unavailable

    def runs(self, unit: str) -> bool:
        return self.host.systemd.units.get(unit, Unit(unit)).active == "active"

    def has(self, pod: str) -> bool:
        """Return whether a static pod is running: the kubelet is active and can parse the manifest."""
        manifest = self.host.files.get(f"{MANIFEST_DIR}/{pod}.yaml")
        return self.runs("kubelet.service") and manifest is not None and _is_pod(manifest.data)

    def _containerd(self) -> None:
        host = self.host
        if self.runs("containerd.service"):
            self._leave(f"{CONTAINERD}/meta.db", "/run/containerd/containerd.sock", "/opt/containerd/bin/x")
        elif f"{CONTAINERD}/meta.db" not in host.files and not host.runtimes:
            host.image_table.clear()
            host.container_table.clear()

    def _kubelet(self) -> None:
        if self.runs("kubelet.service"):
            self._leave(f"{KUBELET}/cpu_manager_state", f"{KUBELET}/pods/1/token", "/var/log/pods/1/0.log")
        if self.has("etcd"):
            self.host.dialers["127.0.0.1", METRICS_PORT] = said_ready
            self._start_etcd()
        if self.signer is None:
            both = (self.etcd_machine or self).has("etcd") and self.has("kube-apiserver")
            self.api.unavailable = None if both else "connection refused"

    def _start_etcd(self) -> None:
        directory = re.search(
            r"--data-dir=([\w./-]+)", self.host.files[f"{MANIFEST_DIR}/etcd.yaml"].data.decode()
        )
        if directory and self.signer is None:
            self._leave(f"{directory[1]}/{LOG}", data=log_of(self._member_id()))
            self._leave_database(directory[1])

    def _leave_database(self, directory: str = "/var/lib/etcd") -> None:
        self._leave(f"{directory}/member/snap/db", data=empty_database())

    def _member_id(self) -> int:
        return int(member(1).id)

    def _controllers(self) -> None:
        if self.signer is None:
            self._namespaces()
        if self.signer is not None or self.has("kube-controller-manager"):
            for space in self.api.list("v1", "Namespace"):
                self._made(
                    "v1", "ConfigMap", "kube-root-ca.crt", space["metadata"]["name"], data={"ca.crt": "x"}
                )
            self._sign_tokens()
            self._sign_requests()
        if self.runs("kubelet.service"):
            self._register()

    def _namespaces(self) -> None:
        for name in ("default", "kube-system", "kube-public"):
            self._made("v1", "Namespace", name)
        for name in ("cluster-admin", "system:kube-controller-manager", "system:kube-scheduler"):
            for kind in ("ClusterRole", "ClusterRoleBinding"):
                self._made("rbac.authorization.k8s.io/v1", kind, name)
        self._mirror()

    def _mirror(self) -> None:
        """Create the mirror pods of the static pods, as the kubelet does."""
        for name in ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "haproxy"):
            if self.has(name):
                inputs = _inputs(self.host.files[f"{MANIFEST_DIR}/{name}.yaml"].data)
                meta = {
                    "name": f"{name}-{self.host.name}",
                    "namespace": "kube-system",
                    "annotations": {INPUTS_ANNOTATION: inputs} if inputs else {},
                }
                status = {"containerStatuses": [{"ready": True, "restartCount": 0}]}
                self.api.put(
                    {
                        "apiVersion": "v1",
                        "kind": "Pod",
                        "metadata": meta,
                        "spec": {"containers": []},
                        "status": status,
                    }
                )

    def _register(self) -> None:
        """Register or update the Node as the kubelet does, keeping what other clients have written."""
        with self.api.alone():
            self._tell()

    def _tell(self) -> None:
        name = self.host.name
        node = self.api.get("v1", "Node", name)
        assigned = self._pod_range() if self.signer or self.has("kube-controller-manager") else ""
        files = tuple(self.host.files)  # steps write meanwhile
        has_network = any(path.startswith("/etc/cni/net.d/") for path in files)
        ready = has_network or self._exists("apps/v1", "DaemonSet", "kube-flannel-ds", "kube-flannel")
        spec = {**(node or {}).get("spec", {}), **({"podCIDR": self._pod_cidr()} if assigned else {})}
        meta = (node or {}).get("metadata") or {"name": name, "labels": {"kubernetes.io/hostname": name}}
        conditions = [{"type": "Ready", "status": str(ready), "message": "cni plugin not initialized"}]
        status = {"nodeInfo": {"machineID": "m1"}, "conditions": conditions}
        wanted = {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": spec, "status": status}
        if wanted != node:
            self.api.put(wanted)

    def _pods(self) -> None:
        host = self.host
        if not self.runs("kubelet.service") or not (self.runs("containerd.service") or host.runtimes):
            return
        for name in ("etcd", "kube-apiserver", "haproxy"):
            if self.has(name):
                host.container_table.setdefault(name, Container(name, "x", pod=name, namespace="kube-system"))
                host.dirs.setdefault(CGROUPS, Dir())
        if self.has("haproxy"):
            command = ("haproxy", "-W", "-db", "-f", haproxy.CONFIG)
            for pid in HAPROXY_PIDS:
                host.process_table[pid] = Process(pid, "haproxy", "/kubepods.slice/haproxy", command)
        if self._exists("apps/v1", "DaemonSet", "kube-proxy", "kube-system"):
            host.nft = [table for table in host.nft if table != ("ip", "kube-proxy")] + [("ip", "kube-proxy")]
            self._daemon("kube-system", {"k8s-app": "kube-proxy"})
        if self._exists("apps/v1", "DaemonSet", "kube-flannel-ds", "kube-flannel"):
            self._flannel()
            self._daemon("kube-flannel", {"app": "flannel"})
        if self._exists("apps/v1", "Deployment", "coredns", "kube-system"):
            service = self.api.get("v1", "Service", "kube-dns", "kube-system") or {}
            address = service.get("spec", {}).get("clusterIP", DNS)
            host.dialers[address, 53] = functools.partial(_name_server, f"{address.rpartition('.')[0]}.1")

    def _pod_range(self) -> str:
        """Return the pod CIDR that this machine's kube-controller-manager is configured with."""
        manifest = self.host.files.get(f"{MANIFEST_DIR}/kube-controller-manager.yaml")
        found = re.search(rb"--cluster-cidr=([0-9./]+)", manifest.data) if manifest else None
        has_none = manifest is not None and found is None and _is_pod(manifest.data)
        return found[1].decode() if found else "" if has_none else "10.244.0.0/16"

    def _pod_cidr(self) -> str:
        return f"{self._pod_range().partition('/')[0]}/24"

    def _daemon(self, space: str, labels: dict[str, str]) -> None:
        """Create a DaemonSet's Ready pod on this machine."""
        name = "-".join((*labels.values(), self.host.name))
        if not self._exists("v1", "Pod", name, space):
            meta = {"name": name, "namespace": space, "labels": labels}
            state = {"conditions": [{"type": "Ready", "status": "True"}]}
            spec = {"nodeName": self.host.name, "containers": []}
            self.api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec, "status": state})

    def _flannel(self) -> None:
        """Simulate flannel, which writes the same files as `network/first-pods` if they are missing."""
        config = self.api.get("v1", "ConfigMap", "kube-flannel-cfg", flannel.NAMESPACE)
        configured = re.search(r'"MTU": (\d+)', str(config))
        backend = flannel_backends.WIREGUARD if '"wireguard"' in str(config) else flannel_backends.VXLAN
        if backend is flannel_backends.WIREGUARD:
            self._leave(wireguard.KEY_FILE)
        mtu = (int(configured[1]) if configured else flannel.FALLBACK_MTU) - backend.overhead
        own = flannel.subnet_env(self._pod_range(), self._pod_cidr(), mtu)
        if cni_config.PATH not in self.host.symlinks:
            saved = self.host.files.pop(cni_config.SAVED, None)
            default = templating.template("flannel/cni-conf.json").encode()
            self._leave(cni_config.PATH, data=saved.data if saved else default)
        self._leave(cni_config.SUBNET_FILE, data=own.encode())
        self._leave("/var/lib/cni/networks/1")
        for name in ("cni0", backend.ipv4.name):
            self.host.link_table.setdefault(name, Link(name, mtu=mtu))
        point = f"{KUBELET}/pods/1/volumes/token"
        if all(mount.point != point for mount in self.host.mount_table):
            self.host.mount_table.append(Mount("tmpfs", point, "tmpfs"))

    def _sign_tokens(self) -> None:
        info = self.api.get("v1", "ConfigMap", "cluster-info", "kube-public")
        for token in bootstrap_tokens.list_all(self.api) if info else ():
            key = tokens.SIGNATURE_PREFIX + token.token.id
            signature = sign_cluster_info(info["data"]["kubeconfig"], token.token) if info else ""
            if info and info["data"].get(key) != signature:
                self.api.put({**info, "data": {**info["data"], key: signature}})

    def _sign_requests(self) -> None:
        for found in self.api.list(*certificate.API):
            if found.get("status") or self.signer is None:
                continue
            asked = x509.load_pem_x509_csr(base64.b64decode(found["spec"]["request"]))
            profile = profiles.kubelet_profile(self.host.name)
            made = build.certificate(profile, asked.public_key(), self.signer, days=365, at=clocks.utc_now())  # type: ignore[arg-type]
            status = {
                "conditions": [{"type": "Approved", "status": "True"}],
                "certificate": base64.b64encode(made).decode(),
            }
            self.api.put({**found, "status": status})

    def _made(self, version: str, kind: str, name: str, space: str | None = None, **fields: object) -> None:
        if not self._exists(version, kind, name, space):
            where = {"namespace": space} if space else {}
            self.api.put({"apiVersion": version, "kind": kind, "metadata": {"name": name, **where}, **fields})

    def _exists(self, version: str, kind: str, name: str, space: str | None = None) -> bool:
        return (version, kind, space or "", name) in self.api.objects

    def _leave(self, *paths: str, data: bytes = b"state") -> None:
        """Create missing files and their parent directories, as running processes would."""
        for path in paths:
            if path not in self.host.files:
                self.host._parents(path)
                self.host.files[path] = File(data)


@functools.cache
def empty_database() -> bytes:
    from tests.fakes.backups import database_without_members  # That module imports this one.

    return database_without_members()


@functools.cache
def _is_pod(manifest: bytes) -> bool:
    try:
        return bool(yaml_text.load_untrusted(manifest)["spec"]["containers"][0]["image"])
    except (ValueError, LookupError, TypeError):
        return False


@functools.cache
def _inputs(manifest: bytes) -> str:
    return str(yaml_text.load(manifest)["metadata"].get("annotations", {}).get(INPUTS_ANNOTATION, ""))


class _Answered(socket.socket):
    """One end of a socket pair. The other end has sent its response, and stays open until this one closes."""

    other: socket.socket

    def close(self) -> None:
        self.other.close()
        super().close()


def said_ready(status: int = 200) -> socket.socket:
    """Return a connection on which the response to /readyz is waiting."""
    first, second = socket.socketpair()
    ours = _Answered(fileno=first.detach())
    ours.other = second
    second.sendall(f"HTTP/1.1 {status} .\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok".encode())
    return ours


def _name_server(kubernetes: str) -> socket.socket:
    """Return a connection on which a DNS response with the address of the `kubernetes` Service is waiting."""
    first, second = socket.socketpair()
    ours = _Answered(fileno=first.detach())
    ours.other = second
    reply = answer(kubernetes)
    second.sendall(len(reply).to_bytes(2, "big") + reply)
    return ours
