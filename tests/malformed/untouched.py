"""Detect changes to this machine by watching Python's audit events while a command runs."""

from __future__ import annotations

import contextlib
import functools
import gc
import os
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND
_MOVES = frozenset(
    {"os.chmod", "os.chown", "os.link", "os.mkdir", "os.mkfifo", "os.remove", "os.rename", "os.rmdir",
     "os.setxattr", "os.symlink", "os.truncate", "os.unlink", "os.utime", "shutil.rmtree"}
)  # fmt: skip
_ACTS = frozenset({"subprocess.Popen", "os.exec", "os.posix_spawn", "os.system", "os.kill", "socket.connect"})


class _Watch:
    """An audit hook cannot be removed, so there is only one, which records only inside `watched`."""

    def __init__(self) -> None:
        self.seen: list[str] | None = None
        self.others: frozenset[int | None] = frozenset()
        self.allowed: tuple[str, ...] = ()

        def hook(event: str, args: tuple[Any, ...]) -> None:  # Python calls a bound method much more slowly
            if self.seen is not None:
                self._record(event, args)

        sys.addaudithook(hook)

    def _record(self, event: str, args: tuple[Any, ...]) -> None:
        if self.seen is None or threading.get_ident() in self.others:
            return
        if event == "open" and isinstance(args[2], int) and args[2] & _WRITING:
            self._note(event, args[0])
        elif event in _MOVES:
            for path in args[: 2 if event in ("os.rename", "os.link", "os.symlink") else 1]:
                self._note(event, path, *(arg for arg in args[-1:] if isinstance(arg, int) and arg > 0))
        elif event in _ACTS:
            self.seen.append(f"{event} {args[1] if event == 'subprocess.Popen' else args[-1]}")

    def _note(self, event: str, path: object, *folder: int) -> None:
        if isinstance(path, int):  # a file descriptor: the open() call was already checked
            return
        above = str(Path(f"/proc/self/fd/{folder[0]}").resolve()) if folder else str(Path.cwd())
        text = os.path.normpath(os.path.join(above, os.fsdecode(path)))  # type: ignore[arg-type]  # noqa: PTH118
        if self.seen is not None and text != os.devnull and not text.startswith(self.allowed):
            self.seen.append(f"{event} {text}")


_the_watch = functools.cache(_Watch)  # created on first use, because the hook slows down all later tests


@contextlib.contextmanager
def watched(*allowed: Path) -> Iterator[list[str]]:
    """Yield a list of the changes outside `allowed`, the started processes and the connections.

    Bytecode caching is disabled meanwhile, because Python itself writes those files when it first imports a
    module. Threads that already exist are ignored: they are servers of other tests, which exit on their own
    schedule. The garbage collector pauses, because it deletes the temporary directories of earlier tests.
    """
    watch = _the_watch()
    found: list[str] = []
    watch.others = frozenset(each.ident for each in threading.enumerate()) - {threading.get_ident()}
    gc.disable()
    watch.seen, watch.allowed = found, tuple(str(path) for path in allowed)
    compiles, sys.dont_write_bytecode = sys.dont_write_bytecode, True
    try:
        yield found
    finally:
        watch.seen, sys.dont_write_bytecode = None, compiles
        gc.enable()
