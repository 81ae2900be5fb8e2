"""On the local machine, the checks of one preflight run share the results of their commands."""

from __future__ import annotations

from collections.abc import Iterator
from unittest import mock

import pytest

from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import local
from kubeboot.host.command import Result
from kubeboot.host.model import Facts
from kubeboot.preflight import checks
from kubeboot.preflight.model import Finding, PreflightContext, on_member

pytestmark = pytest.mark.needs("linux")


@on_member("same")
def report_units_twice(context: PreflightContext) -> Iterator[Finding]:
    for _ in range(2):
        yield from (Finding(unit, "", "") for unit in context.host.active_units())


def test_a_result_is_reused_within_a_run_but_not_by_the_next_run() -> None:
    units = ("first.service", "second.service")
    results = [Result(0, f"{unit} loaded active running\n".encode(), b"") for unit in units]
    node = NodeSettings("cp-1", "192.0.2.11", "control_plane")
    with mock.patch.object(local, "run", side_effect=results):
        context = PreflightContext(ClusterSpec(), node, Facts("cp-1"), local.LocalView())
        for unit in units:
            assert [each.name for each in checks.run_checks(context, [report_units_twice])] == [unit, unit]
