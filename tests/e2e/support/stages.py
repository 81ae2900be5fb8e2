"""pytest hooks that run the tests of a journey as stages: in order, and each after the one before it."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from tests.e2e.support import failure_logs
from tests.runner import journeys

_FAILED_STAGE = pytest.StashKey[str]()


def _journey(item: pytest.Item) -> pytest.Class | pytest.Module | None:
    """Return the class or module of which this test is a stage. Chaos tests are independent trials."""
    is_stage = item.get_closest_marker("machines") and not item.get_closest_marker("chaos")
    return (item.getparent(pytest.Class) or item.getparent(pytest.Module)) if is_stage else None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """If `-k` selects a stage, also select the stages that prepare its cluster."""
    collected = list(items)
    yield
    if config.option.keyword:
        selected = set(items)
        last = {_journey(item): n for n, item in enumerate(collected) if item in selected and _journey(item)}
        items[:] = [
            item for n, item in enumerate(collected) if item in selected or n < last.get(_journey(item), 0)
        ]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if (journey := _journey(item)) and _FAILED_STAGE in journey.stash:
        pytest.skip(f"the earlier stage {journey.stash[_FAILED_STAGE]} failed")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        if journey := _journey(item):
            journey.stash[_FAILED_STAGE] = item.name
        text = "\n".join((report.longreprtext, report.capstdout, report.capstderr))
        directory = failure_logs.save(item.nodeid, text, item.config.stash.get(failure_logs.RUNNING_LABS, ()))
        report.sections.append(("Logs of this failure", str(directory)))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the duration of each journey, including its lab, beside the estimate in journeys.yaml."""
    groups = terminalreporter.stats.values()
    reports = [each for group in groups for each in group if isinstance(each, pytest.TestReport)]
    for journey in journeys.load():
        if seconds := sum(each.duration for each in reports if journey.contains(each.nodeid)):
            terminalreporter.line(f"{journey.name}: {seconds / 60:.1f} minutes (estimate: {journey.minutes})")
