"""Lab machines for tests, booted by the lab's code and controlled through kubeboot's SSH host class."""

from __future__ import annotations

import dataclasses
import io
import json
import os
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from lablib import machine_state, machine_vagrant

from kubeboot.host.ssh.host import SshHost
from tests.e2e.support import failure_logs

SUPPORT = Path(__file__).parent
TOP = SUPPORT.parents[2]
LAB = TOP / "vagrant" / "lab"
SNAPSHOT = Path(__file__).with_name("snapshot.sh").read_text()
_OUTPUT = re.compile(
    r"/var/log/kubeboot|/var/lib/kubeboot-cluster-state|^/var/lib/etcd-snapshots(/etcd-\d+-\S+\.db)? "
)
"""Logs, the record of `down`, and scheduled etcd snapshots, which may fall within any test. All are kept."""


@dataclasses.dataclass(frozen=True)
class Done:
    """The result of a command on a machine."""

    code: int
    out: str
    err: str


@dataclasses.dataclass(frozen=True)
class Machine:
    """A lab machine and its SSH connection."""

    name: str
    address: str
    role: str
    host: SshHost

    def run(self, *argv: str, check: bool = True, stdin: bytes | None = None) -> Done:
        """Run a command as root. An unexpected failure shows the command's output."""
        out, err = io.BytesIO(), io.BytesIO()
        with tempfile.TemporaryFile() as given:
            given.write(stdin or b"")
            given.seek(0)
            code = self.host.connection.stream(("sudo", *argv), given, out, err)
        done = Done(code, out.getvalue().decode(), err.getvalue().decode())
        assert not check or code == 0, f"{self.name}: {' '.join(argv)}: {code}\n{done.out}\n{done.err}"
        return done

    def put(self, path: str, data: bytes) -> None:
        """Write a file as root, and create its directory if necessary."""
        self.run("sh", "-c", 'mkdir -p "${0%/*}/" && cat >"$0"', path, stdin=data)


@dataclasses.dataclass(frozen=True)
class Lab:
    """A named group of lab machines."""

    name: str
    machines: tuple[Machine, ...]

    def __getitem__(self, name: str) -> Machine:
        return next(machine for machine in self.machines if machine.name == name)

    @classmethod
    @contextmanager
    def connected(cls, name: str) -> Iterator[Lab]:
        """Connect to the machines of a running lab."""
        lab = cls(name, _machines(name))
        try:
            yield lab
        finally:
            for machine in lab.machines:
                machine.host.close()

    @classmethod
    @contextmanager
    def up(
        cls,
        request: pytest.FixtureRequest,
        control_planes: int = 1,
        workers: int = 0,
        provider: str = "docker",
        balancers: int = 0,
        etcd: int = 0,
        addons: bool = False,
        ipv6: bool = False,
        debian: tuple[str, ...] = (),
        arch: str = "",
        bundle: bool = True,
        since: str = "",
    ) -> Iterator[Lab]:
        """Boot machines and always remove them afterwards.

        `addons`: include the addon images in the bundle. `ipv6`: also give the machines IPv6 addresses.
        `debian`: the Debian releases, assigned to the machines in turn. `arch`: the architecture that QEMU
        emulates. `bundle`: provide the lab's bundle, and build it if necessary. `since`: the oldest
        Kubernetes minor version in the bundle.
        """
        name = f"test-{os.getpid()}"
        counts = ("--control-planes", str(control_planes), "--workers", str(workers))
        counts += ("--lb", str(balancers), "--etcd", str(etcd), *(("--addons",) if addons else ()))
        counts += ("--ipv6",) if ipv6 else ()
        counts += tuple(f"--debian={suite}" for suite in debian)
        counts += ("--arch", arch) if arch else ()
        counts += ("--since", since) if since else ()
        counts += () if bundle else ("--no-build",)
        subprocess.run((str(LAB), "up", *counts, "--name", name, "--provider", provider), check=True)
        running = request.config.stash.setdefault(failure_logs.RUNNING_LABS, [])
        running.append(name)
        try:
            with cls.connected(name) as made:
                yield made
        except (Exception, pytest.fail.Exception) as error:  # the lab is gone before pytest reports this
            error.add_note(f"logs: {failure_logs.save(request.node.nodeid, repr(error), [name])}")
            raise
        finally:
            running.remove(name)
            subprocess.run((str(LAB), "down", "--name", name), check=True)


@contextmanager
def repeatedly(target: Callable[[], object], every: float) -> Iterator[None]:
    """Call `target` repeatedly in a thread during the block, pausing `every` seconds between calls."""
    over = threading.Event()

    def work() -> None:
        while not over.wait(every):
            target()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def eventually(what: str, seconds: float, condition: Callable[[], object], every: float = 0.5) -> float:
    """Poll until `condition` returns a true value, and return the elapsed seconds."""
    began = time.monotonic()
    while not (result := condition()):
        assert time.monotonic() - began < seconds, (
            f"timed out after {seconds:.0f} s waiting for {what}; the last result was {result!r}"
        )
        time.sleep(every)
    return time.monotonic() - began


def ill(machine: Machine) -> list[str]:
    """Return doctor's errors and drop-in warnings, except disk errors, which depend on the test host."""
    found = machine.run("kubeboot", "doctor", check=False).out.splitlines()
    return [
        line for line in found if "[ERROR" in line or "[WARNING DropIn" in line if "[ERROR Disk" not in line
    ]


def await_health(*machines: Machine, seconds: float = 120) -> None:
    """Wait until doctor finds no problems on these machines. On timeout, report the remaining findings."""
    end = time.monotonic() + seconds
    while found := [f"{machine.name}: {line}" for machine in machines for line in ill(machine)]:
        assert time.monotonic() < end, "\n".join((f"after {seconds:.0f} s doctor says", *found))
        time.sleep(0.5)


def restarts(container: Mapping[str, Any]) -> int:
    """Return a container's restart count, excluding a last start that failed because of the runtime."""
    last = container.get("lastState", {}).get("terminated", {}).get("reason")
    return int(container["restartCount"]) - (last == "StartError")


def members(machine: Machine) -> dict[str, bool]:
    """Query etcd and return, for each member name, whether the member is a voting member."""
    pki = "/etc/kubernetes/pki/etcd"
    identity = ("--cert", f"{pki}/healthcheck-client.crt", "--key", f"{pki}/healthcheck-client.key")
    url = "https://127.0.0.1:2379/v3/cluster/member/list"
    done = machine.run("curl", "-sS", "--cacert", f"{pki}/ca.crt", *identity, "-d", "{}", url)
    return {m.get("name", ""): not m.get("isLearner", False) for m in json.loads(done.out)["members"]}


def _machines(name: str) -> tuple[Machine, ...]:
    lab = machine_state.load(name)
    assert lab is not None
    return tuple(Machine(m.name, m.address, m.role, machine_vagrant.connect(lab, m.name)) for m in lab.booted)


def snapshot(machine: Machine) -> dict[str, str]:
    """Return the machine's state by section: files, mounts, links, units, processes and so on."""
    found = sections(machine.run("sh", "-s", stdin=SNAPSHOT.encode()).out)
    return {name: _without_output(body) for name, body in found.items()}


def sections(text: str) -> dict[str, str]:
    """Split the text at its `=== NAME` lines, and return the sections by name."""
    parts = (part.partition("\n") for part in text.split("=== ")[1:])
    return {name.split()[0]: body for name, _, body in parts}


def difference(before: dict[str, str], after: dict[str, str]) -> list[str]:
    """Return every added or removed line, with its section."""
    found = []
    for section in sorted(before.keys() | after.keys()):
        first, second = (side.get(section, "").splitlines() for side in (before, after))
        for mark, here, there in (("-", first, set(second)), ("+", second, set(first))):
            found += [f"{mark} {section}: {line}" for line in here if line not in there]
    return found


def _without_output(body: str) -> str:
    return "\n".join(line for line in body.splitlines() if not _OUTPUT.search(line))
