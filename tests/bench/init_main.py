"""Benchmark init in rounds, and print medians, ratios, kubeboot's time breakdown and a JSON summary."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import math
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from lablib import build

from kubeboot.artifacts.api import Catalog
from kubeboot.artifacts.bundle import Bundle
from kubeboot.components.runtime import containerd
from kubeboot.config.node import NodeSettings
from tests.bench import floor, init_report, machines, observe, peers
from tests.bench.init_report import EARLIER, Results
from tests.bench.machines import Machine, say
from tests.bench.peers import Sample
from tests.e2e.support import earlier

CPU = """
import os, subprocess
subprocess.run(["kubeboot", "--help"], stdout=subprocess.DEVNULL)
a = os.times(); subprocess.run(["kubeboot", "--help"], stdout=subprocess.DEVNULL); b = os.times()
print(b.children_user + b.children_system - a.children_user - a.children_system)
"""
ROUNDS = ("kubeboot", "kubeadm", "kubeadm-tuned", "kubeboot-empty", "scripted")
WITHOUT_JOINS = 0.65
"""An estimate of a round's duration without joins, as a share of that with them."""


def main(argv: Sequence[str]) -> int:
    """Run the samples and print the results. Return 1 if a sample failed or missed a limit."""
    given = arguments(argv)
    found = Results()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # the machines are removed on exit
    bundle = Bundle(build.build())
    names = [*given.only, *(f"{EARLIER}{commit}" for commit in given.against)]
    if any(name.startswith(("kubeadm", "scripted")) for name in names):
        machines.executable("kubeadm")  # It may have to be built, which must not delay a round.
    end, took = time.monotonic() + given.minutes * 60, 0.0
    try:
        for number in range(given.samples):
            began = time.monotonic()
            if given.workers and not joins_fit(took, given.samples - number, end - began):
                say("the remaining rounds have no joins, so that they end in time")
                given.workers = 0
            say(f"round {number + 1} of {given.samples}, load {machines.load()}")
            first = number % len(names)  # No contender always follows the same work.
            one_round(names[first:] + names[:first], bundle, found, given)
            took = time.monotonic() - began
    finally:  # An interrupted run reports the samples that it has.
        for name, seconds in init_report.differences(found).items():
            found.check_limit(name, seconds)
        found.failed += init_report.missed(found)
        for line in (*init_report.lines(found, given.steps), *init_report.table(found)):
            print(line)
        print(json.dumps(init_report.summary(found)))
    return 1 if found.failed else 0


def joins_fit(took: float, rounds: int, seconds: float) -> bool:
    """Return whether the next round can have joins like the last one, if the later ones have none."""
    return took * (1 + WITHOUT_JOINS * (rounds - 1)) <= seconds


def arguments(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/init", description=__doc__)
    parser.add_argument("-n", "--samples", type=int, default=3, help="how often each is measured")
    parser.add_argument("--only", nargs="*", choices=list(RUN), default=list(ROUNDS), help="which peers")
    parser.add_argument(
        "--against", nargs="+", default=[], type=commit_of, metavar="COMMIT", help="also other kubeboots"
    )
    parser.add_argument("--workers", type=int, default=1, help="0: no joins are measured")
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="leave out later joins to end in time"
    )
    parser.add_argument("--steps", type=int, default=25, help="how many steps of ours are shown")
    parser.add_argument("--keep", type=Path, help="where journals, events and samples are kept")
    given = parser.parse_args(argv)
    if not (given.only or given.against):
        parser.error("--only without a peer needs --against")
    return given


def commit_of(name: str) -> str:
    """Return the hash of a commit or branch. Source trees are cached by it, and a branch may move."""
    asked = ("git", "rev-parse", "--verify", "--quiet", "--short=8", f"{name}^{{commit}}")
    done = subprocess.run(asked, cwd=machines.TOP, capture_output=True, text=True, check=False)
    if done.returncode:
        raise argparse.ArgumentTypeError(f"this clone has no commit {name}")
    return done.stdout.strip()


def one_round(names: Sequence[str], bundle: Bundle, found: Results, given: argparse.Namespace) -> None:
    """Prepare all machines together, then measure the floor, and each contender while the others are idle.

    A cluster is removed before the next sample. A failure is recorded as a result instead of being raised.
    """
    with contextlib.ExitStack() as everything:
        began = time.monotonic()
        owners = {name: everything.enter_context(contextlib.ExitStack()) for name in names}
        with ThreadPoolExecutor() as pool:
            labs = {name: pool.submit(prepared, name, owners[name], given.workers) for name in names}
        say(f"  the machines were prepared in {time.monotonic() - began:.0f} s")
        with recorded("floor", found):
            found.floors.append(floor.measure())
            say(f"  floor: {found.floors[-1]:.2f} s")
        for name in names:
            with recorded(name, found), owners[name]:
                one(name, labs[name].result(), bundle, found, given)
        say(f"  the round took {time.monotonic() - began:.0f} s")


@contextlib.contextmanager
def recorded(name: str, found: Results) -> Iterator[None]:
    try:
        yield
    except (machines.Failed, TimeoutError) as error:
        found.failed.append(f"FAILED {name}: {error}")
        say(f"  {found.failed[-1]}")


def prepared(name: str, owner: contextlib.ExitStack, workers: int) -> dict[str, Machine]:
    """Boot and prepare the contender's machines. They are removed when `owner` is closed."""
    is_earlier = name.startswith(EARLIER)
    tree = earlier.source(name.removeprefix(EARLIER)) if is_earlier else machines.TOP
    joins = workers if is_earlier or name in ("kubeboot", "kubeboot-open", "kubeadm") else 0
    lab = owner.enter_context(machines.booted(joins, name.removeprefix("kubeboot-"), tree=tree))
    if name not in ("kubeboot-empty", "scripted"):
        machines.prepare_all(lab.values(), name, tree)
    return lab


def one(
    name: str, lab: dict[str, Machine], bundle: Bundle, found: Results, given: argparse.Namespace
) -> None:
    """Run one sample on prepared machines."""
    cp, is_earlier = lab["cp-1"], name.startswith(EARLIER)
    if name == "scripted":  # Here, warming kubeboot's caches cannot affect the sample.
        found.check_limit("preflight", cp.timed("kubeboot", "preflight")[0])
    place_tools(name, lab, bundle)
    cp.run("sync")
    time.sleep(1.0)
    try:
        add(found, dataclasses.replace(peers.kubeboot(cp), peer=name) if is_earlier else RUN[name](cp))
        if is_earlier:
            found.earlier_second.setdefault(name, []).append(cp.timed("kubeboot", "init")[0])
        if name in ("kubeboot", "kubeboot-open"):  # Both joins then meet a cluster of the same age.
            again(cp, found)
        for worker in (m for n, m in lab.items() if n != "cp-1"):
            add(found, peers.join(name, cp, worker))
            if name == "kubeboot":
                found.check_limit("second join", worker.timed(*peers.join_command(name, cp, worker))[0])
    finally:
        if given.keep:
            keep(given.keep / f"{name}-{len(found.samples.get(name, ()))}", cp, found.samples.get(name))


def add(found: Results, sample: Sample) -> None:
    found.add(sample)
    say(
        f"  {sample.peer}: {sample.seconds:.2f} s (its command {sample.command:.2f} s),"
        f" {sample.restarts} restarts, load {sample.load},"
        f" processor time {sample.processor.busy:.1f} s, stolen {sample.processor.stolen:.1f} s"
    )


def again(machine: Machine, found: Results) -> None:
    """Time a second `kubeboot init` and `kubeboot --help` on the same machine."""
    found.second.append(machine.timed("kubeboot", "init")[0])
    found.check_limit("second init", found.second[-1])
    found.help_cpu.append(float(machine.run("python3", "-", stdin=CPU.encode())))
    milliseconds = found.help_cpu[-1] * 1000
    say(f"  second run: {found.second[-1]:.2f} s; --help: {milliseconds:.0f} ms of CPU")


RUN: dict[str, Callable[[Machine], Sample]] = {
    "kubeboot": peers.kubeboot,
    "kubeboot-open": peers.unrestricted,
    "kubeadm": peers.documented,
    "kubeadm-tuned": peers.tuned,
    "kubeboot-empty": peers.empty,
    "scripted": peers.scripted,
}


def place_tools(name: str, lab: dict[str, Machine], bundle: Bundle) -> None:
    """Install what the contenders that use kubeadm need."""
    catalog, cp = bundle.catalog(), lab["cp-1"]
    if name.startswith("kubeadm"):
        for machine in lab.values():
            tuned = name == "kubeadm-tuned"
            peers.place_kubeadm(machine, catalog, tuned=tuned, address=cp.address)
    if name == "scripted":
        peers.place_kubeadm(cp, catalog, tuned=False)
        place_archive(cp, bundle, catalog)


def place_archive(machine: Machine, bundle: Bundle, catalog: Catalog) -> None:
    """Install the script's archive, with the same binaries and image tars, and containerd's files."""
    with tempfile.TemporaryDirectory() as room:
        top, listed = Path(room), []
        for binary in catalog.binaries:
            listed.append(write(top / binary.path.lstrip("/"), bundle.binary(binary), 0o755))
        for image in catalog.images:
            listed.append(write(top / "opt/images" / f"{image.component}.tar", bundle.image(image), 0o644))
        with tarfile.open(top / "peer.tar", "w") as tar:
            for path in listed:
                tar.add(path, str(path.relative_to(top)))
        target = machine.root / "etc/bench/peer.tar"
        with (top / "peer.tar").open("rb") as source, target.open("wb") as out:
            while chunk := source.read(1 << 22):
                out.write(chunk)
    containerd_files(machine, catalog)


def containerd_files(machine: Machine, catalog: Catalog) -> None:
    """Configure containerd as kubeboot does, so that the contender needs no container-specific setup."""
    node = NodeSettings("cp-1", machine.address, "control_plane", can_lower_oom_score=False)
    machine.write(containerd.CONFIG, containerd.config(node, catalog).encode())
    machine.write(containerd.UNIT_FILE, containerd.unit(node, catalog).encode())


def write(path: Path, chunks: Any, mode: int) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as out:
        for chunk in chunks:
            out.write(chunk)
    path.chmod(mode)
    return path


def keep(room: Path, machine: Machine, samples: list[Sample] | None) -> None:
    """Save a machine's logs and events for later diagnosis."""
    room.mkdir(parents=True, exist_ok=True)
    journal = machine.run("journalctl", "-o", "short-precise", "--no-pager", check=False)
    (room / "journal.log").write_text(journal)
    (room / "pods.log").write_text(observe.logs(machine))
    try:
        happened = "\n".join(f"{when} {what}" for when, what in observe.moments(machine))
    except Exception as error:
        happened = f"no events: {error}"
    (room / "events.log").write_text(happened)
    if samples:
        (room / "sample.json").write_text(json.dumps(dataclasses.asdict(samples[-1]), indent=1))
