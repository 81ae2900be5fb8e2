"""Build container image archives in the format of `docker save`."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Mapping
from pathlib import Path

from lablib import build, build_debian, build_files, build_layers, cache, lock

SHELL = lock.Record(
    debian={"/bin/": ["/bin/busybox"], "/usr/bin/": ["/usr/bin/curl"], "/usr/bin/nc": ["/bin/nc.openbsd"]},
    applets={"/bin": ["cat", "echo", "grep", "ls", "printf", "seq", "sh", "sleep", "timeout", "wc"]},
)
"""The tools that the Kubernetes e2e specs run in their pods, in addition to their own program."""
_PACKAGES = ("busybox", "curl", "netcat-openbsd")


def write(
    name: str, program: Path, directory: Path, tools: lock.Record | None = None, command: tuple[str, ...] = ()
) -> bytes:
    """Return an image archive with the program as its entrypoint. `tools`: extra files from Debian."""
    path = f"/{program.name}"
    others = build_layers.nodes(tools, _debian_files(), {}, {}) if tools else {}
    files = {**others, path: build_layers.Node(program, 0o755)}
    return write_files(lock.Image(name, entrypoint=(path,), command=command), files, directory)


def write_busybox(name: str, directory: Path) -> bytes:
    """Return a busybox image archive, for a cluster whose bundle has no addon images."""
    locked = lock.load()
    image, record = lock.Image(name, command=("sh",)), locked.records["busybox"]
    root = build_files.Root(build.debian_root(locked, image.debian) / build_debian.ROOT, locked.arch)
    return write_files(image, build_layers.nodes(record, root, {}, {}), directory)


def write_files(image: lock.Image, files: Mapping[str, build_layers.Node], directory: Path) -> bytes:
    """Return the archive of an image that contains these files, keyed by path."""
    layer = directory / "layer.tar"
    build_layers.write(layer, files)
    digest = f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}"
    config = build_layers.config(image, lock.load().arch, (digest,))
    manifest = [{"Config": "config.json", "RepoTags": [image.name], "Layers": ["layer.tar"]}]
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.add(layer, "layer.tar")
        for member, data in (("config.json", config), ("manifest.json", json.dumps(manifest).encode())):
            info = tarfile.TarInfo(member)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    return archive.getvalue()


def _debian_files() -> build_files.Root:
    locked = lock.load()
    debian = lock.Debian(locked.debian.suites, locked.debian.security, _PACKAGES)
    made = cache.cached(
        "debian-tools",
        cache.key_of(*_PACKAGES, locked.arch),
        lambda target: build_debian.unpack(debian, locked.arch, target),
    )
    return build_files.Root(made / build_debian.ROOT, locked.arch)
