"""After kill -9, repeating the command gives the same result as a clean run.

A clean run records every failure point at which kubeboot can be killed (engine/failpoints.py). For a tenth of
the steps of init and of join, one failure point each is chosen at random. Each run is a rerun of the previous
one, and is killed at the first chosen point that it reaches. The last run is not killed, and must leave the
same state as the clean run. A killed run may already have completed another chosen step; that step is tried
again on a clean machine.

With --chaos, every step of init and of both kinds of join is tested separately: one kill, one rerun, and a
comparison with the clean run. The reset of that machine is then killed at one of its steps, repeated, and
compared with the machine's original state. Without --chaos, the random choice is always the same.
KUBEBOOT_SEED selects or repeats another choice, KUBEBOOT_SLICE=2/5 runs every fifth case starting with the
second, and KUBEBOOT_ONLY=EXPRESSION runs the cases whose failure point matches.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import pytest

from tests.e2e.support import killing
from tests.e2e.support.harness import Lab, Machine, members
from tests.e2e.support.killing import Case, Trial
from tests.e2e.support.picture import ADMIN

pytestmark = [pytest.mark.cluster, pytest.mark.long]
TOKEN = "abcdef.0123456789canary"
INIT = ("kubeboot", "init")
Tally = Callable[[int, int], None]
Joining = Callable[[Machine, Machine], Trial]
TENTH = 10
RANDOM_KILLS = 30
FIND = """
cd / && for file in /etc/kubernetes/pki/*.key /etc/kubernetes/pki/etcd/*.key /var/lib/kubelet/pki/*.pem; do
  sed -n '/PRIVATE KEY/,$p' "$file" | sed -n 2p
done >/root/canaries && echo "$1" >>/root/canaries
kubectl --kubeconfig /etc/kubernetes/admin.conf get configmaps -A -o yaml >/root/configmaps
grep -rlaF -f /root/canaries /var/lib/kubeboot /var/log/kubeboot /tmp /root/configmaps
wc -l </root/canaries
rm -f /root/canaries /root/configmaps
"""
"""Lists files that contain a private key line or the token's secret. The last line counts the canaries."""
SHOWN = """
kubeboot init --token "$1" >/dev/null 2>/root/said & pid=$!
sleep 1
while kill -0 $pid 2>/dev/null; do tr '\\0' ' ' </proc/$pid/cmdline; echo; sleep 0.2; done 2>/dev/null
wait $pid; code=$?; [ $code = 0 ] || cat /root/said; rm -f /root/said; exit $code
"""
"""Runs init with a token on its command line, and prints that command line from the process list."""


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Boot the lab. With --chaos, it fits two clusters, each with a spare control plane."""
    counts = (4, 2) if request.config.getoption("--chaos") else (1, 1)
    with Lab.up(request, *counts) as made:
        yield made


@pytest.fixture(scope="module")
def cp(lab: Lab) -> Machine:
    return lab["cp-1"]


def nothing() -> None:
    """Do nothing: a single-machine cluster is removed with its machine, so it needs no cleanup."""


@pytest.fixture(scope="module")
def first(cp: Machine) -> Trial:
    return Trial.clean(cp, INIT, cp, nothing)


def inits(lab: Lab) -> list[Trial]:
    """Return trials of `init` on two machines, each a separate cluster."""
    machines = (lab["cp-1"], lab["cp-2"])
    return killing.side_by_side([partial(Trial.clean, cp, INIT, cp, nothing) for cp in machines])


def worker(cp: Machine, joins: Machine) -> Trial:
    """Return a trial of a worker joining a single-node cluster. A worker cannot delete its own Node."""
    cp.run(*INIT)
    command = cp.run("kubeboot", "token", "create", "--print-join-command").out.split()
    delete = ("kubectl", "--kubeconfig", ADMIN, "delete", "node", joins.name, "--ignore-not-found")
    return Trial.clean(joins, command, cp, lambda: cp.run(*delete))


def further(cp: Machine, joins: Machine) -> Trial:
    """Return a trial of a second control plane joining. After its reset, the first is the only voter."""
    command = cp.run(*INIT, "--upload-certs").out.splitlines()[1].split()

    def alone() -> None:
        assert members(cp) == {cp.name: True}

    return Trial.clean(joins, command, cp, alone)


def chain(trial: Trial, seed: int) -> None:
    """Kill the command at a tenth of its steps, using as few chains of reruns as possible."""
    each = killing.one_of_each(trial.places, seed)
    left = random.Random(seed).sample(each, len(each) // TENTH)  # noqa: S311
    number, began = len(left), time.monotonic()
    while left and (died := deaths(trial, left)):
        left = [place for place in left if place not in died]
    print(f"{number - len(left)} of {number} killed, {time.monotonic() - began:.0f} s; missed: {left}")
    assert len(left) <= 1


def deaths(trial: Trial, places: Sequence[str]) -> list[str]:
    """Starting from a clean machine, kill and rerun until a run finishes. Return where runs were killed."""
    left, died = list(places), []
    while left and (place := killing.killed(trial.machine, left, *trial.argv)):
        left.remove(place)
        died.append(place)
    trial.again()
    trial.back()
    return died


def test_init_resumes_after_kills_at_a_tenth_of_its_steps(first: Trial, seed: int) -> None:
    chain(first, seed)


def test_join_resumes_after_kills_at_a_tenth_of_its_steps(lab: Lab, seed: int) -> None:
    cp = lab["cp-1"]
    chain(worker(cp, lab["worker-1"]), seed)
    cp.run(*killing.RESET)


def test_no_secret_is_shown_or_left_behind(cp: Machine, first: Trial) -> None:
    shown = cp.run("sh", "-c", SHOWN, "sh", TOKEN).out
    assert "kubeboot" in shown
    assert TOKEN.partition(".")[2] not in shown
    *leaks, count = cp.run("sh", "-c", FIND, "sh", TOKEN.partition(".")[2]).out.split()
    assert leaks == []
    assert int(count) > 10
    first.back()


def everywhere(trials: Sequence[Trial], cases: Sequence[Case], tally: Tally) -> None:
    """Run every selected case, and assert that none fails."""
    mine = killing.mine(cases)
    wrong = killing.failures(trials, mine)
    tally(len(mine) - len(wrong), len(mine))
    assert wrong == []


@pytest.mark.chaos
def test_every_step_of_init(lab: Lab, seed: int, tally: Tally) -> None:
    trials = inits(lab)
    everywhere(trials, killing.at_places(trials[0], seed), tally)


@pytest.mark.chaos
def test_kills_at_random_times(lab: Lab, seed: int, tally: Tally) -> None:
    trials = inits(lab)
    everywhere(trials, killing.at_times(trials[0], seed, RANDOM_KILLS), tally)


@pytest.mark.chaos
@pytest.mark.parametrize(
    ("joining", "pairs"),
    [(worker, (("cp-1", "worker-1"), ("cp-2", "worker-2"))), (further, (("cp-1", "cp-2"), ("cp-3", "cp-4")))],
)
def test_every_step_of_a_join(
    lab: Lab, seed: int, tally: Tally, joining: Joining, pairs: Sequence[tuple[str, str]]
) -> None:
    trials = killing.side_by_side([partial(joining, lab[cp], lab[joins]) for cp, joins in pairs])
    everywhere(trials, killing.at_places(trials[0], seed), tally)
    for cp, _ in pairs:
        lab[cp].run(*killing.RESET)
