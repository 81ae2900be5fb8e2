"""The offer to install the packages without which preflight would fail."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from kubeboot.base import printable
from kubeboot.cli import prompt
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.cluster.options import PackageOffer


def create(ctx: click.Context, *, dry_run: bool, machines: int = 1) -> PackageOffer | None:
    """Return the offer, or None if nobody may be asked. The first answer applies to all machines.

    `--yes` suppresses the question without accepting it: scripts pass it to confirm removals.
    """
    runtime = current_runtime(ctx)
    is_undecided = ctx.get_parameter_source("install_packages") is ParameterSource.DEFAULT
    if dry_run or ctx.params.get("yes") or not (is_undecided and prompt.is_interactive(runtime)):
        return None
    lock, answers = threading.Lock(), list[bool]()
    others = ", and any that the other machines need" if machines > 1 else ""

    def offer(machine: str, packages: tuple[str, ...]) -> bool:
        question = printable.lines(
            f"{machine} needs these packages, which `kubeboot reset` will not remove: {', '.join(packages)}",
            f"install them{others}?",
        )
        with lock:
            if not answers:
                answers.append(prompt.agrees(runtime, question))
        return answers[0]

    return offer
