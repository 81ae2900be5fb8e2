"""The order in which waiting threads get an SSH channel."""

from __future__ import annotations

import threading
import time

from kubeboot.host.api import PRIORITY
from kubeboot.host.ssh.sessions import PrioritySemaphore, SessionTracker


def test_waiters_are_served_by_priority_and_then_in_arrival_order() -> None:
    slots, order = PrioritySemaphore(1), []

    def use(name: str, urgency: float) -> None:
        PRIORITY.set(urgency)
        with slots.acquire():
            order.append(name)

    threads = [
        threading.Thread(target=use, args=each) for each in (("a", 1.0), ("b", 3.0), ("c", 3.0), ("d", 2.0))
    ]
    with slots.acquire():
        for number, thread in enumerate(threads, 1):
            thread.start()
            while len(slots._waiting) < number:
                time.sleep(0.001)
    for thread in threads:
        thread.join(60.0)
    assert order == ["b", "c", "d", "a"]


def test_concurrent_holders_never_exceed_the_number_of_slots() -> None:
    slots, inside, most = PrioritySemaphore(3), [], []

    def use() -> None:
        for _ in range(50):
            with slots.acquire():
                inside.append(1)
                most.append(len(inside))
                inside.pop()

    threads = [threading.Thread(target=use) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60.0)
    assert max(most) <= 3 and slots._free == 3 and not slots._waiting


class Emptied(list[object]):
    """Simulates another thread taking the last item between the length check and the pop."""

    def __len__(self) -> int:
        return 1


def test_take_shell_returns_none_if_another_thread_took_the_last_shell() -> None:
    sessions = SessionTracker(None, None)  # type: ignore[arg-type]
    sessions._idle_shells = Emptied()  # type: ignore[assignment]
    assert sessions.take_shell() is None
