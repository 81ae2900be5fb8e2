"""The one-time steps, and the commands that meet a cluster before them."""

from __future__ import annotations

import re

import pytest

from kubeboot.components.network import firewall
from tests.fakes.datacentre import clusters, earlier
from tests.migrations import unnumbered

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_dedicated_machines_are_migrated_once() -> None:
    cluster = clusters.created(clusters.DEDICATED)
    unnumbered.forget(cluster.centre)
    report = cluster.run("up").require_success()
    assert set(unnumbered.numbers(cluster.centre, cluster.machines).values()) == {2}
    assert not report.disruptions
    assert "migrate/" not in cluster.run("plan").require_success().out


def test_a_skipped_phase_does_not_let_the_number_pass_a_migration() -> None:
    cluster = clusters.created(clusters.SMALL)
    unnumbered.forget(cluster.centre)
    cluster["cp-1"].nft.append(("ip", "kubeboot-first-start"))
    cluster.run("up --skip-phases cluster,packet-rules,dns").require_success()
    assert unnumbered.numbers(cluster.centre, cluster.machines) == {"cp-1": 2, "w-1": 2, "cluster": 1}
    assert ("ip", "kubeboot-first-start") not in cluster["cp-1"].nft


def test_a_number_stays_if_one_of_its_steps_fails() -> None:
    cluster = clusters.created(clusters.SMALL)
    unnumbered.forget(cluster.centre)
    cluster["w-1"].leave(firewall.SCRIPT, b"#!/bin/sh\n")
    cluster["w-1"].fail_at(firewall.SCRIPT)
    assert cluster.run("up").states["w-1"] == "failed"
    assert unnumbered.numbers(cluster.centre, cluster.machines) == {"cp-1": 2, "w-1": 1, "cluster": 2}


@pytest.mark.parametrize("has_script", [False, True])
def test_the_firewall_script_of_a_single_join_is_replaced_and_run(has_script: bool) -> None:
    cluster = clusters.created(clusters.SMALL)
    unnumbered.forget(cluster.centre)
    if has_script:
        cluster["w-1"].leave(firewall.SCRIPT, b"#!/bin/sh\n# It opens every table.\n")
    planned = set(re.findall(r"migrate/firewall-\w+", cluster.run("plan").out))
    assert planned == {f"migrate/firewall-{name}" for name in ("script", "unit", "open") if has_script}


def test_doctor_does_not_take_the_notation_of_format_1_for_drift() -> None:
    def drift() -> set[str]:
        findings = cluster.run_on("workstation", "doctor --config cluster.yaml").findings
        return {"Drift-cluster/kubeboot-config", "Drift-control-plane/description"}.intersection(findings)

    cluster = earlier.revived(earlier.V1_4)
    assert drift() == set()
    cluster["cp-2"].remove("/etc/kubernetes/kubeboot-config.yaml")
    assert drift() == {"Drift-control-plane/description"}


def test_a_cluster_without_the_later_protections_is_healthy() -> None:
    earlier.revived(earlier.V1_4).run_on("workstation", "status --config cluster.yaml").require_success()
