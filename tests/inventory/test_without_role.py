"""Hosts of an inventory that have no role are reported."""

from __future__ import annotations

import json

import pytest

from tests.fakes.datacentre.centre import DataCentre, Result

pytestmark = pytest.mark.sim

SITE = {
    "masters": {"hosts": ["cp-1"]},
    "workers": {"hosts": ["w-1"]},
    "k8s_cluster": {"children": ["masters", "workers"]},
    "ungrouped": {"hosts": ["bastion"]},
}
CONTROL_PLANE = {"kube_control_plane": {"children": ["masters"]}}
WORKERS = {"kube_node": {"children": ["workers"]}}


def plan(groups: object) -> Result:
    centre = DataCentre()
    return centre.run(f"plan -i {centre.write('hosts.json', json.dumps(groups))}")


def test_the_error_lists_the_hosts_and_the_lines_for_both_roles() -> None:
    result = plan(SITE)
    assert result.code
    assert "cp-1 (in k8s_cluster, masters), w-1 (in k8s_cluster, workers)\n" in result.err
    assert "`[kube_control_plane:children]` and `masters`" in result.err
    assert "`[kube_node:children]` and `workers`" in result.err


def test_a_run_warns_once_of_a_worker_that_it_ignores() -> None:
    [line] = (each for each in plan(SITE | CONTROL_PLANE).err.splitlines() if "no role" in each)
    assert line.startswith(
        "warning: these hosts have no role, and are ignored: w-1 (in k8s_cluster, workers)"
    )
    assert "`[kube_node:children]` and `workers`" in line


def test_other_hosts_of_a_site_are_only_a_note() -> None:
    result = plan(SITE | CONTROL_PLANE | WORKERS | {"databases": {"hosts": ["db"]}})
    assert "note: these hosts have no role, and are ignored: db (in databases)\n" in result.err
