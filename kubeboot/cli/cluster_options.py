"""The options that select the cluster of commands that use its API, such as `status` and `addon`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import click

from kubeboot.cli import fleet_options, options

F = TypeVar("F", bound=Callable[..., Any])


def cluster_options(command: F) -> F:
    """Add the options that `cluster_selection.Selection` reads."""
    command = fleet_options.login_options(command)
    for option in (
        options.config_option,
        fleet_options.from_option,
        fleet_options.inventory_option,
        click.option("--context", metavar="NAME", help="use this context of your kubeconfig"),
        click.option(
            "--kubeconfig",
            metavar="FILE",
            help="the kubeconfig to use; default: this machine's admin.conf, KUBECONFIG or ~/.kube/config",
        ),
    ):
        command = option(command)
    return command
