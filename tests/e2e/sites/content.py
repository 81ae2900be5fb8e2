"""What the stand-ins publish: the lab's artifacts at upstream's addresses, packed as upstream packs them.

    files/HOST/PATH   release files and their checksums
    registry/         the storage of docker-registry

The addresses and member names of files come from the lab's lock, not from the lock that kubeboot ships, so a
wrong address in the product is answered with 404. Whatever the lab has not built (the other architecture,
earlier minors, addons in a lock without them, Headlamp) is a placeholder that can be resolved but not run.
So are Cilium's chart and Helm.
"""

from __future__ import annotations

import collections
import dataclasses
import gzip
import io
import json
import os
import tarfile
import tempfile
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lablib import build, build_debian, cache, lock
from packagelib.release import pinned_release

from kubeboot.artifacts import bundle_writer, oci, releases
from kubeboot.artifacts.bundle_writer import Blob
from kubeboot.artifacts.mirrors import Reference
from kubeboot.config import versions

REPOSITORY_PREFIXES = {"registry.k8s.io": ("k8s-artifacts-prod/images/",), "docker.io": ("", "docker/")}
"""Where the storage has a host's images: registry.k8s.io redirects, and Docker has a second source."""
_STORAGE = "registry/docker/registry/v2"


@dataclasses.dataclass(frozen=True)
class MediaTypes:
    """The media types of one image format."""

    index: str
    manifest: str
    config: str
    layer: str


_DOCKER = MediaTypes(
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.container.image.v1+json",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
)
_OCI = MediaTypes(oci.INDEX, oci.MANIFEST, oci.CONFIG, f"{oci.LAYER}+gzip")


def published(locked: lock.Lock) -> Path:
    """The directory with everything that the stand-ins serve; it is made once for each lock."""
    pins = [repr(pinned_release(each.version, locked.arch)) for each in versions.RELEASES.values()]
    pins.append(repr(releases.pinned_tools()))
    key = cache.key_of(build.bundle_key((locked,)), repr(locked.registry_images), pins, Path(__file__))
    return cache.cached("sites", key, lambda into: _publish(locked, into))


def registry_program(locked: lock.Lock) -> Path:
    """Debian's docker-registry."""
    debian = dataclasses.replace(locked.debian, packages=("docker-registry",))
    key = cache.key_of(dataclasses.astuple(debian), locked.arch)
    unpacked = cache.cached("registry", key, lambda into: build_debian.unpack(debian, locked.arch, into))
    return unpacked / build_debian.ROOT / "usr/bin/docker-registry"


def _publish(locked: lock.Lock, into: Path) -> None:
    with tempfile.TemporaryDirectory(dir=into) as layers, ThreadPoolExecutor(os.cpu_count()) as pool:
        contents = build.contents(locked, Path(tempfile.mkdtemp(dir=layers)))
        others = build.images(locked, locked.registry_images, Path(tempfile.mkdtemp(dir=layers)))
        images = {image.component: image for image in (*contents.images, *others)}
        files = pool.submit(_publish_files, locked, contents.binaries, into / "files")
        registry = _Registry(into / _STORAGE)
        unpacked = {layer.digest: layer for image in images.values() for layer in image.layers}
        registry.compressed |= zip(unpacked, pool.map(registry.compress, unpacked.values()), strict=True)
        _publish_images(locked, images, registry)
        _publish_tools(into / "files")
        files.result()


def _publish_files(locked: lock.Lock, binaries: Iterable[bundle_writer.Binary], root: Path) -> None:
    built = {binary.name: b"".join(binary.content.chunks()) for binary in binaries}
    members: dict[str, dict[str, bytes]] = collections.defaultdict(dict)
    listed: dict[str, dict[str, None]] = collections.defaultdict(dict)
    for each in (
        locked,
        *(lock.load(minor=minor) for minor in (*lock.earlier_minors(), *lock.later_minors())),
    ):
        for name, arch in ((name, arch) for name in built for arch in releases.ARCHITECTURES):
            executable = each.executables[name]
            if not isinstance(executable.recipe, lock.GoRecipe) or not (place := executable.recipe.upstream):
                continue
            words = {"arch": arch, "name": name, "plugin": name.removeprefix("cni-")}
            url = place.url.format(**words)
            is_built = (arch, executable.version) == (locked.arch, locked.executables[name].version)
            members[url][place.member.format(**words)] = built[name] if is_built else _placeholder(url, name)
            listed[place.sums.format(url=url, **words)][url] = None
    sums = {url: _write(root, url, files.get("") or _archive(files)) for url, files in members.items()}
    for sums_url, urls in listed.items():
        _write(root, sums_url, _checksums_file({url: sums[url] for url in urls}).encode())


def _publish_tools(root: Path) -> None:
    """Publish placeholders for Cilium's chart and Helm, which a release looks up."""
    chart, helm = (releases.pinned_tools()[name] for name in ("cilium-chart", "helm"))
    name = f"cilium-{chart}.tgz"
    digest = _write(
        root, f"https://helm.cilium.io/{name}", _archive({"cilium/Chart.yaml": _placeholder(name)})
    )
    index = {"entries": {"cilium": [{"version": chart, "digest": digest, "urls": [name]}]}}
    _write(root, "https://helm.cilium.io/index.yaml", json.dumps(index).encode())
    for arch in releases.ARCHITECTURES:
        url = f"https://get.helm.sh/helm-{helm}-linux-{arch}.tar.gz"
        sha256 = _write(root, url, _archive({f"linux-{arch}/helm": _placeholder(url)}))
        _write(root, f"{url}.sha256sum", _checksums_file({url: sha256}).encode())


def _checksums_file(sums: Mapping[str, str]) -> str:
    """Kubernetes and cri-tools publish the checksum alone, the others sha256sum's output. runc signs it."""
    first = next(iter(sums))
    if first.startswith("https://dl.k8s.io/"):
        return sums[first]
    if "/cri-tools/" in first:
        return f"{sums[first]}\n"
    lines = "".join(f"{sha256}  {url.rpartition('/')[2]}\n" for url, sha256 in sums.items())
    if "/runc/" not in first:
        return lines
    signature = "-----BEGIN PGP SIGNATURE-----\n\nnot a signature\n-----END PGP SIGNATURE-----\n"
    return f"-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n{lines}{signature}"


def _write(root: Path, url: str, data: bytes) -> str:
    path = root / url.removeprefix("https://")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    return oci.digest(data).removeprefix("sha256:")


def _placeholder(*names: str) -> bytes:
    return f"a placeholder for {' '.join(names)}\n".encode()


def _tar(files: Mapping[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode = len(data), 0o755
            tar.addfile(info, io.BytesIO(data))
    return packed.getvalue()


def _archive(files: Mapping[str, bytes]) -> bytes:
    return _gzip(_tar(files))


def _gzip(data: bytes) -> bytes:
    return gzip.compress(data, compresslevel=6, mtime=0)


def _publish_images(locked: lock.Lock, built: Mapping[str, bundle_writer.Image], registry: _Registry) -> None:
    """Every pinned tag. Those of the lab's Kubernetes version hold the lab's image of the same component."""
    own = pinned_release(locked.kubernetes, locked.arch)
    components = {image.name: image.component for image in own.images}
    components |= {each.image: "flannel-cni-plugin" for each in own.executables if each.image}
    pinned = (pinned_release(each.version, locked.arch) for each in versions.RELEASES.values())
    for name, members in {name: each.members(name) for each in pinned for name in each.image_names()}.items():
        by_arch = {arch: _placeholder_image(name, arch, members) for arch in releases.ARCHITECTURES}
        if image := built.get(components.get(name, "")):
            by_arch[locked.arch] = image
        registry.add(Reference.parse(name), by_arch)


def _placeholder_image(name: str, arch: str, members: Iterable[str]) -> bundle_writer.Image:
    layer = Blob.of(_tar(dict.fromkeys(("placeholder", *members), _placeholder(name, arch))))
    config = {"architecture": arch, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer.digest]}}
    return bundle_writer.Image("", name, Blob.of(oci.dumps(config)), (layer,))


class _Registry:
    """Writes images in the layout of docker-registry's file system driver."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.compressed: dict[str, Blob] = {}
        """Layers by the digest of their uncompressed form."""

    def compress(self, layer: Blob) -> Blob:
        """Store a layer."""
        return self._store(_gzip(b"".join(layer.chunks())))

    def add(self, reference: Reference, by_arch: Mapping[str, bundle_writer.Image]) -> None:
        """Tag an index of these images. An OCI index lists an attestation too, as BuildKit writes it."""
        types = _DOCKER if reference.host == "registry.k8s.io" else _OCI
        if types is _OCI:
            by_arch = {"unknown": _placeholder_image("an attestation", "unknown", ()), **by_arch}
        blobs: list[Blob] = []
        manifests = {arch: self._manifest(image, types, blobs) for arch, image in by_arch.items()}
        entries = [
            _descriptor(manifest, types.manifest)
            | {"platform": {"architecture": arch, "os": "unknown" if arch == "unknown" else "linux"}}
            for arch, manifest in manifests.items()
        ]
        index = self._document(types.index, manifests=entries)
        for prefix in REPOSITORY_PREFIXES.get(reference.host, ("",)):
            links = {f"_layers/sha256/{_hex(blob)}": blob for blob in blobs}
            links |= {
                f"_manifests/revisions/sha256/{_hex(each)}": each for each in (index, *manifests.values())
            }
            links[f"_manifests/tags/{reference.tag}/current"] = index
            for directory, blob in links.items():
                link = self._root / f"repositories/{prefix}{reference.repository}/{directory}/link"
                link.parent.mkdir(parents=True, exist_ok=True)
                link.write_text(blob.digest)

    def _manifest(self, image: bundle_writer.Image, types: MediaTypes, blobs: list[Blob]) -> Blob:
        """Store an image, and add its config and layers to `blobs`."""
        config = self._store(b"".join(image.config.chunks()))
        layers = [self.compressed.get(layer.digest) or self.compress(layer) for layer in image.layers]
        blobs += (config, *layers)
        return self._document(
            types.manifest,
            config=_descriptor(config, types.config),
            layers=[_descriptor(layer, types.layer) for layer in layers],
        )

    def _document(self, media_type: str, **fields: object) -> Blob:
        document = {"schemaVersion": 2, "mediaType": media_type, **fields}
        return self._store(json.dumps(document, indent=3).encode())

    def _store(self, data: bytes) -> Blob:
        sha256 = oci.digest(data).removeprefix("sha256:")
        path = self._root / f"blobs/sha256/{sha256[:2]}/{sha256}/data"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
        return Blob(f"sha256:{sha256}", len(data), path)


def _descriptor(blob: Blob, media_type: str) -> dict[str, object]:
    return {"mediaType": media_type, "digest": blob.digest, "size": blob.size}


def _hex(blob: Blob) -> str:
    return blob.digest.removeprefix("sha256:")
