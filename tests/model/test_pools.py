"""Pools, in a chosen sequence of commands with the checks of the model."""

from __future__ import annotations

import random

import pytest

from tests.fakes.datacentre.centre import PASSPHRASE
from tests.model import facts, sequence
from tests.model.commands import CONTROL_PLANE
from tests.model.operator import Operator
from tests.model.script import Script

pytestmark = [pytest.mark.sim, pytest.mark.long]
POOLS = {each.fact.name[6:]: each.on for each in facts.SETTINGS if each.fact.name.startswith("pools.")}


def test_pools_survive_a_kill_an_intruder_a_restore_and_an_upgrade_until_they_are_removed() -> None:
    script = Script("small")
    script.fleet("up", kill=6, settings={"pools": POOLS})
    script.fleet("up", settings={"pools": POOLS}).require_success()
    sequence.label_a_worker(Operator(script.estate, random.Random(0), ()), script.cluster)  # noqa: S311
    script.fleet(f"backup create pools.backup {PASSPHRASE}").require_success()
    machines = script.cluster.members
    script.estate.install("a-cp-1")
    script.fleet(f"restore pools.backup {PASSPHRASE}", machines).require_success()
    script.fleet("upgrade apply 1.37").require_success()
    script.fleet("up", machines | {script.estate.install("new"): CONTROL_PLANE}).require_success()
    script.fleet("up", settings={"pools": dict.fromkeys(POOLS)}).require_success()
