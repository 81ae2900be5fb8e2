"""Imports that are started early, or left out."""

from __future__ import annotations

import importlib.util
import subprocess
import sys

import pytest

from kubeboot.cli import preloading
from kubeboot.cli.effects import EFFECTS

_MATCH_EXEC = """
import sys
from kubeboot.cli import preloading
preloading.import_paramiko()
import paramiko
assert "invoke" not in sys.modules
assert paramiko.SSHConfig.from_text("Match exec true\\n User ops").lookup("cp-1")["user"] == "ops"
"""


def test_the_table_names_existing_commands_and_modules() -> None:
    for command, modules in preloading._BY_COMMAND.items():
        assert command in EFFECTS and all(importlib.util.find_spec(f"kubeboot.{each}") for each in modules)


@pytest.mark.slow
def test_invoke_is_imported_only_when_paramiko_needs_it() -> None:
    subprocess.run((sys.executable, "-c", _MATCH_EXEC), stdin=subprocess.DEVNULL, check=True)
