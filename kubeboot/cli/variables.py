"""Decides which flags have a variable. An exported variable reaches every command, so it has one meaning."""

from __future__ import annotations

import click

PREFIX = "KUBEBOOT"
_ONLY_TYPED = frozenset((
    "--help", "--version",
    # A forgotten variable must not waive a guard.
    "--force", "--force-unmount", "--keys-from", "--new-cluster", "--plan", "--remove", "--start-without",
    # It belongs with `up --control-plane`.
    "--worker",
    # The same flag means something else in other commands, which have the variable.
    "access issue --role", "addon import --namespace", "addon import --set", "bundle create --from",
    "bundle create --to", "cloud-init --bundle", "cloud-init --bundle-key", "kubeconfig --context",
    "plan --control-plane", "plan --out", "up --control-plane",
))  # fmt: skip


def name_of(command: str, option: click.Option) -> str | None:
    """Return the variable that sets an option of a command such as `bundle create`, if there is one."""
    is_only_typed = any(flag in _ONLY_TYPED or f"{command} {flag}" in _ONLY_TYPED for flag in option.opts)
    return f"{PREFIX}_{option.name}".upper() if option.allow_from_autoenv and not is_only_typed else None
