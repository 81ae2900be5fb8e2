"""Imports that are started early."""

from __future__ import annotations

import importlib.util

from kubeboot.cli import preloading
from kubeboot.cli.effects import EFFECTS


def test_the_table_names_existing_commands_and_modules() -> None:
    for command, modules in preloading._BY_COMMAND.items():
        assert command in EFFECTS and all(importlib.util.find_spec(f"kubeboot.{each}") for each in modules)
