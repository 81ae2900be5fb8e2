"""A cluster without format numbers works with the other commands, of which several migrate it."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import PASSPHRASE
from tests.migrations import unnumbered
from tests.model.script import Script

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_a_restore_and_an_upgrade_leave_nothing_to_migrate() -> None:
    script = Script("small")
    machines, names = script.cluster.members, " ".join(script.cluster.members)
    unnumbered.forget(script.centre)
    script.cluster.is_converged = False
    script.fleet(f"backup create old.backup {PASSPHRASE}").require_success()
    assert set(unnumbered.numbers(script.centre, names).values()) == {1}
    script.fleet("up").require_success()
    script.estate.install("a-cp-1")
    script.fleet(f"restore old.backup {PASSPHRASE}", machines).require_success()
    assert set(unnumbered.numbers(script.centre, names).values()) == {2}
    unnumbered.forget(script.centre)
    script.fleet("upgrade apply 1.37").require_success()
    assert set(unnumbered.numbers(script.centre, names).values()) == {2}
