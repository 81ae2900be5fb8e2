"""`artifacts.versions`: the versions that the user has chosen in place of the pinned ones."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.artifacts import releases
from kubeboot.artifacts.api import Catalog
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.artifacts.releases import Executable, ImageRef, Release
from kubeboot.config import removals
from kubeboot.config.rules.artifacts import VERSION_PREFIXES
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.versions import numbers


def of(spec: ClusterSpec) -> Mapping[str, str]:
    """Return the versions that replace recorded ones: those that are chosen, and the pins after a `null`."""
    pins = releases.pinned_versions(spec.kubernetes_version)
    removed = (name for name in pins if removals.covers(spec.removed, "artifacts", "versions", name))
    return {**{name: pins[name] for name in removed}, **spec.artifacts.versions}


def without(spec: ClusterSpec) -> ClusterSpec:
    """Return a spec for a source that must have exactly the recorded versions."""
    artifacts = spec.artifacts.model_copy(update={"versions": {}})
    return spec.model_copy(update={"artifacts": artifacts}).removing(())


def apply(release: Release, chosen: Mapping[str, str]) -> Release:
    """Return the release with these versions of its projects."""

    def executable(each: Executable) -> Executable:
        version = chosen.get(releases.project_of(each.name))
        return releases.find_executable(each.name, version, release.arch) if version else each

    def image(each: ImageRef) -> ImageRef:
        version = chosen.get(releases.project_of_image(each.component))
        return ImageRef(each.component, f"{each.name.rpartition(':')[0]}:{version}") if version else each

    return dataclasses.replace(
        release,
        executables=tuple(map(executable, release.executables)),
        images=tuple(map(image, release.images)),
    )


def differing(catalog: Catalog, chosen: Mapping[str, str]) -> Mapping[str, str]:
    """Return the catalog's version of each project for which another one is chosen."""
    held = {releases.project_of(each.name): each.version for each in catalog.binaries} | {
        releases.project_of_image(each.component): each.name.rpartition(":")[2] for each in catalog.images
    }
    return {name: version for name, version in held.items() if chosen.get(name, version) != version}


def require_paired_etcd(spec: ClusterSpec) -> None:
    """Raise ConfigInvalid for another minor of etcd, which only an upgrade may change."""
    chosen = spec.artifacts.versions.get("etcd")
    pinned = releases.pinned_versions(spec.kubernetes_version)["etcd"]
    if chosen and numbers(chosen)[:2] != numbers(pinned)[:2]:
        raise invalid_artifact(
            f"artifacts.versions.etcd is {chosen}, but Kubernetes {spec.kubernetes_version} needs a patch"
            f" release of the same minor version as {pinned}",
            "set it to such a release, or to null",
        )


def hint_for_missing(artifacts: Iterable[str]) -> str:
    """Return the way past files and images that their servers do not have."""
    missing = dict(map(releases.identify, artifacts))
    mirror = "if you use a mirror (artifacts.mirrors), check that it is complete"
    if "kubernetes" in missing:
        return f"choose a published release of Kubernetes; {mirror}"
    offers = {}
    for project in sorted(missing.keys() & VERSION_PREFIXES.keys()):
        previous = releases.previous_version(project)
        is_other = previous.removeprefix("v") not in ("", missing[project])
        offers[project] = previous if is_other else "VERSION"
    if not offers:
        return f"check the name and the version; {mirror}"
    setting = ", ".join(f"{project}: {version}" for project, version in offers.items())
    which = "a published" if "VERSION" in offers.values() else "the previous, proven"
    return (
        f"to use {which} release, add `artifacts: {{versions: {{{setting}}}}}` to the Cluster file"
        f" (--config FILE); {mirror}"
    )
