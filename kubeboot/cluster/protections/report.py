"""Turns the table of protections into the warnings of a restore."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator

from kubeboot.cluster.protections import table
from kubeboot.cluster.protections.state import Comparison, Loss, Update
from kubeboot.config import layers, secret_settings
from kubeboot.engine.events import Notice, UndoneProtection

_FLEET_COMMANDS = ("kubeboot up", "kubeboot certs rotate-ca")


def warnings(data: Comparison, cluster_flags: str = "") -> tuple[UndoneProtection, ...]:
    """Return a warning for each loss. `cluster_flags` select the restored cluster on a workstation.

    Every `up` includes all updates that are certain, because it would apply the other restored settings to
    machines that still have the stricter ones.
    """
    losses = [(name, loss) for name, find in table.PROTECTIONS for loss in find(data)]
    certain = [loss.update for _, loss in losses if loss.update and not loss.condition]
    return tuple(_warning(name, loss, certain, cluster_flags) for name, loss in losses)


def reminder(shown: Iterable[UndoneProtection]) -> Iterator[Notice]:
    """Yield a warning for the end of the run, by which time the list may have scrolled away."""
    if names := ", ".join(dict.fromkeys(each.protection for each in shown if each.certain or each.commands)):
        yield Notice("warning", f"now follow the warnings above about these protections: {names}")


def _warning(name: str, loss: Loss, certain: Iterable[Update], cluster_flags: str) -> UndoneProtection:
    updates = (*certain, loss.update) if loss.update else ()
    settings = layers.merge(*(layers.Layer(each.settings) for each in updates)).data
    flags = dict.fromkeys(flag for each in updates for flag in each.flags)
    commands = tuple(
        f"{each} {cluster_flags}".strip() if each.startswith("kubeboot ") else each
        for each in ((" ".join(("kubeboot up", *flags)),) if updates else loss.commands)
    )
    message = loss.text
    if commands:
        action = f"run {', '.join(f'`{each}`' for each in commands)}"
        if settings:
            # The restore removes the cluster's copy of these settings, so they must be usable as printed.
            shown = secret_settings.hide(settings) if secret_settings.has_password(settings) else settings
            lines = (f"`{key}: {json.dumps(value)}`" for key, value in shown.items())
            hidden = "" if shown == settings else f" with your own text for {secret_settings.HIDDEN},"
            action = f"set {' and '.join(lines)} in the Cluster file,{hidden} and {action}"
        if commands[0].startswith("sudo "):
            action += " on a control plane"
        elif commands[0].startswith(_FLEET_COMMANDS) and not cluster_flags:
            action += " with the cluster's inventory"
        message += f"; {', '.join(filter(None, ('afterwards', loss.condition, action)))}"
    return UndoneProtection(
        "warning", message, protection=name, certain=not loss.condition, commands=commands, settings=settings
    )
