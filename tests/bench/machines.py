"""Fresh lab machines for one sample, prepared in the same way for every contender."""

from __future__ import annotations

import dataclasses
import functools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from lablib import build, cache, lock, machine_share, machine_state

TOP = Path(__file__).parents[2]
LAB = TOP / "vagrant" / "lab"
HERE = Path(__file__).parent
CURRENT = "kubeboot"
BASELINE = "a4b2c445"
"""Bars are ratios to this commit in the same run, because ratios to kubeadm depend on the processor."""
_WHEELS_LOCK = threading.Lock()


def workstation(**more: str) -> dict[str, str]:
    """Return the environment of a user's command, with bytecode caching enabled as on the machines."""
    kept = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    return {**kept, "PYTHONPATH": str(TOP), **more}


class Failed(Exception):
    """A command on a machine failed. The message contains the command's output."""


@dataclasses.dataclass(frozen=True)
class Machine:
    """A machine that is a container.

    Commands run through docker. Files are read directly from the host, which adds no load to the machine.
    """

    name: str
    container: str
    address: str
    root: Path

    @property
    def lab(self) -> str:
        """The name of the lab that the container belongs to."""
        return self.container.removeprefix("kubeboot-").removesuffix(f"-{self.name}")

    def argv(self, *argv: str) -> tuple[str, ...]:
        return ("docker", "exec", "-i", self.container, *argv)

    def run(self, *argv: str, stdin: bytes = b"", check: bool = True) -> str:
        done = subprocess.run(self.argv(*argv), input=stdin, capture_output=True, check=False)
        if check and done.returncode:
            tail = (done.stdout[-3000:] + done.stderr[-3000:]).decode(errors="replace")
            raise Failed(f"{self.name}: {' '.join(argv)[:200]}: exit code {done.returncode}\n{tail}")
        return done.stdout.decode(errors="replace")

    def lines(self, *argv: str) -> Iterator[str]:
        """Run a command, and yield each line of its output as it is printed."""
        with tempfile.TemporaryFile() as said:
            with subprocess.Popen(
                self.argv(*argv), stdout=subprocess.PIPE, stderr=said, text=True
            ) as process:
                assert process.stdout is not None
                yield from process.stdout
            if process.returncode:
                said.seek(0)
                tail = said.read()[-3000:].decode(errors="replace")
                raise Failed(f"{self.name}: {' '.join(argv)}: exit code {process.returncode}\n{tail}")

    def timed(self, *argv: str, stdin: bytes = b"") -> tuple[float, str]:
        began = time.monotonic()
        out = self.run(*argv, stdin=stdin)
        return time.monotonic() - began, out

    def read(self, path: str) -> bytes | None:
        try:
            return (self.root / path.lstrip("/")).read_bytes()
        except OSError:
            return None

    def write(self, path: str, data: bytes, mode: str = "0644") -> None:
        self.run("sh", "-c", f"mkdir -p $(dirname {path}) && cat >{path} && chmod {mode} {path}", stdin=data)


@dataclasses.dataclass(frozen=True)
class VirtualMachine(Machine):
    """The lab's virtual machine, which is only reachable over SSH."""

    ssh_config: Path

    def argv(self, *argv: str) -> tuple[str, ...]:
        return ("ssh", "-F", str(self.ssh_config), self.name, shlex.join(("sudo", *argv)))

    def read(self, path: str) -> bytes | None:
        done = subprocess.run(self.argv("cat", path), input=b"", capture_output=True, check=False)
        return None if done.returncode else done.stdout


@contextmanager
def booted(
    workers: int, purpose: str, control_planes: int = 1, tree: Path = TOP, balancers: int = 0
) -> Iterator[dict[str, Machine]]:
    """Boot the machines with the kubeboot of this source tree, and remove them afterwards."""
    name = f"bench-{purpose}-{os.getpid()}"
    counts = ("--control-planes", str(control_planes), "--workers", str(workers), "--lb", str(balancers))
    try:
        with _wheel_reused(name, TOP):
            _lab("up", *counts, "--name", name)
        if tree != TOP:
            with _wheel_reused(name, tree):
                _install(name, tree)
        yield of(name)
    finally:
        _lab("down", "--name", name)


@contextmanager
def _wheel_reused(lab: str, tree: Path) -> Iterator[None]:
    """Give the lab the code that an earlier lab of this process built, or keep what the block builds."""
    share = machine_state.directory(lab) / "share"
    others = set(share.glob("kubeboot-*"))
    with _WHEELS_LOCK:
        kept = Path(_wheels().name, cache.key_of(str(tree)))
        if kept.exists():
            shutil.copytree(kept, share, dirs_exist_ok=True)
    yield
    with _WHEELS_LOCK:
        for code in set(share.glob("kubeboot-*")) - others:
            if not (kept / code.name).exists():
                shutil.copytree(code, kept / code.name)


@functools.cache
def _wheels() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="kubeboot-wheels-")


def _install(lab: str, tree: Path) -> None:
    """Replace the lab's kubeboot. An earlier one may default to a Kubernetes patch that the bundle lacks."""
    first = next(_machines(lab))
    version = first.run("python3", "-c", "import sysconfig; print(sysconfig.get_python_version())").strip()
    machine_share.refresh(machine_state.directory(lab) / "share", tree, [machine_share.Python(version)], None)
    line = f"kubernetesVersion: {lock.load().kubernetes}\n".encode()
    for machine in _machines(lab):
        machine.run("tee", "-a", "/etc/kubeboot/cluster.yaml", stdin=line)


def of(name: str) -> dict[str, Machine]:
    """Return the machines of a lab by name."""
    return {m.name: m for m in _machines(name)}


def as_it_runs(machine: Machine) -> Machine:
    """Return the machine with its current root directory, which changes after a reboot."""
    return dataclasses.replace(machine, root=_process(machine.container) / "root")


def _lab(*argv: str) -> str:
    done = subprocess.run((str(LAB), *argv), capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(f"lab {' '.join(argv)}:\n{done.stderr[-3000:]}")
    return done.stdout


def _machines(name: str) -> Iterator[Machine]:
    lab = machine_state.require(name)
    for each in lab.machines:
        if lab.provider == "qemu":
            yield VirtualMachine(each.name, "", each.address, Path(os.devnull), lab.ssh_config)
        else:
            container = f"{lab.prefix}-{each.name}"
            yield Machine(each.name, container, each.address, _process(container) / "root")


def _process(container: str) -> Path:
    """Return the host's /proc directory for the container's first process."""
    asked = ("docker", "inspect", "--format", "{{.State.Pid}}", container)
    pid = subprocess.run(asked, capture_output=True, text=True, check=True).stdout.strip()
    return Path("/proc", pid)


def network(machine: Machine) -> Path:
    """Return the machine's network namespace. A host process run in it adds no other load to the machine."""
    return _process(machine.container) / "ns/net"


def prepare(machine: Machine, peer: str = CURRENT, *, version: str = "", tree: Path = TOP) -> None:
    """Set up artifacts, kernel, containerd and images with kubeboot's steps, the same for all contenders.

    `version` is the Kubernetes version for kubeadm, if it is not the newest.
    """
    arguments = (version or lock.load().kubernetes,) if peer.startswith("kubeadm") else ()
    machine.run("python3", "-I", "-", *arguments, stdin=(tree / "tests/bench/prepare.py").read_bytes())
    machine.run("sync")


def prepare_all(lab: Iterable[Machine], peer: str, tree: Path = TOP) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda machine: prepare(machine, peer, tree=tree), lab))


def executable(name: str, kubernetes: str = "") -> Path:
    """Return the path of a binary for a Kubernetes version (default: the lab's). Build it if missing."""
    is_earlier = kubernetes not in ("", lock.load().kubernetes)
    minor = kubernetes.removeprefix("v").rpartition(".")[0] if is_earlier else ""
    return build.executables(lock.load(minor=minor), name)[name]


def processor_name() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return f"{os.cpu_count()} cores of {model[1] if model else os.uname().machine}"


def load() -> float:
    """Return the one-minute load average, which is recorded with each measurement."""
    return round(os.getloadavg()[0], 2)


@dataclasses.dataclass(frozen=True)
class ProcessorTime:
    """CPU seconds summed over all cores: busy time, and time stolen by the hypervisor."""

    busy: float = 0.0
    stolen: float = 0.0

    def since(self, before: ProcessorTime) -> ProcessorTime:
        return ProcessorTime(round(self.busy - before.busy, 2), round(self.stolen - before.stolen, 2))


def processor_time(stat: Path = Path("/proc/stat")) -> ProcessorTime:
    """Return the CPU time of this host since boot."""
    seconds = (int(ticks) / os.sysconf("SC_CLK_TCK") for ticks in stat.read_text().split()[1:9])
    user, nice, system, _idle, _iowait, irq, softirq, steal = seconds
    return ProcessorTime(user + nice + system + irq + softirq, steal)


def say(text: str) -> None:
    """Print a progress message to stderr; stdout is reserved for results."""
    print(text, file=sys.stderr, flush=True)
