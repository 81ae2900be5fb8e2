"""Imports the slow modules of a command while it waits for its first login, or for Ansible."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping

import click

from kubeboot.cli import lazy_imports

_ALWAYS = ("host.ssh.host", "config.loader", "kube.clients.http_backend")
_BY_COMMAND: Mapping[str, tuple[str, ...]] = {
    "doctor": ("operations.doctor.over_ssh",),
    "plan": ("operations.up.plan", "cli.output.reporters"),
    "up": ("operations.up.apply",),
    "upgrade plan": ("operations.upgrade.preview",),
}
"""The commands that need most of what these modules import lazily."""


def preload(ctx: click.Context, is_over: Callable[[], bool]) -> None:
    """Import one module after another. Those of the command are imported only until the wait `is_over`."""
    for name in _ALWAYS:
        importlib.import_module(f"kubeboot.{name}")
    names = _BY_COMMAND.get(ctx.command_path.partition(" ")[2], ())
    for _ in lazy_imports.resolve([f"kubeboot.{name}" for name in names]):
        if is_over():
            return
