"""Imports the slow modules of a command while it waits for its first login, or for Ansible."""

from __future__ import annotations

import importlib
from collections.abc import Mapping

import click

_ALWAYS = ("config.loader", "fleet.access.admin_api", "kube.clients.http_backend")
_BY_COMMAND: Mapping[str, tuple[str, ...]] = {
    "doctor": ("fleet.doctor",),
    "plan": ("fleet.up.plan", "cli.output.reporters"),
    "status": ("actions.status.status",),
    "up": ("fleet.up.apply",),
    "upgrade plan": ("fleet.upgrade.preview",),
}


def preload(ctx: click.Context) -> None:
    importlib.import_module("paramiko")
    for module in (*_ALWAYS, *_BY_COMMAND.get(ctx.command_path.partition(" ")[2], ())):
        importlib.import_module(f"kubeboot.{module}")
