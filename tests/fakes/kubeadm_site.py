"""An in-memory control plane and worker as kubeadm creates them, on which `adopt` runs its real steps.

The manifests, the kubelet configuration and the objects come from kubeadm and flannel (tests/golden).
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from kubeboot.artifacts.api import Image
from kubeboot.base import yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.kubelet import certificate, kubelet_service
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.fleet.options import FleetResult
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.host.model import Process
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.objects import configmaps
from kubeboot.operations.adopt import apply, preview, rollback, stages
from kubeboot.steps import restarts
from kubeboot.steps.objects import comparable
from tests.fakes import flannel_release
from tests.fakes.host import FakeHost
from tests.fakes.managed_fields import ManagedApi
from tests.fakes.site import ADDRESSES, Site
from tests.fakes.source import FakeSource
from tests.fakes.typed_worlds import Said
from tests.fakes.world import State

VERSION = "v1.37.3"
COMPONENTS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
UNIT = "/usr/lib/systemd/system/kubelet.service"
DROP_IN = f"{UNIT}.d/10-kubeadm.conf"
_TESTS = Path(__file__).parents[1]
_CA_DIRECTORIES = (
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
)
_IMAGES = {
    "etcd": "registry.k8s.io/etcd:3.7.3-0",
    "coredns": "registry.k8s.io/coredns/coredns:v1.14.7",
    "flannel": "ghcr.io/flannel-io/flannel:v0.28.11",
}
_PROBE_DEFAULTS = {"failureThreshold": 3, "periodSeconds": 10, "successThreshold": 1, "timeoutSeconds": 1}
_CLUSTER = {
    "apiVersion": "kubeadm.k8s.io/v1beta4",
    "kind": "ClusterConfiguration",
    "kubernetesVersion": VERSION,
    "encryptionAlgorithm": "ECDSA-P256",
    "networking": {"podSubnet": "10.244.0.0/16"},
}


class _Source(FakeSource):
    def _image(self, component: str) -> Image:
        name = _IMAGES.get(component, f"registry.k8s.io/{component}:{VERSION}")
        return dataclasses.replace(super()._image(component), name=name)


class KubeadmSite(Site):
    """A kubeadm cluster. Set `machine_id` to give both machines the same ID, as clones have."""

    api: ManagedApi

    def __init__(self, *, is_empty: bool = False) -> None:
        super().__init__(None if is_empty else _made_by_kubeadm())
        self.api.__class__ = ManagedApi
        self.machine_id = ""
        self.hosts: dict[str, FakeHost] = {name: world.host for name, world in self.worlds.items()}
        for host in self.hosts.values():
            host.on_start[kubelet_service.UNIT] = _start_kubelet

    def preview(self, said: Said | None = None, **more: Any) -> preview.AdoptionPlan:
        return self._fleet(preview.plan, said or {}, more)  # type: ignore[arg-type, return-value]

    def adopt(self, said: Said | None = None, **more: Any) -> None:
        _require_success(self._fleet(apply.adopt, said or {}, more))

    def undo(self) -> None:
        _require_success(self._fleet(rollback.undo, {}, {}))

    def find(self, kind: str, name: str) -> Any:
        """Return the object from whichever namespace contains it."""
        version, _, namespace, _ = next(key for key in self.api.objects if key[1::2] == (kind, name))
        return self.api.get(version, kind, name, namespace)

    @contextlib.contextmanager
    def editing(self, kind: str, name: str) -> Iterator[Any]:
        """Yield an object for editing and then store it, as `kubectl edit` does."""
        obj = self.find(kind, name)
        yield obj
        self.api.put_as("kubectl-edit", obj)

    def text(self, machine: str, path: str) -> str:
        return (self.hosts[machine].read(path) or b"").decode()

    def write(self, machine: str, path: str, text: str) -> None:
        self.hosts[machine].write(path, text.encode(), 0o600)

    @contextlib.contextmanager
    def editing_file(self, machine: str, path: str) -> Iterator[Any]:
        """Yield the document of a YAML file for editing and then write it back."""
        document = yaml_text.load(self.text(machine, path))
        yield document
        self.write(machine, path, yaml_text.dump(document))

    def restart_kubelets(self) -> None:
        for host in self.hosts.values():
            host.daemon_reload()
            host.restart(kubelet_service.UNIT)

    def kubelet_command(self, machine: str) -> tuple[str, ...]:
        host = self.hosts[machine]
        return host.process_table[host.unit(kubelet_service.UNIT).pid].cmdline

    def state(self) -> dict[object, object]:
        """Return what `adopt --undo` must restore: files, links, units, sysctls and API objects."""
        objects = {key: comparable(obj, {}) for key, obj in self.api.snapshot().items() if key[1] != "Pod"}
        snapshots = {name: host.snapshot() for name, host in self.hosts.items()}
        return objects | {  # type: ignore[return-value]
            (name, table, key): value
            for name, snapshot in snapshots.items()
            for table in ("files", "symlinks", "units", "sysctls")
            for key, value in snapshot[table].items()
        }

    @contextlib.contextmanager
    def _command(self) -> Iterator[None]:
        with (
            super()._command(),
            mock.patch.object(ArtifactSources, "source", lambda *_: _Source()),
            mock.patch.object(stages.ClusterAdoption, "_save_etcd", lambda *_: None),
            mock.patch.object(restarts.StaticPodReady, "unmet_reason", lambda *_: None),
            mock.patch.object(upgrade_steps.DaemonSetsRolledOut, "unmet_reason", lambda *_: None),
        ):
            for name, host in self.hosts.items():
                pem = self.text(name, certificate.CURRENT_LINK).partition("CERTIFICATE-----")[2]
                host.known_facts = dataclasses.replace(
                    host.known_facts,
                    machine_id=self.machine_id or name,
                    kubelet_certificate="".join(pem.partition("-----")[0].split()),
                    kept_containerd=self.text(name, "/etc/containerd/kept-by-kubeboot").partition("\n")[0],
                )
            yield


def _require_success(result: FleetResult) -> None:
    assert all(each.state in ("ok", "changed") for each in result.hosts), result


def _start_kubelet(host: FakeHost) -> None:
    unit = host.systemd.units[kubelet_service.UNIT]
    line = [each for each in host.systemd.loaded[unit.name] if each.startswith("ExecStart=")][-1]
    words = shlex.split(line.removeprefix("ExecStart=").replace("%%", "%"))
    expanded = (unit.environment.get(word[1:], "").split() if word[0] == "$" else [word] for word in words)
    others = {pid: each for pid, each in host.process_table.items() if each.name != "kubelet"}
    command = tuple(word for each in expanded for word in each)
    host.process_table = others | {unit.pid: Process(unit.pid, "kubelet", cmdline=command)}


def _recorded(name: str) -> str:
    text = (_TESTS / "golden/kubeadm-1.37.1" / f"{name}.yaml").read_text()
    return (
        text.replace("10.0.0.11", ADDRESSES["cp-1"]).replace("v1.37.1", VERSION).replace(":3.7.0-", ":3.7.3-")
    )


@functools.cache
def _made_by_kubeadm() -> tuple[State, State]:
    """Return the saved state of a kubeadm cluster.

    Its certificates, kubeconfigs and Nodes come from a kubeboot cluster, which has kubeadm's layout.
    """
    donor, site = Site(), KubeadmSite(is_empty=True)
    donor.up({"profile": "kubeadm"})
    for name, host in site.hosts.items():
        _install(host, donor.worlds[name].host)
        node: Any = donor.api.get("v1", "Node", name)
        labels = node["metadata"]["labels"]
        node["metadata"]["labels"] = {key: value for key, value in labels.items() if "kubeboot" not in key}
        node["status"]["nodeInfo"]["kubeletVersion"] = VERSION
        site.api.put(node)
    for name in COMPONENTS:
        site.write("cp-1", f"{MANIFEST_DIR}/{name}.yaml", _recorded(name))
    for obj in _objects(site.text("cp-1", "/etc/kubernetes/pki/ca.crt").encode()):
        site.api.put_as("kubeadm", obj)
    site.restart_kubelets()
    return site.save()


def _install(host: FakeHost, donor: FakeHost) -> None:
    for path, file in donor.files.items():
        if "/pki/" in path or (
            path.startswith("/etc/kubernetes/") and path.endswith(".conf") and "resolv" not in path
        ):
            host.write(path, file.data, file.mode)
    host.symlink(certificate.CURRENT_LINK, donor.symlinks[certificate.CURRENT_LINK])
    for path in (UNIT, DROP_IN):
        host.write(
            path, (_TESTS / "bench/peer" / Path(path).name).read_bytes().replace(b"/usr/local/", b"/usr/")
        )
    host.write(kubelet_service.CONFIG, _recorded("kubelet-config").encode())
    host.write(kubelet_service.FLAGS, b'KUBELET_KUBEADM_ARGS=""\n')
    host.write("/usr/lib/systemd/system/containerd.service", b"[Service]\nExecStart=/usr/bin/containerd\n")
    for path in _CA_DIRECTORIES:
        host.mkdir(path)
    host.load_module("br_netfilter")
    host.start("containerd")
    host.enable("kubelet")


def _objects(authority: bytes) -> Iterator[Any]:
    recorded = json.loads((_TESTS / "golden/kubeadm-1.37.1-objects.json").read_text())
    yield from (obj for obj in recorded if "Role" in obj["kind"])
    yield rbac.objects()[0]
    yield configmaps.cluster_info(authority, f"{ADDRESSES['cp-1']}:6443")
    for name, data in (
        (configmaps.KUBEADM, {configmaps.KUBEADM_KEY: yaml_text.dump(_CLUSTER)}),
        (configmaps.KUBELET, {configmaps.KUBELET_KEY: _recorded("kubelet-config")}),
    ):
        metadata = {"name": name, "namespace": rbac.KUBE_SYSTEM}
        yield {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}
    yield from flannel_release.build((_TESTS / "golden/flannel-0.28.4/kube-flannel.yaml").read_text())
    for obj in yaml_text.load_all(_recorded("coredns") + _recorded("kube-proxy")):
        yield _with_server_defaults(obj)


def _with_server_defaults(obj: Any) -> Any:
    """Add the API server defaults that kubeboot's templates set explicitly."""
    for container in obj.get("spec", {}).get("template", {}).get("spec", {}).get("containers", ()):
        for probe in container.keys() & {"livenessProbe", "readinessProbe"}:
            container[probe] = _PROBE_DEFAULTS | container[probe]
        for variable in container.get("env", ()):
            variable["valueFrom"]["fieldRef"]["apiVersion"] = "v1"
    return obj
