"""Time the README's `up`, and the commands that inspect its cluster, from a distant workstation.

Each commit creates its own cluster on three empty machines, which reach the release sites at full speed.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import shutil
import signal
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from lablib import lock, machine_share

from tests.bench import failover_cluster, link, machines
from tests.bench.machines import BASELINE, CURRENT, Failed, say
from tests.e2e.sites.stand_ins import StandIns
from tests.e2e.support import earlier, workstation
from tests.e2e.support.harness import Lab

ROUND_TRIP, UPLINK = 0.050, 20e6
COMMANDS = ("up", "status", "plan", "doctor", "verify")
BARS = {"up": 0.25, "status": 0.4, "plan": 0.75}
"""The highest acceptable ratios to the times of BASELINE."""
MOST_UPLOADED = 20.0
_AS_USER = ("unshare", "--map-user=nobody")
"""Root's lock file and cache are outside of its home directory, so all runs would share them."""
_LOCK = "kubeboot/artifacts/lock.yaml"


@dataclasses.dataclass(frozen=True)
class Sample:
    """One run of a command, with the megabytes that crossed the link."""

    seconds: float
    uploaded: float
    downloaded: float


Results = Mapping[str, Mapping[str, Sequence[Sample]]]
"""The samples by commit and command."""


@dataclasses.dataclass(frozen=True)
class Workstation:
    """`home` is also the working directory. `machines` has the flags that name the machines for `up`."""

    link: link.Link
    home: Path
    environment: Mapping[str, str]
    machines: tuple[str, ...]

    def run(self, *words: str, is_distant: bool = False) -> str:
        """Run a command that must succeed, and return its standard output."""
        argv = (
            *(self.link.argv() if is_distant else ()),
            *_AS_USER,
            sys.executable,
            "-m",
            "kubeboot",
            *words,
        )
        done = subprocess.run(
            argv, cwd=self.home, env=self.environment, input="", capture_output=True, text=True
        )
        if done.returncode:
            raise Failed(f"{words}: exit code {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-5000:]}")
        return done.stdout

    def has(self, command: str) -> bool:
        return f"\n  {command} " in self.run("--help")

    def timed(self, *words: str) -> Sample:
        up, down = self.link.up, self.link.down
        began, sent, received = time.monotonic(), up.carried, down.carried
        self.run(*words, is_distant=True)
        sample = Sample(time.monotonic() - began, (up.carried - sent) / 1e6, (down.carried - received) / 1e6)
        say(f"  {words[0]}: {sample.seconds:.2f} s, {sample.uploaded:.2f} MB up, load {machines.load()}")
        return sample


def main(argv: Sequence[str]) -> int:
    """Print a table and then a JSON summary. Return 1 if a bar is missed."""
    parser = argparse.ArgumentParser(prog="tests/bench/distant", description=__doc__)
    parser.add_argument("-n", "--samples", type=int, default=5, help="how often each is measured, except up")
    parser.add_argument(
        "--against", nargs="*", default=[BASELINE], metavar="COMMIT", help="earlier kubeboots"
    )
    parser.add_argument("--only", nargs="+", choices=COMMANDS, default=COMMANDS, help="which commands")
    given = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    trees = {CURRENT: machines.TOP} | {commit: earlier.source(commit) for commit in given.against}
    found = {}
    for name, tree in trees.items():
        say(f"{name}:")
        with prepared(tree) as laptop:
            found[name] = measure(laptop, given.only, given.samples)
    print(f"{ROUND_TRIP * 1000:g} ms round trip, {UPLINK / 1e6:g} Mbit/s uplink, {machines.processor_name()}")
    failed = list(missed(found))
    print(*table(found), *failed, sep="\n")
    summary = {"ratio": {name: ratios(found, name) for name in given.against}, "failed": failed}
    print(json.dumps({**summary, "samples": found}, default=dataclasses.asdict))
    return 1 if failed else 0


def measure(laptop: Workstation, commands: Sequence[str], samples: int) -> dict[str, list[Sample]]:
    """Measure those commands that this commit has. An `up` that is not measured bypasses the link."""
    found, saved = {}, ("--config", "cluster.yaml")
    create = ("up", *laptop.machines, *failover_cluster.SHARED_DISK)
    if "up" in commands:
        found["up"] = [laptop.timed(*create)]
    else:
        laptop.run(*create)
    # An earlier kubeboot stores the sizes of its downloads only in its second run.
    laptop.run("up", *saved, *failover_cluster.SHARED_DISK)
    for command in commands:
        if command != "up" and laptop.has(command):
            found[command] = [laptop.timed(command, *saved) for _ in range(samples)]
    return found


@contextlib.contextmanager
def prepared(tree: Path) -> Iterator[Workstation]:
    """Yield a workstation with this tree's kubeboot and an empty cache, whose machines are empty too."""
    with contextlib.ExitStack() as stack:
        name = stack.enter_context(machines.booted(2, "distant", balancers=1))["cp-1"].lab
        lab = stack.enter_context(Lab.connected(name))
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sites = StandIns.start(lab, lab["lb-1"], lock.load())
        key = workstation.variables(lab)["cp-1"]["ansible_ssh_private_key_file"]
        flags = ["--ssh-key", key, "--accept-new-host-keys"]
        nodes = [machine for machine in lab.machines if machine != sites.machine]
        for machine in nodes:
            sites.connect(machine)
            flags += (f"--{machine.role.replace('_', '-')}", f"vagrant@{machine.address}")
        direct = ",".join(machine.address for machine in nodes)
        own = {"HOME": str(home), "NO_PROXY": direct, "no_proxy": direct}
        own |= {f"XDG_{kind}_HOME": str(home / kind.lower()) for kind in ("CACHE", "CONFIG", "STATE")}
        own["PYTHONPATH"] = earlier.python_path(tree, _install(tree, home / "installed", sites.code / _LOCK))
        environment = machines.workstation(**sites.workstation(home) | own)
        connection = stack.enter_context(link.connected(name, ROUND_TRIP, UPLINK))
        yield Workstation(connection, home, environment, tuple(flags))


def _install(tree: Path, into: Path, pins: Path) -> Path:
    """Install this tree's wheel. Every commit gets the pins that the stand-ins publish."""
    machine_share.unpack_wheel(into, tree, [machine_share.Python(sysconfig.get_python_version())])
    shutil.copy(pins, into / _LOCK)
    return into


def median(samples: Sequence[Sample]) -> Sample:
    return Sample(*map(statistics.median, zip(*map(dataclasses.astuple, samples), strict=True)))


def ratios(found: Results, commit: str) -> dict[str, float]:
    """Return the ratio of the current median to this commit's, for each command that the commit has."""
    return {
        command: round(median(found[CURRENT][command]).seconds / median(samples).seconds, 3)
        for command, samples in found.get(commit, {}).items()
    }


def table(found: Results) -> Iterator[str]:
    yield f"{'':8}{'':10}{'seconds':>9}{'MB up':>9}{'MB down':>9}{'ratio':>7}"
    for command in found[CURRENT]:
        for name, commands in found.items():
            if command not in commands:
                yield f"{command:8}{name:10}  does not have this command"
                continue
            figures = "".join(f"{value:9.2f}" for value in dataclasses.astuple(median(commands[command])))
            ratio = "" if name == CURRENT else f"{ratios(found, name)[command]:7.2f}"
            yield f"{command:8}{name:10}{figures}{ratio}"


def missed(found: Results) -> Iterator[str]:
    for command, ratio in ratios(found, BASELINE).items():
        if command in BARS and ratio > BARS[command]:
            yield f"FAILED {command}: the ratio is {ratio}, and the bar is {BARS[command]}"
    if "up" in found[CURRENT] and (uploaded := median(found[CURRENT]["up"]).uploaded) > MOST_UPLOADED:
        yield f"FAILED up: it uploaded {uploaded:.1f} MB, and the bar is {MOST_UPLOADED:g} MB"
