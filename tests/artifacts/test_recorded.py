"""Artifacts recorded by an earlier kubeboot stay usable although this one pins other versions."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.artifacts import bundle_writer, commands, directory, http, recorded, releases, sources, upstream
from kubeboot.artifacts.download import ProgressCallbacks
from kubeboot.artifacts.lock import Entry, LockData
from kubeboot.artifacts.releases import ImageRef, Release
from kubeboot.base import errors
from kubeboot.config import existing_cluster, loader
from kubeboot.config.spec import Artifacts, ClusterSpec
from kubeboot.fleet.runs.delivery import ArtifactSources
from tests.every import every
from tests.fakes import downloads, internet
from tests.fakes.internet import User, a_release

pytestmark = pytest.mark.slow

EARLIER_PINS: Mapping[str, str] = {
    "containerd": "v2.3.7",
    "containerd-shim-runc-v2": "v2.3.7",
    "ctr": "v2.3.7",
    "runc": "v1.5.2",
    **dict.fromkeys(("cni-bridge", "cni-loopback", "cni-portmap", "cni-host-local"), "v1.9.1"),
    "cni-flannel": "v1.9.1-flannel1",
    "etcd": "3.7.0-0",
    "coredns": "v1.14.6",
    "flannel": "v0.28.4",
    "haproxy": "2.6.29",
}
"""The versions that commit ce20b4fd pinned, together with Kubernetes v1.37.1."""


def with_versions(release: Release, versions: Mapping[str, str]) -> Release:
    def image(pinned: ImageRef) -> ImageRef:
        repository, _, tag = pinned.name.rpartition(":")
        return ImageRef(pinned.component, f"{repository}:{versions.get(pinned.component, tag)}")

    executables = (
        releases.find_executable(each.name, versions.get(each.name, each.version), release.arch)
        for each in release.executables
    )
    return dataclasses.replace(
        release, executables=tuple(executables), images=tuple(map(image, release.images))
    )


def lock_of(*held: Release) -> LockData:
    entry = Entry("0" * 64)
    files = {url: entry for release in held for url in release.urls()}
    return LockData(files, {name: {each.arch: entry} for each in held for name in each.image_names()})


EARLIER = with_versions(a_release("v1.37.1"), EARLIER_PINS).without_optional(lambda _: True)


@pytest.fixture
def earlier_user(tmp_path: Path) -> User:
    """Return a user who downloaded everything with the earlier kubeboot and is now offline."""
    (tmp_path / "ca.pem").write_bytes(downloads.authority().certificate)
    with internet.using(tmp_path, str(tmp_path / "ca.pem"), EARLIER) as user:
        stock = user.stock()
        stock.verify()
        directory.copy_release(tmp_path / "site", stock)
        with bundle_writer.collect(stock) as contents:
            bundle_writer.write(tmp_path / "site.bundle", contents)
    return user


def load(text: str) -> ClusterSpec:
    document = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{text}\n"
    return loader.load(loader.Sources(texts=(("cluster.yaml", document),))).spec


def test_an_earlier_directory_bundle_or_lock_file_provides_its_recorded_versions(earlier_user: User) -> None:
    root, own = earlier_user.root, f"lockFile: {earlier_user.lock.path}, cacheDir: {earlier_user.cache.root}"
    places = (
        f"directory: {root}/site",
        f"bundle: {root}/site",
        f"bundle: {root}/site.bundle",
        "locked: true",
    )
    for place in (*places, f"bundle: {root}/site.bundle, locked: true"):
        for version in ("", "kubernetesVersion: '1.37'", "kubernetesVersion: v1.37.1"):
            spec = sources.with_available_patch(load(f"artifacts: {{{place}, {own}}}\n{version}"))
            source = sources.select_source(spec, "amd64")
            source.verify()
            catalog = source.catalog()
            assert catalog.kubernetes_version == "v1.37.1", (place, version)
            assert {image.name for image in catalog.images} == {image.name for image in EARLIER.images}
            assert not catalog.has_binary("crictl")
            assert b"v1.5.2" in b"".join(source.binary(catalog.binary("runc")))


def test_a_bundle_can_be_created_from_an_earlier_directory(earlier_user: User) -> None:
    root = earlier_user.root
    spec = load(f"artifacts: {{lockFile: {root}/none.yaml}}")
    specs = commands.specs_to_bundle(spec, (), root / "site")
    commands.create_bundle(specs, "amd64", root / "new.bundle", ProgressCallbacks())
    assert commands.bundle_contents(root / "new.bundle") == commands.bundle_contents(root / "site.bundle")


def test_a_new_bundle_has_the_pinned_patch_although_an_old_one_is_configured(earlier_user: User) -> None:
    spec = sources.with_available_patch(load(f"artifacts: {{bundle: {earlier_user.root}/site.bundle}}"))
    specs = commands.specs_to_bundle(spec, ("1.36", "1.35.2"), None)
    assert [each.kubernetes_version for each in specs] == ["v1.37.3", "v1.36.8", "v1.35.2"]


def test_an_explicit_patch_version_is_never_replaced(earlier_user: User) -> None:
    spec = load(f"artifacts: {{bundle: {earlier_user.root}/site.bundle}}\nkubernetesVersion: v1.37.3")
    with pytest.raises(errors.ConfigInvalid, match=r"contains Kubernetes v1\.37\.1 for amd64, but v1\.37\.3"):
        sources.select_source(sources.with_available_patch(spec), "amd64")


def test_a_new_workstation_gets_the_versions_that_the_cluster_stores(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(downloads.authority().certificate)
    with internet.using(tmp_path, str(tmp_path / "ca.pem"), EARLIER) as user:
        stored = user.stock().catalog()
        user.internet.registry.add("docker.io/library/haproxy", "2.6.29", {"bin/it": b"the tag has moved"})
        settings = Artifacts(
            mirrors=dict(user.internet.mirrors().table),
            ca_file=user.authority,
            lock_file=str(tmp_path / "new.yaml"),
            cache_dir=str(tmp_path / "new"),
        )
        spec = ClusterSpec(kubernetes_version="v1.37.1", artifacts=settings)
        fleet = ArtifactSources(spec, lambda event: None, dry_run=False, stored_catalogs={"amd64": stored})
        source, haproxy = fleet.source("amd64"), stored.image("haproxy")
        assert b"v2.3.7" in b"".join(source.binary(stored.binary("containerd")))
        assert haproxy.digest.encode() in b"".join(source.image(haproxy))
        source.open_source().storage.close()  # type: ignore[attr-defined]


def test_a_mirror_without_crictl_provides_everything_else(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(downloads.authority().certificate)
    mirrored, messages = a_release().without_optional(lambda _: True), []
    with internet.using(tmp_path, str(tmp_path / "ca.pem"), mirrored) as user:
        settings = Artifacts(
            mirrors=dict(user.internet.mirrors().table),
            ca_file=user.authority,
            lock_file=str(tmp_path / "new.yaml"),
            cache_dir=str(tmp_path / "new"),
        )
        progress = ProgressCallbacks(on_message=messages.append)
        with sources.release_source(ClusterSpec(artifacts=settings), "amd64", progress=progress) as source:
            source.verify()
            assert source.release.executables == mirrored.executables
    previewed = sources.release_source(ClusterSpec(artifacts=settings), "amd64", offline=True)
    assert not previewed.catalog().has_binary("crictl")
    (skipped,) = (message for message in messages if message.startswith("skipping"))
    assert "crictl" in skipped


def test_without_mirrors_only_an_earlier_lock_excuses_a_failed_download_of_crictl(earlier_user: User) -> None:
    crictl = releases.find_executable("crictl", "v1.37.0", "amd64")
    wanted = dataclasses.replace(EARLIER, executables=(*EARLIER.executables, crictl))

    def obtainable(lock_file: Path) -> Release:
        settings = sources.upstream_settings(Artifacts(lock_file=str(lock_file)), ProgressCallbacks())
        return upstream.Upstream(settings).obtainable(wanted)

    failure = http.Unavailable("no server has it")
    failure.artifact = crictl.url
    with mock.patch.object(upstream.LockUpdater, "over", side_effect=failure):
        assert obtainable(earlier_user.lock.path) == EARLIER
        with pytest.raises(errors.Unreachable):
            obtainable(earlier_user.root / "new.yaml")


@given(st.sets(st.sampled_from(sorted(EARLIER_PINS))), st.booleans())
def test_locked_versions_are_used_and_pinned_versions_are_preferred(older: set[str], both: bool) -> None:
    pinned = a_release()
    held = with_versions(pinned, {name: EARLIER_PINS[name] for name in older})
    found = recorded.from_lock(pinned, lock_of(held, *([pinned] if both else [])))
    locked = lock_of(pinned if both else held)
    assert set(found.urls()) <= set(locked.files) and set(found.image_names()) <= set(locked.images)


def test_the_kubernetes_version_and_the_etcd_minor_version_are_never_replaced() -> None:
    pinned = a_release()
    found = recorded.from_lock(pinned, lock_of(a_release("v1.36.8")))
    assert found == pinned


@every(
    ("running", "written", "result"),
    [
        ("v1.37.1", "", "v1.37.1"),
        ("v1.37.1", "kubernetesVersion: '1.37'", "v1.37.1"),
        ("v1.37.9", "kubernetesVersion: v1.37", "v1.37.9"),
        ("v1.36.5", "", "v1.36.5"),
        ("v1.36.5", "kubernetesVersion: '1.37'", None),
        ("v1.37.1", "kubernetesVersion: v1.37.3", None),
    ],
)
def test_a_minor_version_resolves_to_the_patch_version_of_an_existing_cluster(
    running: str, written: str, result: str | None
) -> None:
    existing = ClusterSpec(kubernetes_version=running)
    if result is None:
        with pytest.raises(errors.ConfigInvalid, match="kubeboot upgrade apply"):
            existing_cluster.apply_changes(existing, load(written))
    else:
        assert existing_cluster.apply_changes(existing, load(written)).kubernetes_version == result
