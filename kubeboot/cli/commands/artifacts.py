"""kubeboot artifacts."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from kubeboot.base import printable
from kubeboot.cli import config_flags, options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime


@click.group(
    cls=Group,
    help="list, lock and download binaries and images",
    examples=(
        "kubeboot artifacts list",
        "kubeboot artifacts lock --arch amd64 --arch arm64",
        "kubeboot artifacts pull --to /media/usb/kubeboot",
    ),
)
def artifacts() -> None:
    """Do nothing; the subcommands do the work."""


@artifacts.command(
    "list",
    help="list every binary and image with its known version and checksum, without network access",
    examples=(
        "kubeboot artifacts list --kubernetes-version 1.36",
        "kubeboot artifacts list -o json | jq -r '.images[].name'",
    ),
)
@click.option("--images", is_flag=True, help="print only the names of the images, one on each line")
@options.kubernetes_version_option
@options.architecture_option
@options.image_repository_option
@options.lock_option
@options.make_bundle_option("list the contents of this bundle")
@options.config_option
@click.pass_context
def list_(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print the catalog."""
    from kubeboot.artifacts import commands

    spec = config_flags.load_config(ctx, params["config"]).spec
    is_any_arch = params["images"] and not spec.artifacts.is_offline and not spec.artifacts.locked
    arch = options.resolve_architecture(params["arch"] or ("amd64" if is_any_arch else None))
    listing = commands.list_artifacts(spec, arch)
    if (addon := spec.networking.traits.addon) and listing.origins:  # a bundle's listing is complete
        current_runtime(ctx).warn(
            f"the images of {addon} are not listed, because only its chart names them;"
            " `kubeboot bundle show` lists them once they are in a bundle"
        )
    if params["images"]:
        names = [image.name for image in listing.catalog.images]
        command_output.print_output(
            current_runtime(ctx), "ImageList", {"images": names}, lambda: printable.lines(*names)
        )
        return 0
    data = options.catalog_data(listing.catalog, listing.origins)
    command_output.print_output(
        current_runtime(ctx),
        "ArtifactList",
        data,
        lambda: options.catalog_table(listing.catalog, listing.origins),
    )
    return 0


@artifacts.command(
    help="look up every version and checksum upstream, and record them in your lock file",
    examples=(
        "kubeboot artifacts lock",
        "kubeboot artifacts lock --arch amd64 --arch arm64 --lock ./lock.yaml",
        "kubeboot artifacts lock --locked                # fail if an artifact is not in a lock file",
    ),
)
@click.option(
    "--from-upstream",
    is_flag=True,
    help="read missing checksums from their publishers instead of mirrors; overrides --locked",
)
@options.architectures_option
@options.pod_network_option
@options.download_options
@options.dry_run_option
@click.pass_context
def lock(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Write the lock file, and print only its path on stdout."""
    from kubeboot.artifacts import commands, preview

    spec = config_flags.load_config(ctx, params["config"]).spec
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    archs = options.resolve_architectures(params["arch"])
    if params["from_upstream"]:
        spec = commands.from_upstream(spec)
    spec = options.with_network_images(spec, runtime, None, dry_run=params["dry_run"])
    if params["dry_run"]:
        return command_output.print_preview(runtime, preview.lock(spec, archs))
    locked = commands.lock(spec, archs, options.progress_printer(runtime))
    data = {"path": str(locked.path), "files": locked.files, "images": locked.images}
    command_output.print_output(runtime, "Lock", data, lambda: str(locked.path))
    return 0


@artifacts.command(
    help="download and verify all artifacts, into the cache or into a directory for an offline site",
    examples=(
        "kubeboot artifacts pull                          # download before `kubeboot init`",
        "kubeboot artifacts pull --to /media/usb/kubeboot --arch amd64 --arch arm64",
    ),
)
@click.option("--to", metavar="DIR", help="also copy the artifacts to this directory")
@options.architectures_option
@options.pod_network_option
@options.download_options
@options.dry_run_option
@click.pass_context
def pull(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Download the artifacts, and print only the directory on stdout."""
    from kubeboot.artifacts import commands, preview

    spec = config_flags.load_config(ctx, params["config"]).spec
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    to = Path(params["to"]) if params["to"] is not None else None
    archs = options.resolve_architectures(params["arch"])
    spec = options.with_network_images(spec, runtime, None, dry_run=params["dry_run"])
    if params["dry_run"]:
        return command_output.print_preview(runtime, preview.pull(spec, archs, to))
    directory = commands.pull(spec, archs, to, options.progress_printer(runtime))
    command_output.print_output(runtime, "Pull", {"path": str(directory)}, lambda: str(directory))
    return 0
