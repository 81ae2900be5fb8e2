"""Other users of the machine's containerd: Docker, other namespaces, and the distribution's package."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors, unknown
from kubeboot.components.other_software import packages
from kubeboot.components.other_software.claims import Claim, UndoList
from kubeboot.components.runtime.containerd import BINARIES, UNIT_FILE
from kubeboot.config import containerd
from kubeboot.engine.undo import (
    EmptyTree,
    RemovePath,
    RemoveTree,
    RestoreFile,
    RestoreLink,
    RestoreUnit,
    Undo,
)
from kubeboot.host.api import CommandFailed, HostView

DOCKER = "docker.service"
ORIGINAL = ".before-kubeboot"
"""The suffix with which a replaced file is restored while kubeboot's version must stay in place."""
_DATA = frozenset({containerd.DATA_DIR, containerd.RUN_DIR, containerd.OPT_DIR, "/run/nri"})
_BINARY_STEPS = frozenset(f"runtime/binary-{name}" for name in BINARIES)
_WATCHED_DIR = "/etc/cni/net.d/"
"""containerd exits with a fatal error when this directory is removed."""
_TASKS_DIR = "io.containerd.runtime.v2.task"


@dataclasses.dataclass(frozen=True)
class SharedRuntime:
    """How a reset treats containerd when other software uses it."""

    claims: tuple[Claim, ...] = ()
    keeps_running: bool = False
    """containerd is not stopped, and keeps its programs and its configuration."""
    last_undos: tuple[Undo, ...] = ()
    """Undos that run after the journal's undos."""


def find(host: HostView, undo_list: UndoList) -> SharedRuntime:
    """Keep containerd for its other users, unless the containerd from before kubeboot can take over.

    An older containerd may be unable to connect to newer shims, so it never takes over running containers.
    """
    undos, docker = [undo for _, undo in undo_list], host.unit(DOCKER)
    if not (users := other_users(host)):
        return _start_later_package(host, undos)
    ran_before = any(RestoreUnit(containerd.UNIT, True, enabled) in undos for enabled in (True, False))
    if not ran_before or _has_other_shims(host):
        return _keep(undo_list, users)
    # Stopping containerd also stops a Docker whose unit requires it.
    restart = (RestoreUnit(DOCKER, True, docker.enabled),) if docker.active == "active" else ()
    claim = Claim(f"{containerd.DATA_DIR} is kept for {users}", _DATA)
    return SharedRuntime((claim,), last_undos=restart)


def other_users(host: HostView, root: str = containerd.DATA_DIR) -> str:
    """Name the software besides the kubelet that keeps containers or images in containerd's `root`."""
    names = [f"the containerd namespace {name}" for name in _other_namespaces(host, root)]
    return " and ".join(["Docker", *names] if host.unit(DOCKER).loaded else names)


def external(endpoint: str) -> SharedRuntime:
    """Claim an external runtime, which a reset leaves unchanged."""
    message = (
        f"the container runtime at {endpoint} is kept, with all images and all containers outside of pods"
    )
    return SharedRuntime((Claim(message, _DATA | {containerd.UNIT, containerd.CONFIG_DIR}),))


def slice_claims(host: HostView) -> tuple[Claim, ...]:
    """Keep kubepods.slice for other containers on a machine with cgroup v1.

    When the last unit with block I/O accounting stops, systemd deletes every cgroup of that controller,
    including those of Docker's cgroupfs driver. `docker exec` then fails until the container is restarted.
    """
    if host.stat("/sys/fs/cgroup/blkio") is None or not _has_other_shims(host):
        return ()
    return (
        Claim(
            "the empty kubepods.slice is kept until the next boot, so that other containers keep their "
            "cgroups"
        ),
    )


def _other_namespaces(host: HostView, root: str) -> list[str]:
    """Return containerd's other namespaces. If it does not respond, use its per-namespace directories."""
    names = host.listdir(f"{root}/{_TASKS_DIR}")
    if host.unit(containerd.UNIT).active == "active":
        listed = unknown.attempt(host.containerd_namespaces, CommandFailed, errors.TimedOut)
        names = names if isinstance(listed, unknown.Unknown) else listed
    return [name for name in names if name != containerd.NAMESPACE]


def _has_other_shims(host: HostView) -> bool:
    return any(
        process.name.startswith(containerd.SHIM)
        and "-namespace" in process.cmdline
        and containerd.NAMESPACE not in process.cmdline
        for process in host.processes()
    )


def _keep(undo_list: UndoList, users: str) -> SharedRuntime:
    files = [
        undo
        for step, undo in undo_list
        if isinstance(undo, RemovePath | RestoreFile | RestoreLink)
        and (step in _BINARY_STEPS or undo.path in (UNIT_FILE, containerd.CONFIG))
    ]
    paths = sorted(undo.path for undo in files)
    originals = tuple(
        dataclasses.replace(undo, path=undo.path + ORIGINAL)
        for undo in files
        if not isinstance(undo, RemovePath)
    )
    message = f"containerd is kept for {users}, with {', '.join((containerd.DATA_DIR, *paths))}"
    if originals:
        message += f"; the files that kubeboot replaced are saved with the suffix {ORIGINAL}"
    settings = (containerd.CONFIG, f"{containerd.CONFIG_DIR}/conf.d", f"{containerd.CONFIG_DIR}/certs.d")
    claim = Claim(message, _DATA | {containerd.UNIT, _WATCHED_DIR, *paths, *settings})
    return SharedRuntime((claim,), keeps_running=True, last_undos=originals)


def _start_later_package(host: HostView, undos: list[Undo]) -> SharedRuntime:
    """Start the containerd of a package that was installed later, and whose unit kubeboot's has hidden."""
    had_no_data = RemoveTree(containerd.DATA_DIR) in undos or EmptyTree(containerd.DATA_DIR) in undos
    was_absent = had_no_data and RemovePath(containerd.CONFIG) in undos
    if not (was_absent and packages.has_vendor_unit(host, containerd.UNIT)):
        return SharedRuntime()
    claim = Claim("the containerd package that was installed later is kept, and runs in place of kubeboot's")
    return SharedRuntime((claim,), last_undos=(RestoreUnit(containerd.UNIT, active=True, enabled=True),))
