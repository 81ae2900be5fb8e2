"""A bundle for Cilium, which `kubeboot bundle create --from` makes from a directory of the lab's builds."""

from __future__ import annotations

import collections
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from lablib import build, cache, lock, machine_share

from kubeboot.artifacts import bundle_writer, oci, releases
from kubeboot.artifacts import lock as checksums
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.bundle_writer import Blob
from tests.e2e.support import cilium, component_programs
from tests.e2e.support.harness import TOP, Machine

SINCE = "1.36"
CHART = f"helm.cilium.io/cilium-{cilium.VERSION}.tgz"
ADDONS = ("metallb", "gateway", "local-path", "victoria-logs")
HELM = "get.helm.sh/helm-v4.3.2-linux-{arch}.tar.gz"


def helm() -> Path:
    return component_programs.build("helm", helm="helm.sh/helm/v4/cmd/helm") / "helm"


def directory() -> Path:
    """Return what `artifacts pull --to` would write: two Kubernetes versions, Cilium, Helm and `ADDONS`."""
    prefixes, with_addons = tuple(f"addon-{name}-" for name in ADDONS), lock.load(addons=True)
    wanted = {name: image for name, image in with_addons.images.items() if name.startswith(prefixes)}
    locks = build.locks(since=SINCE)

    def write(root: Path) -> None:
        with tempfile.TemporaryDirectory(dir=root) as temporary:

            def new() -> Path:
                return Path(tempfile.mkdtemp(dir=temporary))

            contents = [build.contents(each, new()) for each in locks]
            images = [image for each in contents for image in each.images]
            images += (*cilium.images(new()), *build.images(with_addons, wanted, new()))
            files = {path: _write_file(root / path, members) for path, members in _files(contents, new())}
            manifests = {image.name: {with_addons.arch: _write_image(root, image)} for image in images}
        urls = {f"https://{path}": entry for path, entry in files.items()}
        checksums.write(root / "lock.yaml", checksums.LockData(urls, manifests))

    modules = (component_programs.COMPONENTS / name / "go.mod" for name in ("cilium", "helm"))
    code = Path(__file__), Path(cilium.__file__)
    key = cache.key_of(build.bundle_key(locks), build.bundle_key((with_addons,)), *modules, *code)
    return cache.cached("cilium-directory", key, write)


def create(path: Path, config: str, source: Path) -> Path:
    """Create the bundle for a Cluster file, as a user without Helm would."""
    command = (sys.executable, "-m", "kubeboot", "bundle", "create", "--config", config, "--to", path)
    options = ("--from", source, "--pod-network", "cilium", "--addon", ",".join(ADDONS))
    options += ("--lock", path.with_suffix(".lock"))
    versions = ("--kubernetes-version", SINCE, "--also-version", lock.load().kubernetes)
    environment = {**os.environ, "PYTHONPATH": str(TOP), "PATH": path_without_helm()}
    subprocess.run((*command, *options, *versions), env=environment, check=True)
    return path


def path_without_helm() -> str:
    directories = os.environ["PATH"].split(os.pathsep)
    return os.pathsep.join(each for each in directories if not shutil.which("helm", path=each))


def import_images(bundle: Path, prefix: str, *nodes: Machine) -> None:
    """Stand in for a registry: give the Nodes those images of a bundle whose names have this prefix."""
    source = Bundle(bundle)
    for image in (each for each in source.catalog().images if each.name.startswith(prefix)):
        for machine in nodes:
            machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=b"".join(source.image(image)))


def _files(
    contents: Iterable[bundle_writer.Contents], scratch: Path
) -> Iterator[tuple[str, Mapping[str, Path]]]:
    """Yield the path of each file, and its members. A file that is no archive has one, without a name."""
    found: dict[str, dict[str, Path]] = collections.defaultdict(dict)
    arch = lock.load().arch
    for binary in (binary for each in contents for binary in each.binaries):
        place = releases.find_executable(binary.name, binary.version, arch)
        assert isinstance(binary.content.source, Path)
        if place.url:
            found[place.url.removeprefix("https://")][place.member] = binary.content.source
    yield from found.items()
    yield CHART, {"cilium": cilium.chart(scratch)}
    yield HELM.format(arch=arch), {f"linux-{arch}/helm": helm()}


def _write_file(path: Path, members: Mapping[str, Path]) -> checksums.Entry:
    path.parent.mkdir(parents=True, exist_ok=True)
    if "" in members:
        machine_share.link_file(members[""], path)
    else:
        with tarfile.open(path, "w:gz", compresslevel=1) as archive:
            for name, source in members.items():
                archive.add(source, name)
    return _entry(Blob.of(path))


def _write_image(root: Path, image: bundle_writer.Image) -> checksums.Entry:
    layers = tuple(layer.descriptor(oci.LAYER) for layer in image.layers)
    manifest = Blob.of(oci.manifest(image.config.descriptor(oci.CONFIG), layers))
    for blob in (manifest, image.config, *image.layers):
        path = root / oci.blob_name(blob.digest)
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(blob.source, Path):
            machine_share.link_file(blob.source, path)
        else:
            path.write_bytes(blob.source)
    return checksums.Entry(manifest.digest.removeprefix("sha256:"))


def _entry(blob: Blob) -> checksums.Entry:
    return checksums.Entry(blob.digest.removeprefix("sha256:"), blob.size)
