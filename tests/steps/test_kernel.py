"""The generic steps for kernel modules and sysctls, and the step that waits for a condition."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base import errors
from kubeboot.engine.execute import RunContext, execute_step
from kubeboot.engine.step import Blocked, Check, Drift, Later, Ok, View
from kubeboot.engine.values import Key, Values
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Stat
from kubeboot.kube.clients.api import NoApiServer
from kubeboot.steps import kernel, waits
from tests.fakes.distributions import ROCKY, boot
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges
from tests.fakes.step_views import check, target

pytestmark = pytest.mark.sim

# --- kernel ------------------------------------------------------------------------------------------------


def module() -> kernel.EnsureModule:
    return kernel.EnsureModule(id="m", title="Load m", on="cp-1", name="br_netfilter")


def test_a_module_is_loaded_once() -> None:
    host = FakeHost()
    assert check(module(), host) == Drift("load the module br_netfilter", "create")
    module().apply(target(host), Values())
    assert check(module(), host) == Ok()
    assert host.modules == {"br_netfilter"}


def test_a_missing_module_is_reported_with_a_hint() -> None:
    host = boot(FakeHost(), ROCKY)
    host.missing_modules.add("br_netfilter")
    with pytest.raises(CommandFailed) as failed:
        module().apply(target(host), Values())
    assert f"dnf install {ROCKY.modules} (if there is no match" in (failed.value.hint or "")


def sysctl(value: str = "10", **more: object) -> kernel.EnsureSysctl:
    return kernel.EnsureSysctl(id="s", title="Set s", on="cp-1", key="kernel.a", value=value, **more)  # type: ignore[arg-type]


class ReadOnly(FakeHost):
    """A host in a container, where the key exists in /proc/sys but is read-only."""

    def stat(self, path: str) -> Stat | None:
        if path == "/proc/sys/kernel/a":
            return Stat("file", 0o444, 0, 0, 0)
        return super().stat(path)


DRIFT = Drift("kernel.a: 5 → 10", "change")
SYSCTLS: tuple[tuple[str | None, dict[str, object], type[FakeHost], type | Check], ...] = (
    ("10", {}, FakeHost, Ok()),
    ("5", {}, FakeHost, DRIFT),
    ("10 ", {}, FakeHost, Ok()),
    ("20", {}, FakeHost, Drift("kernel.a: 20 → 10", "change")),
    ("20", {"at_least": True}, FakeHost, Ok()),
    ("10", {"at_least": True}, FakeHost, Ok()),
    ("5", {"at_least": True}, FakeHost, DRIFT),
    ("5", {"optional": True}, FakeHost, DRIFT),
    ("5", {"optional": True}, ReadOnly, Ok()),
    ("5", {}, ReadOnly, DRIFT),
    (None, {}, FakeHost, Blocked),
    (None, {"optional": True}, FakeHost, Ok()),
    (None, {"module": "br_netfilter"}, FakeHost, Later("the kernel module br_netfilter")),
    (None, {"module": "br_netfilter", "optional": True}, FakeHost, Later),
    (None, {"module": "loaded"}, FakeHost, Blocked),
    (None, {"module": "loaded", "optional": True}, FakeHost, Ok()),
)


@pytest.mark.parametrize(("present", "fields", "kind", "wanted"), SYSCTLS)
def test_the_sysctl_check_returns_the_expected_result(
    present: str | None, fields: dict[str, object], kind: type[FakeHost], wanted: type | Check
) -> None:
    host = kind()
    host.modules.add("loaded")
    if present is not None:
        host.sysctls["kernel.a"] = present
    found = check(sysctl(**fields), host)
    assert isinstance(found, wanted) if isinstance(wanted, type) else found == wanted
    assert host.changes == []


def test_a_sysctl_converges_and_undo_restores_it() -> None:
    host = FakeHost()
    host.sysctls["kernel.a"] = "5"
    assert converges(sysctl(), host) == DRIFT


# --- waiting -----------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Third:
    """A condition that is met at the third poll. If `error` is set, the first poll raises it."""

    error: errors.KubebootError | None = None
    looks: int = 0
    sentence: str = "the third look"
    deadline: float = 5.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        self.looks += 1
        if self.error and self.looks < 2:
            raise self.error
        return None if self.looks >= 3 else f"look {self.looks}"

    def explain(self, view: View) -> str:
        return ""


TOKEN: Key[str] = Key("token")


def wait(condition: Third, needs: frozenset[Key[str]] = frozenset()) -> waits.Await:
    return waits.Await(id="w", title="Wait", on="cp-1", condition=condition, consumes=needs)


class Nowhere:
    """A journal that asserts that there is nothing to undo."""

    def record_undo(self, step: str, changes: tuple[object, ...]) -> None:
        assert changes == ()


class NoWaiting:
    """A run's stop event whose waits return immediately."""

    def wait(self, seconds: float) -> bool:
        return False

    def is_set(self) -> bool:
        return False


def test_a_wait_finishes_when_the_condition_is_met() -> None:
    condition, host = Third(), FakeHost()
    run = RunContext(Values(), lambda event: None, NoWaiting())  # type: ignore[arg-type]
    found = execute_step(wait(condition), target(host), Nowhere(), run)
    assert found == Drift("wait for the third look", "create")
    assert host.changes == []
    assert execute_step(wait(condition), target(host), Nowhere(), run) is None


@dataclasses.dataclass
class OnlyThird(Third):
    """A condition on a busy machine, which is met at the third poll but not at the fourth."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return super().unmet_reason(view, values) if self.looks < 3 else "it is busy again"


def test_a_condition_that_was_met_is_not_checked_again_immediately() -> None:
    run = RunContext(Values(), lambda event: None, NoWaiting())  # type: ignore[arg-type]
    found = execute_step(wait(OnlyThird()), target(FakeHost()), Nowhere(), run)
    assert found == Drift("wait for the third look", "create")


def test_a_dry_run_reports_a_pending_wait_if_the_api_or_an_input_is_not_available_yet() -> None:
    unreachable = wait(Third(NoApiServer("no API")))
    assert check(unreachable, FakeHost()) == Drift("wait for the third look", "create")
    unknown = Third()
    assert isinstance(check(wait(unknown, frozenset({TOKEN})), FakeHost()), Drift)
    assert unknown.looks == 0


def test_an_error_other_than_unavailability_is_raised() -> None:
    with pytest.raises(CommandFailed):
        check(wait(Third(CommandFailed("ip: bad argument"))), FakeHost())
