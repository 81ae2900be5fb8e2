"""The pytest and Hypothesis configuration for all test suites."""

from __future__ import annotations

import contextlib
import fcntl
import gc
import itertools
import os
import threading
import time
from collections.abc import Callable, Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from kubeboot.base import retries, system, waiting
from tests.runner import WORKERS

# Test machines are busy with other work, so the duration of an example says nothing about the code.
TIMELESS = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("drawn", TIMELESS)
settings.register_profile("same", TIMELESS, derandomize=True)
settings.load_profile("same")  # the same code gives the same result; --chaos draws random examples

# Hypothesis also draws examples from constants of loaded modules, which depend on the earlier tests.
providers.is_local_module_file = lambda path: False

# No test, and no process that a test starts, may find the developer's own clusters.
os.environ["KUBECONFIG"] = os.devnull
os.environ["KUBERC"] = "off"
# Commands of simulated Linux machines run in this process, even on macOS.
system.PLATFORM = "linux"

_monotonic = time.monotonic
_numbers = itertools.count()

pytest_plugins = ["pytester", "tests.selection", "tests.needs", "tests.fakes.caches", "tests.fakes.fixtures"]

# Seconds for each test with one of these marks. pyproject.toml has the default.
# A long test may first have to compile several versions of Kubernetes.
TIMEOUTS = {"cluster": 1200, "long": 5400, "upstream": 5400, "vm": 7200, "chaos": 6 * 3600}


@pytest.hookimpl(tryfirst=True)  # before xdist reads its options
def pytest_cmdline_main(config: pytest.Config) -> None:
    """Run pytest without arguments on all cores."""
    is_bare = set(config.invocation_params.args) <= {"-q", "-v", "-x"} and not os.environ.get(
        "PYTEST_ADDOPTS"
    )
    if is_bare and not hasattr(config, "workerinput"):
        config.option.numprocesses = WORKERS
        config.option.dist = "worksteal"


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--chaos"):
        settings.load_profile("drawn")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("--timeout") is not None:
        return
    for item in items:
        limits = [TIMEOUTS[mark.name] for mark in item.iter_markers() if mark.name in TIMEOUTS]
        if limits and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(max(limits)))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let one xdist worker compile each test module, while the others wait for its bytecode."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as source:
        with contextlib.suppress(OSError):  # NFS locks only files that are open for writing
            fcntl.flock(source, fcntl.LOCK_EX)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from the tests and their imports, which live until exit."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(300_000)
        gc.enable()


@pytest.fixture
def tally(record_property: Callable[[str, object], None]) -> Callable[[int, int], None]:
    """Return a function that records how many cases passed, for the summary table of a --chaos run."""

    def count(held: int, of: int) -> None:
        record_property("tally", (held, of))

    return count


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if not config.getoption("--chaos"):
        return
    rows = [
        (report.nodeid.rpartition("::")[2], *value, report.duration)
        for reports in terminalreporter.stats.values()
        for report in reports
        for name, value in getattr(report, "user_properties", ())
        if name == "tally" and report.when == "call"
    ]
    terminalreporter.section("chaos: how many of how many held")
    for name, held, of, seconds in rows:
        terminalreporter.line(f"{held:6} of {of:6}  {seconds:6.0f} s  {name}")
    terminalreporter.line(f"{sum(row[1] for row in rows):6} of {sum(row[2] for row in rows):6} in all")


class _SkippingClock(waiting.Clock):
    """Skips the pauses between retries. A data centre has its own virtual time."""

    skipped = 0.0

    def now(self) -> float:
        return super().now() + self.skipped

    def pause(self, seconds: float, stop: threading.Event) -> bool:
        if time.monotonic is not _monotonic:
            return super().pause(seconds, stop)
        self.skipped += seconds
        return stop.is_set()


def _has_machines(request: pytest.FixtureRequest) -> bool:
    return any(mark.name in ("cluster", "vm", "upstream") for mark in request.node.iter_markers())


@pytest.fixture(autouse=True)
def _own_state_directory(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Generator[None, None, None]:
    """Hide the developer's host keys and records of `down`, and those of other tests, from a test."""
    with pytest.MonkeyPatch.context() as patch:
        if not _has_machines(request):
            patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.getbasetemp() / f"state-{next(_numbers)}"))
        yield


@pytest.fixture(autouse=True)
def retry_clock(request: pytest.FixtureRequest) -> Generator[waiting.Clock, None, None]:
    """Give each test its own memory of outages. Only tests on machines spend real time between retries."""
    real = retries.CLOCK
    retries.CLOCK = real if _has_machines(request) else _SkippingClock()
    with retries.command():
        yield retries.CLOCK
    retries.CLOCK = real
