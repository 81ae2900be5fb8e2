"""Every step of a cluster member belongs to a part, which determines when a staged run executes it."""

from __future__ import annotations

import re
from pathlib import Path

import kubeboot
from kubeboot.config import phases
from kubeboot.plans import parts

OF_OTHER_COMMANDS = {
    "adopt",
    "drill",
    "moved",
    "recover",
    "renew",
    "restore",
    "resume",
    "set-aside",
    "sweep",
    "undo",
    "preflight",
}


def test_every_group_of_steps_has_a_part() -> None:
    top = Path(kubeboot.__file__).parent
    sources = (path.read_text() for name in ("components", "steps") for path in (top / name).rglob("*.py"))
    groups = {group for text in sources for group in re.findall(r'(?:id=|STEP\w* = )f?"([a-z-]+)/', text)}
    assert len(groups) > 15
    assert (groups | set(phases.GROUPS)) - OF_OTHER_COMMANDS - set(parts.GROUPS) == set()
