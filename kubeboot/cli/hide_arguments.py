"""Remove secrets from this process's arguments and environment, which other users can read in /proc.

Linux serves /proc/PID/cmdline and environ from the process's memory, and reports the addresses in
/proc/self/stat. Python has its own copies, so overwriting that memory is safe. The write goes through
/proc/self/mem, where the kernel checks the address, so a wrong address causes an error and not a crash.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

_TOKEN = re.compile(rb"(?<![a-z0-9])[a-z0-9]{6}\.[a-z0-9]{16}(?![a-z0-9])")
_OPTION = re.compile(rb"(?:--(?:token|certificate-key)[=\0]|KUBEBOOT_(?:TOKEN|CERTIFICATE_KEY)=)([^\0]+)")
_ARGUMENTS = 48
"""The number of the arg_start field in /proc/self/stat; arg_end, env_start and env_end follow (proc(5))."""


def blank() -> bool:
    """Overwrite every token and key in this process's arguments and environment. Return False on failure."""
    try:
        with open("/proc/self/stat", encoding="latin-1") as stat:  # noqa: PTH123 - pathlib would slow --help
            areas = _areas(stat.read())
        for start, end in areas:
            _blank_area(start, end)
    except (OSError, ValueError, IndexError):
        return False
    return True


def _find_secrets(memory: bytes) -> Iterable[tuple[int, int]]:
    """Yield the positions of secrets in a NUL-separated list of arguments or variables."""
    yield from (m.span() for m in _TOKEN.finditer(memory))
    yield from (m.span(1) for m in _OPTION.finditer(memory))


def _areas(stat: str) -> tuple[tuple[int, int], tuple[int, int]]:
    fields = stat[stat.rindex(")") + 2 :].split()
    first = _ARGUMENTS - 3
    arg_start, arg_end, env_start, env_end = (int(f) for f in fields[first : first + 4])
    return (arg_start, arg_end), (env_start, env_end)


def _blank_area(start: int, end: int) -> None:
    with open("/proc/self/mem", "r+b", buffering=0) as memory:  # noqa: PTH123
        memory.seek(start)
        area = memory.read(end - start) if end > start else b""
        for first, last in _find_secrets(area or b""):
            memory.seek(start + first)
            memory.write(b"*" * (last - first))
