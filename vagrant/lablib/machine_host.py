"""The lab's host: its Docker daemon, and the kernel that the machines share."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from kubeboot.base import errors
from lablib import machine_state, tools
from lablib.progress import say

SYSCTLS = {  # shared by all machines; the default of 128 instances is enough for only two kubelets
    "fs.inotify.max_user_instances": 8192,
    "fs.inotify.max_user_watches": 524288,
}
SYSTEMD = Path("/run/systemd/system")
MODULES = ("br_netfilter", "overlay", "nf_tables", "nf_conntrack", "vxlan", "wireguard", "tun")


def succeeds(argv: Sequence[str]) -> bool:
    """Return whether the command exits with status 0."""
    return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0


def as_root(*argv: str) -> list[str]:
    """Return the command, prefixed with sudo if the user is not root."""
    return list(argv) if os.geteuid() == 0 else ["sudo", *argv]


def prepare_kernel() -> None:
    """Load modules and raise limits in the host's kernel, which all Docker machines share."""
    for module in MODULES:
        if shutil.which("modprobe") and Path("/lib/modules", os.uname().release).is_dir():
            succeeds(as_root("modprobe", module))
    for key, wanted in SYSCTLS.items():
        path = Path("/proc/sys", key.replace(".", "/"))
        if path.exists() and int(path.read_text()) < wanted:
            tools.run(as_root("sh", "-c", f"echo {wanted} >{path}"))


def ensure_docker() -> None:
    """Ensure that a Docker daemon is running. A dockerd started directly is recorded for stop_docker()."""
    with machine_state.locked(machine_state.DOCKER, wait=True):
        if docker_answers():
            return
        if SYSTEMD.is_dir():
            say("starting docker.service")
            tools.run(as_root("systemctl", "start", "docker"))
            until(docker_answers, "Docker to start", 60, "journalctl -u docker")
        else:
            _start_dockerd()


def docker_answers() -> bool:
    """Return whether a Docker daemon is running and this user can access it."""
    return shutil.which("docker") is not None and succeeds(["docker", "version"])


def refuse_foreign_docker() -> None:
    """Raise an error if Docker is unreachable for a reason that starting a local daemon would not fix."""
    if endpoint := os.environ.get("DOCKER_HOST"):
        raise errors.KubebootError(
            f"cannot reach a Docker daemon at {endpoint} (set by DOCKER_HOST)", hint="unset DOCKER_HOST"
        )
    if not shutil.which("docker"):
        return
    done = subprocess.run(["docker", "version"], capture_output=True, text=True, check=False)
    if "permission denied" in done.stderr:
        raise errors.KubebootError(
            "this user has no permission to access the Docker daemon",
            hint="sudo usermod -aG docker $USER, then log in again; or run this as root",
        )


def docker_in_use() -> AbstractContextManager[None]:
    """Return a lock that keeps stop_docker() from stopping the daemon while it is held."""
    return machine_state.locked(machine_state.DOCKER_USE, wait=True, shared=True)


def _start_dockerd() -> None:
    say("starting dockerd")
    root = machine_state.root()
    root.mkdir(parents=True, exist_ok=True)
    path = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
    argv = as_root("env", f"PATH={path}", "dockerd", "--storage-driver=overlay2")
    with (root / "dockerd.log").open("ab") as log:
        # dockerd outlives this process: if it inherited a locked file, the lock would never be released
        daemon = subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, close_fds=True
        )
    pid = daemon.pid
    (root / "dockerd.pid").write_text(f"{pid} {started(pid)}\n")
    until(lambda: docker_answers() or daemon.poll() is not None, "Docker to start", 60, f"see {log.name}")
    if daemon.poll() is not None:
        tail = "\n  ".join(Path(log.name).read_text(errors="replace").splitlines()[-5:])
        raise errors.KubebootError(
            f"dockerd failed to start:\n  {tail}",
            hint="dockerd needs full root privileges: use a physical host, a VM or a privileged container",
        )
    daemon.returncode = 0  # prevents Python's warning about a child process that is never waited for


def stop_docker() -> None:
    """Stop the daemon that ensure_docker() started, if it is still running and not in use."""
    remembered = machine_state.root() / "dockerd.pid"
    if not remembered.exists():
        return
    pid, began = remembered.read_text().split()
    with contextlib.suppress(errors.Occupied), machine_state.locked(machine_state.DOCKER_USE):
        if started(int(pid)) == began:
            if tools.run(["docker", "ps", "--quiet"]).strip():
                return
            say("stopping dockerd")
            tools.run(as_root("kill", "-TERM", pid))
            until(lambda: started(int(pid)) != began, "dockerd to exit", 30)
        remembered.unlink()


def started(pid: int) -> str:
    """Return a process's start time in clock ticks, or an empty string if it has exited or is a zombie.

    Together with the PID, the start time identifies the process.
    """
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if fields[0] == "Z" else fields[19]


def until(condition: Callable[[], bool], what: str, seconds: float, hint: str = "") -> None:
    """Poll until the condition is true. Raise TimedOut after `seconds`."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise errors.TimedOut(f"waited {seconds:.0f} s for {what}", hint=hint)
        time.sleep(0.2)
