"""kubeadm's commands and flags, read from its help pages or from the committed list of them."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

LIST = Path(__file__).parents[1] / "golden" / "kubeadm-commands.txt"
_FLAG = re.compile(r"^ {2,6}(?:(-\w), )?(--[\w-]+)(?: (\S+))?  ", re.MULTILINE)


def describe(program: Path, *path: str, inherited: Sequence[str] = ()) -> Iterator[str]:
    """Yield a line for each command, such as ``kubeadm reset: -f --force --config=string``."""
    page = subprocess.run([program, *path, "--help"], capture_output=True, text=True, check=True).stdout
    flags = [
        name + (f"={kind}" if kind else "")
        for short, long, kind in _FLAG.findall(page.partition("\nFlags:\n")[2])
        for name in (short, long)
        if name
    ]
    yield " ".join([" ".join(("kubeadm", *path)) + ":", *(flag for flag in flags if flag not in inherited)])
    for line in page.partition("\nAvailable Commands:\n")[2].partition("\n\n")[0].splitlines():
        yield from describe(program, *path, line.split()[0], inherited=inherited or flags)


def commands() -> dict[str, list[str]]:
    """Return the flags of each command in the list. Those of the empty name apply to all commands."""
    lines = (line.removeprefix("kubeadm").partition(":") for line in LIST.read_text().splitlines())
    return {name.strip(): flags.split() for name, _, flags in lines}
