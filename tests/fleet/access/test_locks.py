"""Machine locks: a slow lock does not block the others, and only those of servers last for a whole run."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kubeboot.base.errors import Occupied
from kubeboot.engine import journal
from kubeboot.fleet.access import locks as fleet_locks
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Machine
from tests.fakes.fleet import role_of
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def _lockable(host: Any) -> ConnectedMachine:
    return ConnectedMachine(Machine(host.name, frozenset({role_of(host.name)})), host, Facts(host.name))


def test_a_slow_lock_on_one_machine_does_not_block_the_others() -> None:
    asked, other = threading.Event(), threading.Event()

    @dataclasses.dataclass
    class Slow:
        name: str

        @contextlib.contextmanager
        def lock(self, path: str, holder: str) -> Iterator[None]:
            if self.name == "w-1":
                asked.set()
                assert other.wait(60.0), "the others wait for it"
            elif self.name == "w-2":
                other.set()
            yield

    lead, slow, quick = (_lockable(Slow(name)) for name in ("cp-1", "w-1", "w-2"))
    with fleet_locks.Locks(lead, "up") as locks, ThreadPoolExecutor(1) as aside:
        waiting = aside.submit(locks.lock, slow)
        assert asked.wait(60.0)
        locks.lock(quick)
        waiting.result()


def test_a_run_keeps_the_locks_of_servers_and_locks_a_worker_during_its_turn() -> None:
    hosts = [FakeHost(name) for name in ("cp-1", "cp-2", "e-1", "lb-1", "w-1", "w-2")]
    machines = [_lockable(host) for host in hosts]

    def held() -> list[str]:
        return [host.name for host in hosts if host.locks]

    with fleet_locks.Locks(machines[0], "up") as locks:
        assert held() == []
        with hosts[-1].lock(journal.LOCK, "kubeboot reset"):
            assert {name: type(error) for name, error in locks.lock_all(machines).items()} == {
                "w-2": Occupied
            }
        assert held() == ["cp-1", "cp-2", "e-1", "lb-1"]
        with locks.turn(machines[4]):
            with locks.turn(machines[4]), locks.turn(machines[1]):
                pass
            assert held() == ["cp-1", "cp-2", "e-1", "lb-1", "w-1"]
        assert held() == ["cp-1", "cp-2", "e-1", "lb-1"]
    assert held() == []
