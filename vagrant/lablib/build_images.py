"""Builds images from their records. Each record is one layer, shared by all images based on it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from kubeboot.artifacts import bundle_writer
from lablib import build_files, build_layers, lock


def write(
    locked: lock.Lock,
    images: Mapping[str, lock.Image],
    executables: Mapping[str, Path],
    roots: Mapping[str, build_files.Root],
    directory: Path,
) -> tuple[bundle_writer.Image, ...]:
    """Write the uncompressed layers to `directory`. `roots` has the unpacked packages by Debian release."""
    blobs: dict[Path, bundle_writer.Blob] = {}
    found = []
    for component, image in images.items():
        below: dict[str, build_layers.Node] = {}
        layers = []
        for name in image.layers:
            entries = build_layers.nodes(locked.records[name], roots[image.debian], executables, below)
            below |= entries
            if not entries:
                continue
            file = directory / f"layer-{name}-{image.debian}.tar"
            if file not in blobs:
                build_layers.write(file, entries)
                blobs[file] = bundle_writer.Blob.of(file)
            layers.append(blobs[file])
        config = build_layers.config(image, locked.arch, tuple(each.digest for each in layers))
        found.append(bundle_writer.Image(component, image.name, bundle_writer.Blob.of(config), tuple(layers)))
    return tuple(found)
