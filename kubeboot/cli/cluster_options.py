"""The options that select the cluster of commands that use its API, such as `status` and `addon`."""

from __future__ import annotations

import click

from kubeboot.cli import fleet_options, options

cluster_options = options.combine(
    click.option(
        "--kubeconfig",
        metavar="FILE",
        help="the kubeconfig to use; default: this machine's admin.conf, KUBECONFIG or ~/.kube/config",
    ),
    click.option("--context", metavar="NAME", help="use this context of your kubeconfig"),
    fleet_options.inventory_option,
    fleet_options.from_option,
    options.config_option,
    fleet_options.login_options,
)
"""The options that `cluster_selection.Selection` reads."""
