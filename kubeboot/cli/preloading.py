"""Imports the slow modules of a command while it waits for its first login, or for Ansible."""

from __future__ import annotations

import importlib
import sys
import types
from collections.abc import Mapping

import click

_ALWAYS = ("config.loader", "fleet.access.admin_api", "kube.clients.http_backend")
_BY_COMMAND: Mapping[str, tuple[str, ...]] = {
    "doctor": ("fleet.examine",),
    "plan": ("fleet.up.plan", "cli.output.reporters"),
    "status": ("actions.health.status",),
    "up": ("fleet.up.apply",),
    "upgrade plan": ("fleet.upgrade.preview",),
}


def import_paramiko() -> None:
    """Import paramiko without invoke, which takes twice as long, and is needed only for `Match exec`."""
    if "invoke" in sys.modules:
        return
    stand_in = sys.modules["invoke"] = types.ModuleType("invoke")
    try:
        importlib.import_module("paramiko")
    finally:
        del sys.modules["invoke"]
    vars(stand_in)["__getattr__"] = lambda name: getattr(importlib.import_module("invoke"), name)


def preload(ctx: click.Context) -> None:
    import_paramiko()
    for module in (*_ALWAYS, *_BY_COMMAND.get(ctx.command_path.partition(" ")[2], ())):
        importlib.import_module(f"kubeboot.{module}")
