"""The lab's command that makes the artifacts."""

from __future__ import annotations

import click

from lablib import build as making
from lablib import lock, requirements


@click.command()
@click.option("--prune", is_flag=True, help="Also remove what earlier locks left in the cache.")
@click.option(
    "--since",
    type=click.Choice(lock.earlier_minors()),
    help="With the Kubernetes minors since this one as well, to try upgrades.",
)
@click.option("--addons", is_flag=True, help="With the images of addons, instead of earlier minors.")
@click.option(
    "--arch",
    type=click.Choice(tuple(lock.TRIPLETS)),
    help="For machines of this architecture, instead of this computer's.",
)
def build(prune: bool, since: str | None, addons: bool, arch: str | None) -> None:
    """Make the bundle of binaries and images; what was made before is used again."""
    requirements.ensure("", builds=True, since=since or "", addons=addons)
    path = making.build(since=since or "", addons=addons, arch=arch or "")
    if prune:
        making.prune()
    click.echo(f"{path}\nsha256:{making.bundle_sum(path)}")


COMMANDS = (build,)
