"""A request that fails once changes no command's result, and one that always fails causes no further change.

The expectation is the same command's undisturbed run. By default, a seeded sample of the scenes runs.
"""

from __future__ import annotations

import functools
import random

import pytest

from kubeboot.cli.effects import EFFECTS, Effect
from tests.every import every
from tests.fakes.datacentre import faults
from tests.fakes.datacentre.faults import Call, Fault, Plan
from tests.faults.outcome import Outcome
from tests.faults.scenes import SCENES
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SAMPLE = (
    "up changes etcd",
    "up refuses in a rotation",
    "down refuses a part",
    "doctor",
    "certs upload",
    "token create",
)
AFTER_A_LOSS = ("etcd recover", "restore", "up revives in a rotation")
ALL = [pytest.param(name, marks=() if name in SAMPLE else pytest.mark.long) for name in SCENES]
EXHAUSTIVE = [
    pytest.param(name, marks=() if name == "token list" else (pytest.mark.long, pytest.mark.hours))
    for name in SCENES
]
"""One short scene runs by default, because it has the reads with which a command chooses an API server."""


def run(name: str, plan: Plan) -> Outcome:
    scene = SCENES[name]
    assert scene.start
    plan.has_ssh = True
    with faults.injected(plan):
        return Outcome.of(*scene.run())


@functools.cache
def undisturbed(name: str) -> tuple[Plan, Outcome]:
    plan = Plan()
    first = run(name, plan)
    assert first.code == SCENES[name].code, first.text[-2000:]
    return plan, first


@functools.cache
def repeated(name: str) -> Outcome:
    return run(name, Plan())


def differences(name: str, plan: Plan) -> list[str]:
    first, outcome = undisturbed(name)[1], run(name, plan)
    if plan.is_permanent:
        return outcome.excesses(first)
    # A second undisturbed run can only excuse differences, so it is needless if there are none.
    return outcome.differences(first, first) and outcome.differences(first, repeated(name))


def single_faults(name: str) -> list[tuple[Call, Fault, bool]]:
    """Return each call with each of its faults, and whether that is permanent."""
    calls = undisturbed(name)[0].calls
    temporary = [(call, fault, False) for call in calls for fault in call.faults]
    return temporary + [(call, Fault.BEFORE, True) for call in calls]


def _can_suffer(fault: Fault, call: Call) -> bool:
    return fault in call.faults or (fault is Fault.BUSY and call.what != faults.SSH_READ)


def require_harmless(name: str, cases: list[tuple[Call, Fault, bool]]) -> None:
    problems = {
        f"{'every' if is_permanent else 'one'} {call} {fault.value}": found[:5]
        for call, fault, is_permanent in cases
        if (found := differences(name, Plan(fault, call.__eq__, is_permanent)))
    }
    assert not problems, "\n".join(f"{case}: {found}" for case, found in problems.items())


@pytest.mark.parametrize("name", ALL)
def test_the_first_request_of_every_caller_may_fail(name: str) -> None:
    """One run has all of these faults, so its timeouts are shortened."""
    assert name in AFTER_A_LOSS or not undisturbed(name)[0].given_up, "a healthy cluster is not waited for"
    for fault in Fault:
        plan = Plan(fault, functools.partial(_can_suffer, fault), longest_timeout=0.01)
        assert not differences(name, plan), fault


@pytest.mark.parametrize("name", [long(name) if name == "up changes etcd" else name for name in SAMPLE])
def test_a_sample_of_single_faults(name: str) -> None:
    cases = single_faults(name)
    require_harmless(name, random.Random(name).sample(cases, min(len(cases), 2)))  # noqa: S311


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", EXHAUSTIVE)
def test_every_single_fault(name: str) -> None:
    require_harmless(name, single_faults(name))


@pytest.mark.long
@pytest.mark.parametrize("name", SCENES)
def test_the_api_may_stall_for_twelve_seconds_in_every_minute(name: str) -> None:
    for start in (0.0, 0.001, 3.0):
        assert not differences(name, Plan(stalls_from=start)), start


@pytest.mark.parametrize("name", [long(name) if name != "up changes nothing" else name for name in SCENES])
def test_etcd_may_rewrite_its_file_during_reads(name: str) -> None:
    for reads in (1, 6):
        assert not differences(name, Plan(torn_reads=reads)), reads


@pytest.mark.long
@pytest.mark.parametrize("name", SCENES)
def test_the_watch_cache_may_lag_for_twelve_seconds_in_every_minute(name: str) -> None:
    for start in (0.0, 3.0):
        assert not differences(name, Plan(lags_from=start)), start


@every("command", [name for name, effect in EFFECTS.items() if effect is Effect.CLUSTER])
def test_every_changing_command_has_a_scene(command: str) -> None:
    assert command == "join" or any(f"{scene.line} ".startswith(f"{command} ") for scene in SCENES.values())
