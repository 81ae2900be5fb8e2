"""kubeboot bundle."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.base.quoting import arg
from kubeboot.cli import config_flags, options
from kubeboot.cli.command import Group
from kubeboot.cli.output import command_output

if TYPE_CHECKING:
    from kubeboot.config.spec import ClusterSpec


@click.group(
    cls=Group,
    help="create, check and push bundles for offline sites",
    examples=(
        "kubeboot bundle create",
        "kubeboot bundle verify kubeboot-v1.37.3-amd64.bundle",
        "kubeboot bundle push kubeboot-v1.37.3-amd64.bundle registry.example.org/k8s",
    ),
)
def bundle() -> None:
    """The group; its commands do the work."""


@bundle.command(
    help="download everything, verify it, and pack it into one file",
    examples=(
        "kubeboot bundle create",
        "kubeboot bundle create --kubernetes-version 1.36 --arch arm64 --to site.bundle",
        "kubeboot bundle create --from /media/usb/kubeboot",
        "kubeboot bundle create --also-version 1.36     # to upgrade from 1.36, and to roll back",
        "kubeboot bundle create --addon metrics-server,local-path",
        "kubeboot bundle create --pod-network cilium",
        "kubeboot bundle create --to site.bundle --sign-key site-key",
    ),
)
@click.option("--to", metavar="FILE", help="the file to write; default: kubeboot-VERSION-ARCH.bundle")
@click.option("--sign-key", metavar="FILE", help="sign the bundle with this private SSH key")
@click.option(
    "--from", metavar="DIR", help="read the artifacts from a directory created by `artifacts pull --to`"
)
@options.list_option("--also-version", help="additional Kubernetes versions to include", metavar="VERSION")
@options.list_option(
    "--addon", help="include the images of these addons, in addition to those in --config", metavar="NAME"
)
@options.architecture_option
@options.pod_network_option
@options.download_options
@options.dry_run_option
@click.pass_context
def create(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Write the bundle, and print its checksum and name on stdout, as `sha256sum` does."""
    from kubeboot.artifacts import commands, preview, signatures

    key = None if params["sign_key"] is None else Path(params["sign_key"])
    if key is not None:
        signatures.require_signing_key(key)
    spec = _with_addons(config_flags.load_config(ctx, params["config"]).spec, params["addon"])
    arch = options.resolve_architecture(params["arch"])
    origin = Path(params["from"]) if params["from"] is not None else None
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    spec = options.with_network_images(spec, runtime, origin, dry_run=params["dry_run"])
    specs = commands.specs_to_bundle(spec, params["also_version"], origin)
    to = Path(params["to"] or f"kubeboot-{specs[0].kubernetes_version}-{arch}.bundle")
    if params["dry_run"]:
        changes = dict.fromkeys(preview.create_bundle(specs, arch, to))
        signing = [] if key is None else [f"sign it with {key}, in {signatures.signature_path(to)}"]
        return command_output.print_preview(runtime, (*changes, *signing))
    sha256 = commands.create_bundle(specs, arch, to, options.progress_printer(runtime))
    signature = None if key is None else str(signatures.sign(to, key))
    if signature:
        runtime.say(f"wrote the signature {signature}; keep it next to the bundle")
    data = {"path": str(to), "sha256": sha256, "signature": signature}
    command_output.print_output(runtime, "Bundle", data, lambda: f"{sha256}  {to}")
    return 0


def _with_addons(spec: ClusterSpec, names: tuple[str, ...]) -> ClusterSpec:
    """Return the spec with additional addons. Options that need further images are set."""
    if not names:
        return spec
    from kubeboot.config import addons
    from kubeboot.config.network_traits import TRAITS

    names = tuple(name for name in names if name != spec.networking.traits.addon)  # it is always included
    for network, traits in TRAITS.items():
        if traits.addon in names and traits.addon not in addons.available(spec):
            raise errors.UsageProblem(
                f"`{traits.addon}` is a pod network, which --addon does not select",
                hint=f"use `kubeboot bundle create --pod-network {arg(network)}`",
                reason="KB_ADDON",
            )
    found: dict[str, dict[str, Any]] = {
        addon.name: {name: True for name, option in addon.description.options.items() if option.images}
        for addon in (addons.find(spec, name) for name in names)
    }
    return spec.model_copy(update={"addons": {**found, **spec.addons}})


@bundle.command(
    help="verify a bundle's checksums, and its signature if a key is configured",
    examples=(
        "kubeboot bundle verify site.bundle",
        "kubeboot bundle verify site.bundle --bundle-key site-key.pub",
    ),
)
@click.argument("file", metavar="FILE")
@options.bundle_key_option
@options.config_option
@click.pass_context
def verify(ctx: click.Context, /, file: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Print a summary of the bundle. The exit code is 4 if it is damaged or its signature is invalid."""
    from kubeboot.artifacts import commands, sources

    spec = config_flags.load_config(ctx, params["config"]).spec
    runtime = command_output.open_log(ctx)
    signer = commands.verify_signature(spec, Path(file))
    catalog, *others = commands.verify_bundle(Path(file))
    sources.require_known_checksums(Path(file), (catalog, *others), spec.artifacts)
    version, arch = catalog.kubernetes_version, catalog.arch
    more = "".join(f" (and {other.kubernetes_version})" for other in others)
    tools = [f"{each.name} {each.version}" for each in catalog.binaries if not each.path]
    counts = f"{len(catalog.binaries) - len(tools)} binaries and {len(catalog.images)} images{more}"
    counts += f", with {' and '.join(tools)}" if tools else ""
    signed = f"; signed by {signer}" if signer else ""
    text = f"{file}: valid; Kubernetes {version} for {arch}, {counts}{signed}"
    data = {"path": file, "valid": True, "kubernetesVersion": version, "arch": arch, "signedBy": signer}
    command_output.print_output(runtime, "BundleCheck", data, lambda: text)
    return 0


@bundle.command(
    help="show the contents of a bundle",
    examples=("kubeboot bundle show site.bundle", "kubeboot bundle show site.bundle -o json"),
)
@click.argument("file", metavar="FILE")
@click.pass_context
def show(ctx: click.Context, file: str) -> int:
    """Print the bundle's index, which is all that is read and verified."""
    from kubeboot.artifacts import commands

    runtime = command_output.open_log(ctx)
    catalogs = commands.bundle_contents(Path(file))
    versions = " and ".join(catalog.kubernetes_version for catalog in catalogs)
    runtime.say(f"Kubernetes {versions} for {catalogs[0].arch}")
    command_output.print_output(
        runtime,
        "BundleContents",
        options.catalog_data(catalogs[0], {}),
        lambda: printable.blocks(*(options.catalog_table(catalog, {}) for catalog in catalogs)),
    )
    return 0


@bundle.command(
    help="copy a bundle into a registry, which then serves as a mirror of upstream",
    examples=(
        "kubeboot bundle push site.bundle registry.example.org/k8s",
        "kubeboot bundle push site.bundle http://10.0.0.5:5000/k8s",
    ),
)
@click.argument("file", metavar="FILE")
@click.argument("prefix", metavar="REGISTRY/PREFIX")
@options.bundle_key_option
@options.config_option
@options.dry_run_option
@click.pass_context
def push(ctx: click.Context, /, file: str, prefix: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Push with the credentials of artifacts.credentialsFile, and print the full names on stdout."""
    from kubeboot.artifacts import commands
    from kubeboot.artifacts import push as artifact_push

    if problem := artifact_push.prefix_problem(prefix):
        raise errors.UsageProblem(f"`{prefix}` {problem}", hint="write it like registry.example.org:5000/k8s")
    spec = config_flags.load_config(ctx, params["config"]).spec
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    progress = options.progress_printer(runtime, "uploaded")
    pushed = commands.push_bundle(spec, Path(file), prefix, progress, dry_run=params["dry_run"])
    if params["dry_run"]:
        blobs = [f"upload {pushed.uploaded} blobs that the registry lacks"] if pushed.uploaded else []
        return command_output.print_preview(runtime, (*blobs, *(f"push {name}" for name in pushed.names)))
    data = {"names": list(pushed.names), "uploaded": pushed.uploaded}
    command_output.print_output(runtime, "Push", data, lambda: printable.lines(*pushed.names))
    return 0
