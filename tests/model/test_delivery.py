"""Machines download their own files in every command, unless they cannot, or the cluster is set to `push`."""

from __future__ import annotations

import random

import pytest

from kubeboot.host.downloads import Cause
from tests.fakes.datacentre.centre import DataCentre
from tests.model import lifecycle, sequence
from tests.model.estate import Estate
from tests.model.operator import Operator
from tests.model.rules import members
from tests.model.script import Script

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_a_restore_an_upgrade_an_addon_and_a_join_send_nothing() -> None:
    script = lifecycle.stages().extended
    for uplink in (script.centre[name].uplink for name in ("a-cp-1", "a-w-1", "new-cp", "new-w")):
        assert not uplink.received
        assert all(any(part in url for url in uplink.asked) for part in ("kubelet v1.37", "metrics-server"))


@pytest.mark.parametrize(("cause", "attempts"), [("silent", 2), ("no-client", 1)])
def test_a_machine_gives_up_early_and_the_others_go_on(cause: Cause, attempts: int) -> None:
    centre = DataCentre()
    centre["w-1"].uplink.trouble = cause
    result = centre.run(f"up --config {centre.config('cp-1 w-1')}").require_success()
    assert result.text.count("from the workstation") == 1
    assert len(centre["w-1"].uplink.asked) == attempts
    assert not centre["cp-1"].uplink.received


def test_a_cluster_that_stores_no_value_keeps_being_sent_its_files() -> None:
    centre = DataCentre()
    centre.run(f"up --config {centre.config('cp-1', artifacts={'delivery': 'push'})}").require_success()
    centre.run(f"up --config {centre.config('cp-1 w-1')}").require_success()
    assert centre["w-1"].uplink.received and not centre["w-1"].uplink.asked


@pytest.mark.long
def test_an_adoption_can_let_the_machines_download() -> None:
    script = Script("kubeadm")
    script.fleet("adopt", settings={"artifacts": {"delivery": "auto"}}).require_success()
    script.fleet("upgrade apply 1.37").require_success()
    assert script.centre["a-cp-1"].uplink.asked and not script.centre["a-cp-1"].uplink.received


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_the_rule_agrees_with_the_model(seed: int) -> None:
    op = Operator(Estate.of("small", "small"), random.Random(seed), sequence.RULES)  # noqa: S311
    op.apply([members.add_with_any_delivery], op.estate.clusters[0])
    assert op.counts
