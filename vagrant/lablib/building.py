"""The lab commands that build the bundle and the box."""

from __future__ import annotations

import click

from lablib import build as making
from lablib import lock, machine_box, requirements


@click.command()
@click.option("--prune", is_flag=True, help="Also remove cache entries left by earlier lock files.")
@click.option(
    "--since",
    type=click.Choice(lock.first_minors()),
    help="Include the minor versions from this one to the default, or from the default to the next.",
)
@click.option("--addons", is_flag=True, help="Include the addon images instead of earlier minor versions.")
@click.option(
    "--arch",
    type=click.Choice(tuple(lock.TRIPLETS)),
    help="Build for this architecture instead of the host's.",
)
def build(prune: bool, since: str | None, addons: bool, arch: str | None) -> None:
    """Build the bundle of binaries and images, reusing cached results."""
    requirements.ensure("", builds=True, since=since or "", addons=addons)
    path = making.build(since=since or "", addons=addons, arch=arch or "")
    if prune:
        making.prune()
    click.echo(f"{path}\nsha256:{making.bundle_sum(path)}")


@click.command()
def box() -> None:
    """Build a Vagrant box for libvirt from Debian's packages, and print its path.

    `vagrant up` and `lab up` also do this automatically.
    """
    requirements.install("libvirt", builds=False, builds_box=True)
    click.echo(machine_box.ensure().file)


COMMANDS = (box, build)
