"""The watchdog calls only the functions of blocks that last too long."""

from __future__ import annotations

import threading

from kubeboot.host.ssh.watchdog import Watchdog


def test_an_earlier_deadline_wakes_it_and_a_blocking_function_delays_no_other() -> None:
    watchdog, (patient, blocking, late) = Watchdog(), (threading.Event() for _ in range(3))

    def block() -> None:
        blocking.set()
        late.wait()

    with watchdog.watching(3600, patient.set), watchdog.watching(0, block):
        assert blocking.wait(60)
        with watchdog.watching(0.01, late.set):
            assert late.wait(60)
    assert not patient.is_set()


def test_a_block_that_has_ended_is_forgotten() -> None:
    watchdog, ended, later = Watchdog(), threading.Event(), threading.Event()
    with watchdog.watching(0.5, ended.set):
        pass
    with watchdog.watching(0.6, later.set):
        assert later.wait(60)
    assert not ended.is_set()
