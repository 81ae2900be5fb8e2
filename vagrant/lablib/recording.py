"""Record the screens of `kubeboot up` in tmux on a lab's empty machines, and draw one as docs/up.svg."""

from __future__ import annotations

import argparse
import io
import json
import os
import re
import shlex
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

from kubeboot import errors
from lablib import machine_inventory, machine_state, tools

TOP = Path(__file__).parents[2]
COLUMNS, ROWS = 100, 60
_AS_USER = ("unshare", "--map-user=nobody")
"""Root's lock file, cache and logs would be outside of the temporary home directory."""
_LAB_WARNING = re.compile(r"warning: .*: (CgroupV1|Resolver): ")
_SVG = """\
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">
<style>
text {{ font: {char_height}px Menlo, "DejaVu Sans Mono", Consolas, monospace }}
{styles}
</style>
<defs>{lines}</defs>
{chrome}
<g transform="translate({terminal_x}, {terminal_y})">{backgrounds}{matrix}</g>
</svg>
"""
"""rich's own template loads a font from another site."""


def main() -> None:
    """Record if a lab is named, and draw the middle one of the screens that have the wanted text."""
    parser = argparse.ArgumentParser(prog="vagrant/record-up", description=__doc__)
    parser.add_argument("recording", type=Path, help="the file with all screens")
    parser.add_argument("--name", help="record in this lab; without it, draw from an existing recording")
    parser.add_argument("--showing", default="signing key", metavar="TEXT", help="what the screen must show")
    given = parser.parse_args()
    try:
        if given.name:
            given.recording.write_text(json.dumps(record(machine_state.require(given.name))))
        screens = [each for each in json.loads(given.recording.read_text()) if given.showing in each]
    except (errors.KubebootError, OSError) as error:
        raise SystemExit(f"error: {error}") from None
    if not screens:
        raise SystemExit(f"error: no screen shows `{given.showing}`; choose another text with --showing")
    (TOP / "docs/up.svg").write_text(draw(screens[len(screens) // 2]), encoding="utf-8")


def record(lab: machine_state.Lab) -> list[str]:
    """Create a cluster, and return the screens with their colour codes."""
    tools.need("tmux")
    logins = machine_inventory.inventory(lab, lab.ssh_config.read_text())["_meta"]["hostvars"]
    first, *others = (f"--{each.role.replace('_', '-')} vagrant@{each.address}" for each in lab.machines)
    machines = f"{first} \\\n    {' '.join(others)}"
    with tempfile.TemporaryDirectory() as home:
        variables = (
            *(f"HOME={home}", f"PATH={os.defpath}", f"PYTHONPATH={TOP}", "LANG=C.UTF-8", "TERM=screen"),
            f"KUBEBOOT_SSH_KEY={logins['cp-1']['ansible_ssh_private_key_file']}",
            f"KUBEBOOT_BUNDLE={lab.directory / 'share' / machine_state.BUNDLE}",
        )
        up = shlex.join(("env", "-i", *variables, *_AS_USER, sys.executable, "-m", "kubeboot", "up"))
        tools.run(("sh", "-c", f"{up} {machines} --dry-run --accept-new-host-keys"), cwd=Path(home))
        prompt = shlex.join(("printf", r"\033[1m$ kubeboot up %s\033[0m\n", machines))
        return watch(f"{prompt}; {up} {machines}", Path(home))


def watch(script: str, directory: Path) -> list[str]:
    """Run a shell script in a tmux server of its own, and capture two screens a second."""
    tmux = ("tmux", "-u", "-f", os.devnull, "-S", str(directory / "tmux"))
    shell = ("sh", "-c", f"{script}; echo $? >status; read line")
    tools.run((*tmux, "new-session", "-d", f"-x{COLUMNS}", f"-y{ROWS}", *shell), cwd=directory)
    screens, status, has_ended = [], directory / "status", False
    try:
        while not has_ended:
            has_ended = status.exists()
            time.sleep(0.5)
            screens.append(tools.run((*tmux, "capture-pane", "-e", "-p")).rstrip())
    finally:
        tools.run((*tmux, "kill-session"))
    if status.read_text() != "0\n":
        raise SystemExit(f"{screens[-1]}\nerror: the recorded command failed")
    return screens


def draw(screen: str) -> str:
    """Return a picture of a terminal window with this content."""
    console = Console(file=io.StringIO(), width=COLUMNS, record=True)
    console.print(*without_lab_warnings(Text.from_ansi(screen)), sep="\n")
    return console.export_svg(title="", theme=MONOKAI, code_format=_SVG, unique_id="up")


def without_lab_warnings(screen: Text) -> Iterator[Text]:
    """Yield the rows, except those of the wrapped warnings that the lab's containers cause."""
    continues = False
    for row in screen.split():
        if continues or _LAB_WARNING.match(row.plain):
            continues = len(row) >= COLUMNS - 1  # tmux drops a space at the end of a row.
        else:
            yield row
