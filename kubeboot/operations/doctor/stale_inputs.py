"""Finds components that need a restart because something that they read at startup has changed.

Files that kubeboot writes are not listed here: their digests are part of units and manifests.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator

from kubeboot.base.quoting import arg
from kubeboot.components.effective import kubelet as effective_kubelet
from kubeboot.components.effective import static_pods as effective_pods
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.node import machine_paths
from kubeboot.components.node.machine_paths import CA_STORES
from kubeboot.config import containerd
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules.control_plane import MANAGED_KUBELET_FLAGS
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import unit_files
from kubeboot.host.api import HostView
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

_OWN_DROP_INS = ("10-kubeboot", "10-kubeadm.", "10-standalone.")
_CALLS_OTHER_SERVERS = re.compile(r"oidc-issuer-url|authentication-config|.*webhook-config-file")
_MOVES_DATA = re.compile(
    rb"^\s*(root|state|snapshotter)\s*=|^[^#\n]*--(root|state|root-dir)[= ]", re.MULTILINE
)
_REBOOT = "drain this Node and reboot it: the file sets a data location, so a restart could orphan containers"
_MEMORY_TOLERANCE = 0.1


@dataclasses.dataclass(frozen=True)
class Reader:
    """A running process, the files that it reads only when it starts, and the command that restarts it."""

    name: str
    pid: int
    paths: tuple[str, ...]
    restart: str


def changed_files(context: DoctorContext) -> Iterable[Finding]:
    """Report changed files on a Node."""
    node = NodeSettings(context.name, context.address, "control_plane" if context.control_plane else "worker")
    return find_changed_files(context.host, context.spec, node)


def find_changed_files(host: HostView, spec: ClusterSpec, node: NodeSettings) -> Iterator[Finding]:
    """Report changed files. The CA store and directories change routinely, so they only cause a warning."""
    for reader in list_readers(host, spec, node):
        if changed := host.changed_since_start(reader.pid, reader.paths):
            files = set(changed) - {*CA_STORES, containerd.DROP_IN_DIR}
            moves_data = any(_MOVES_DATA.search(_read_file(host, path)) for path in files)
            yield Finding(
                f"StaleInput-{reader.name}",
                f"{', '.join(changed)} changed after {reader.name} started; the change needs a restart",
                _REBOOT if moves_data else reader.restart,
                "error" if files else "warning",
            )


def _read_file(host: HostView, path: str) -> bytes:
    stat = host.stat(path)
    return (host.read(path) or b"") if stat and stat.kind != "dir" else b""


def list_readers(host: HostView, spec: ClusterSpec, node: NodeSettings) -> Iterator[Reader]:
    """Yield containerd, the kubelet, and the static pods that read user-managed files."""
    kept = (containerd.CONFIG,) if host.stat(containerd.KEPT) else ()
    drop_ins = (containerd.DROP_IN_DIR, *_drop_ins(host, containerd.DROP_IN_DIR, ".toml"))
    if not node.cri_socket:
        yield from _unit(host, containerd.UNIT, (*kept, *drop_ins, *CA_STORES))
    paths = [each for each in machine_paths.list_paths(spec, node) if each.is_read_once and each.is_mounted]
    yield from _unit(host, kubelet_service.UNIT, _kubelet_files(host, spec))
    inputs = [(each.component, each.path) for each in paths]
    calls_others = any(_CALLS_OTHER_SERVERS.fullmatch(each.name) for each in spec.api_server.extra_args)
    if calls_others or any(not issuer.certificate_authority for issuer in spec.oidc):
        inputs += [("kube-apiserver", path) for path in CA_STORES]
    for process in effective_pods.list_processes(host):
        if own := tuple(path for component, path in inputs if component == process.cmdline[0]):
            restart = (
                f"sudo kill {arg(process.pid)}  # the kubelet restarts it; do this on one machine at a time"
            )
            yield Reader(process.cmdline[0], process.pid, own, restart)


def _kubelet_files(host: HostView, spec: ClusterSpec) -> Iterator[str]:
    """Yield the user's files with flags or configuration, and the files that the user's flags name."""
    kubelet = effective_kubelet.read_running(host, spec.kubernetes_version)
    flags = [(name, value) for name, value in kubelet.pairs if name not in MANAGED_KUBELET_FLAGS]
    yield from kubelet_service.ENVIRONMENT_FILES
    yield from effective_kubelet.find_files(host, kubelet)[1:]
    yield from (each.path for each in machine_paths.flag_paths("kubelet", flags) if each.is_read_once)


def _unit(host: HostView, unit: str, paths: Iterable[str]) -> Iterator[Reader]:
    if pid := host.unit(unit).pid:
        drop_ins = _drop_ins(host, f"/etc/systemd/system/{unit}.d", ".conf")
        named = unit_files.read_unit(host, unit).values("Service", "EnvironmentFile")
        files = dict.fromkeys((*paths, *drop_ins, *(path.removeprefix("-") for path in named)))
        inputs = tuple(path for path in files if path not in effective_kubelet.OWN_FILES)
        restart = f"sudo systemctl daemon-reload && sudo systemctl restart {arg(unit)}  # pods keep running"
        yield Reader(unit.removesuffix(".service"), pid, inputs, restart)


def _drop_ins(host: HostView, directory: str, suffix: str) -> list[str]:
    names = (name for name in host.listdir(directory) if not name.startswith(_OWN_DROP_INS))
    return [f"{directory}/{name}" for name in names if name.endswith(suffix)]


def changed_memory(context: DoctorContext) -> Iterable[Finding]:
    """Report a resized machine. The kubelet reads the memory size only when it starts."""
    node = next((node for node in context.nodes if node["metadata"]["name"] == context.name), {})
    capacity = re.fullmatch(r"(\d+)Ki", node.get("status", {}).get("capacity", {}).get("memory", ""))
    total = re.search(rb"MemTotal:\s+(\d+)", context.host.read("/proc/meminfo") or b"")
    if capacity and total and abs(int(capacity[1]) - int(total[1])) > _MEMORY_TOLERANCE * int(total[1]):
        yield Finding(
            "StaleInput-memory",
            f"the kubelet reports {int(capacity[1]) >> 10} MiB of memory, but the machine now has "
            f"{int(total[1]) >> 10} MiB",
            f"sudo systemctl restart {kubelet_service.UNIT}",
            "warning",
        )
