"""A new dangerous right of Cilium is refused, and one that it already has is left to the user."""

from __future__ import annotations

import functools
import re
from typing import Any

import pytest
import yaml

from kubeboot.cluster.cilium import new_rights
from kubeboot.config import cilium_precautions
from kubeboot.config.cilium import OPTIONS
from tests.cluster.cilium.test_cilium_rendering import addon, setting
from tests.fakes.datacentre import cilium, clusters
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import NEW, SINGLE, SMALL, Cluster, Report
from tests.fleet.test_cilium_operations import back_up, join

pytestmark = [pytest.mark.sim, pytest.mark.slow]
BGP, L2 = {"bgpControlPlane": {"enabled": True}}, {"l2announcements": {"enabled": True}}
LEASES, SECRETS = "write leases.coordination.k8s.io", "read secrets in kube-system"
BGP_ROLE = "cilium-bgp-control-plane-secrets"


@pytest.fixture
def cluster() -> Cluster:
    return clusters.created(SINGLE, **cilium.SETTINGS)


def with_unchecked_bgp(machines: str) -> Cluster:
    """Return a cluster that got BGP before kubeboot had safe values or the check."""
    cluster = clusters.created(machines, **cilium.SETTINGS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cilium_precautions, "PRECAUTIONS", ())
        patch.delitem(OPTIONS, "acceptedRights")
        patch.setattr(new_rights, "refuse", lambda *_: None)
        cluster.run("up", addon(values=BGP))
    cluster.centre.renderings.clear()
    return cluster


@functools.cache
def _undecided() -> tuple[Cluster, Report]:
    cluster = with_unchecked_bgp(SINGLE)
    return cluster, cluster.run("up")


def undecided() -> tuple[Cluster, Report]:
    """Return such a cluster after the first `up` that has the check, and the report of that run."""
    cluster, report = _undecided()
    return cluster.fork(), report


def bgp_namespaces(cluster: Cluster) -> set[str]:
    roles = (each["metadata"] for each in cluster.store.list("roles"))
    readable = (each["namespace"] for each in roles if each["name"] == BGP_ROLE)
    return {setting(cluster, "bgp-secrets-namespace"), *readable}


def line(report: Report, field: str) -> Any:
    return yaml.safe_load(re.findall(f"`({field}: [^`]*)`", report.last["message"] + report.last["hint"])[0])


def require_decision(report: Report) -> None:
    assert (report.code, report.last["reason"]) == (1, "KB_DECISION") and SECRETS in report.last["message"]


def test_bgp_gets_a_namespace_for_its_secrets(cluster: Cluster) -> None:
    cluster.run("up", addon(values=BGP)).require_success()
    assert not cluster.run("up").require_success().changed
    cluster.run("up", addon(values={"debug": {"enabled": True}})).require_success()
    assert bgp_namespaces(cluster) == {"cilium-secrets"}


@pytest.mark.parametrize("command", ["up --yes --ignore-preflight-errors=all", "plan", "addon enable cilium"])
def test_a_new_right_is_refused(cluster: Cluster, command: str) -> None:
    report = cluster.run(command, {**cilium.SETTINGS, **addon(values=L2)})
    report.require_refusal("KB_ADDON", LEASES, "l2announcements.enabled", "scheduler")


@pytest.mark.parametrize("is_managed", [True, False])
def test_no_cluster_is_created_with_it(is_managed: bool) -> None:
    settings = {**cilium.SETTINGS, **addon(values={"annotateK8sNode": True}, managed=is_managed)}
    Cluster(DataCentre(), SMALL).run("up", settings).require_refusal("KB_ADDON", "write nodes/status")


def test_the_printed_line_accepts_it_until_it_is_withdrawn(cluster: Cluster) -> None:
    accepted = line(cluster.run("up", addon(values=L2)), "acceptedRights")
    cluster.run("up", addon(values=L2, **accepted)).require_success()
    assert not cluster.run("up").require_success().changed
    more = cluster.run("up", addon(values={"annotateK8sNode": True}))
    assert line(more, "acceptedRights") == {"acceptedRights": [LEASES, "write nodes/status"]}
    assert cluster.run("up", addon(acceptedRights=None)).last["reason"] == "KB_DECISION"


def test_a_running_cilium_keeps_its_rights_and_every_report_names_them() -> None:
    unchecked, report = undecided()
    require_decision(report)
    assert not report.changed and not unchecked.centre.renderings
    assert unchecked.run("plan").code == 10
    assert any(SECRETS in each for each in unchecked.run("doctor").findings.values())
    require_decision(unchecked.run_on("cp-1", "init"))
    require_decision(unchecked.run("up", addon(values={"debug": {"enabled": True}}, version="1.21.0")))
    assert (setting(unchecked, "debug"), bgp_namespaces(unchecked)) == ("true", {"kube-system"})
    refusal = unchecked.run("up", addon(values=L2))
    refusal.require_refusal("KB_ADDON", LEASES)
    assert SECRETS not in refusal.last["message"]


@pytest.mark.parametrize("choice", ["accept", "move", "hand over"])
def test_each_choice_ends_the_failure(choice: str) -> None:
    unchecked, report = undecided()
    options = {
        "accept": line(report, "acceptedRights"),
        "move": {"values": line(report, "bgpControlPlane")},
        "hand over": {"managed": False},
    }
    unchecked.run("up", addon(**options[choice])).require_success()
    assert not unchecked.run("up").require_success().changed
    assert bgp_namespaces(unchecked) == {"cilium-secrets" if choice == "move" else "kube-system"}
    assert (SECRETS in unchecked.run("addon show cilium").require_success().text) == (choice == "accept")
    assert len(unchecked.centre.renderings) == (choice == "move")


def test_taking_it_back_moves_no_secrets_that_the_other_tool_may_use(cluster: Cluster) -> None:
    cluster.run("up", addon(managed=False)).require_success()
    cluster.run("up", addon(values=BGP)).require_success()
    cluster.run("up", addon(managed=True, values=BGP)).require_refusal("KB_ADDON", SECRETS, "cilium-secrets")


@pytest.mark.long
def test_other_operations_do_not_wait_for_the_decision() -> None:
    unchecked = with_unchecked_bgp(SMALL)
    for name in ("w-2", "cp-2"):
        join(unchecked.fork(), name).require_success()
    restore = back_up(unchecked)
    unchecked.run("down --yes").require_success()
    unchecked.run(restore).require_success()
    unchecked.run(f"upgrade apply {NEW} --yes").require_success()
    require_decision(unchecked.run("up"))
    assert bgp_namespaces(unchecked) == {"kube-system"} and not unchecked.centre.renderings
