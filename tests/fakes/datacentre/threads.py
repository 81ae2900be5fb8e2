"""Deterministic threads in virtual time.

Only one thread runs at a time, until it ends or waits. When all threads wait, the clock jumps forward.
A command therefore takes the same path in every run, and its timeouts cost almost no real time.
"""

from __future__ import annotations

import _thread
import contextvars
import dataclasses
import functools
import math
import queue
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from tests.fakes.deaths import Killed

_READING_POOLS = frozenset({"api", "preflight", "admission", "etcd", "connect", "watch"})
"""The jobs of these pools wait for no other job, so the submitting thread runs them."""
_LONGEST_JUMP = 10.0
_LONGEST_COMMAND = 6 * 3600.0
_sleep, _monotonic, _wait = time.sleep, time.monotonic, threading.Condition.wait


@dataclasses.dataclass(eq=False)
class _Turn:
    """A job that has not started, or a thread that waits at its `gate`."""

    is_ready: Callable[[], bool]
    deadline: float = math.inf
    job: Callable[[], None] | None = None
    gate: Any = None


class Threads:
    """The threads of one command. `tick` is called whenever the clock has advanced."""

    active: Threads | None = None

    def __init__(self, now: float, tick: Callable[[float], None]) -> None:
        self.now, self._end, self._tick = now, now + _LONGEST_COMMAND, tick
        self.is_killed = False
        self.failure: Exception | None = None
        self.running = _thread.get_ident()
        self._turns: list[_Turn] = []
        self._idle_since = now

    def __enter__(self) -> Threads:
        Threads.active = self
        return self

    def __exit__(self, *_: object) -> None:
        self.is_killed = True
        self.block(lambda: len(self._turns) == 1)
        Threads.active = None
        if self.failure:
            raise self.failure

    def note_progress(self) -> None:
        self._idle_since = self.now

    def spawn(self, job: Callable[[], None], is_ready: Callable[[], bool] = lambda: True) -> None:
        self._turns.append(_Turn(is_ready, job=job))

    def block(self, is_ready: Callable[[], bool], seconds: float | None = None) -> bool:
        """Let the other threads run until `is_ready` holds or the time is over."""
        turn = _Turn(is_ready, math.inf if seconds is None else self.now + seconds, gate=threading.Lock())
        turn.gate.acquire()
        self._turns.append(turn)
        following = self._next()
        if following.job:
            _thread.start_new_thread(self._work, (following,))
        else:
            following.gate.release()
        turn.gate.acquire()
        self.running = _thread.get_ident()
        if self.is_killed and seconds is not None:
            raise Killed
        return is_ready()

    def _work(self, turn: _Turn) -> None:
        self.running = _thread.get_ident()
        while turn.job:
            turn.job()
            turn = self._next()
        turn.gate.release()

    def _next(self) -> _Turn:
        while True:
            for turn in self._turns:
                if turn.deadline <= self.now or turn.is_ready():
                    self._turns.remove(turn)
                    return turn
            # Sleeps get longer while nothing happens, so that a timeout takes few polls.
            earliest = self.now + min((self.now - self._idle_since) / 3, _LONGEST_JUMP)
            self.now = max(min(turn.deadline for turn in self._turns), earliest)
            try:
                assert self.now < self._end, "the command hangs"
                self._tick(self.now)
            except Exception as error:
                self.failure, self.is_killed = self.failure or error, True


def _own() -> Threads | None:
    """Return the scheduler of the calling thread. The test runner's own threads have none."""
    threads = Threads.active
    return threads if threads and threads.running == _thread.get_ident() else None


def sleep(seconds: float) -> None:
    if threads := _own():
        threads.block(lambda: False, seconds)
    else:
        _sleep(seconds)


def monotonic() -> float:
    return threads.now if (threads := _own()) else _monotonic()


def _wait_for_condition(condition: Any, timeout: float | None = None) -> bool:
    if not (threads := _own()):
        return _wait(condition, timeout)
    waiter = threading.Lock()
    waiter.acquire()
    condition._waiters.append(waiter)
    saved = condition._release_save()
    try:
        return threads.block(lambda: not waiter.locked(), timeout)
    finally:
        condition._acquire_restore(saved)
        if waiter.locked():
            condition._waiters.remove(waiter)


def _job(future: Future[Any], call: Callable[[], object]) -> None:
    try:
        future.set_result(contextvars.Context().run(call))
    except BaseException as error:
        future.set_exception(error)


def _submit(pool: Any, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
    future: Future[Any] = Future()
    unfinished, admitted = vars(pool).setdefault("unfinished", []), vars(pool).setdefault("admitted", set())
    unfinished.append(future)
    admitted.update(unfinished[: pool._max_workers][-1:])

    def run() -> None:
        if future.set_running_or_notify_cancel():
            _job(future, lambda: function(*arguments, **options))
        unfinished.remove(future)
        admitted.discard(future)
        admitted.update(unfinished[: pool._max_workers][-1:])

    if pool._thread_name_prefix in _READING_POOLS:
        run()
    else:
        Threads.active.spawn(run, functools.partial(admitted.__contains__, future))
    return future


def _shut_down(pool: Any, wait: bool = True, **_: object) -> None:
    if wait and vars(pool).get("unfinished"):
        Threads.active.block(lambda: not pool.unfinished)


def _new_lock() -> Any:
    """kubeboot may wait while it holds one of its own locks, so other threads get it in virtual time."""
    is_own = sys._getframe(1).f_globals["__name__"].startswith("kubeboot.")
    return threading.Semaphore() if is_own else _thread.allocate_lock()


def _get_without_lock(descriptor: Any, instance: Any, _: object = None) -> Any:
    """A cached_property as in Python 3.12."""
    if instance is None:
        return descriptor
    return vars(instance).setdefault(descriptor.attrname, descriptor.func(instance))


REPLACEMENTS = (
    (threading, "Lock", _new_lock),
    (functools.cached_property, "__get__", _get_without_lock),
    (time, "sleep", sleep),
    (time, "monotonic", monotonic),
    (time, "thread_time", lambda: 0.0),
    (threading, "_time", monotonic),
    (threading.Condition, "wait", _wait_for_condition),
    (threading.Thread, "start", lambda thread: Threads.active.spawn(lambda: _job(Future(), thread.run))),
    (queue, "SimpleQueue", queue.Queue),
    (ThreadPoolExecutor, "submit", _submit),
    (ThreadPoolExecutor, "shutdown", _shut_down),
)
