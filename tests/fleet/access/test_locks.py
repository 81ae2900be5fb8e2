"""Machine locks: a slow lock does not block the others, and the number of locks is limited."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kubeboot.fleet.access import locks as fleet_locks
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Machine
from tests.fakes.fleet import role_of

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


def test_a_run_locks_no_more_than_the_maximum_number_of_machines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fleet_locks, "MAX_MACHINES", 2)
    held: list[str] = []

    @dataclasses.dataclass
    class Locked:
        name: str

        @contextlib.contextmanager
        def lock(self, path: str, holder: str) -> Iterator[None]:
            held.append(self.name)
            yield

    people = [_lockable(Locked(name)) for name in ("cp-1", "w-2", "w-1", "w-3")]
    with fleet_locks.Locks(people[0], "up") as locks:
        assert held == []
        refused = locks.lock_all(people)
        assert held == ["cp-1", "w-2", "w-1"]
    assert {name: error.reason for name, error in refused.items()} == {"w-3": "KB_FLEET_SIZE"}
