"""Image names that stand for the same release, although their registries differ."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator

from kubeboot.config.spec import ClusterSpec
from kubeboot.operations.adopt.comparison.differences import Difference

_OFFICIAL = (
    "registry.k8s.io/",
    "k8s.gcr.io/",
    "quay.io/coreos/",
    "gcr.io/etcd-development/",
    "ghcr.io/flannel-io/",
    "docker.io/flannel/",
    "docker.io/coredns/",
    "coredns/",
)


def without_mirrors(differences: Iterable[Difference], spec: ClusterSpec) -> Iterator[Difference]:
    """Yield the differences, comparing an official image or its mirrored copy only by its tag."""
    registries = (*_OFFICIAL, f"{spec.artifacts.image_repository}/")
    for each in differences:
        if each.path[-1] != "image" or each.after is None or not str(each.before).startswith(registries):
            yield each
            continue
        old, new = (str(image).partition("@")[0] for image in (each.before, each.after))
        same_registry = f"{new.rpartition('/')[0]}/{old.rpartition('/')[2]}"
        if same_registry != new:
            yield dataclasses.replace(each, before=same_registry, after=new)
