"""Cilium's chart and Helm come verified from upstream, a directory or a bundle."""

from __future__ import annotations

import dataclasses
import hashlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kubeboot.artifacts import bundle_writer, tools
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.lock import Entry, LockData, UserLock
from kubeboot.base import errors, system
from kubeboot.config.spec import Artifacts
from tests.artifacts.bundle_contents import CONTENTS
from tests.fakes import downloads
from tests.fakes.internet import Internet, a_release, chart, helm_program

CHART_URL = "https://helm.cilium.io/cilium-1.20.5.tgz"
NOEXEC = 8  # ST_NOEXEC in statvfs(3)


@dataclasses.dataclass
class Site:
    root: Path
    internet: Internet

    def settings(self, **more: object) -> Artifacts:
        paths = {"caFile": "ca.pem", "cacheDir": "cache", "lockFile": "lock.yaml"}
        mirrors = self.internet.mirrors().table
        given = {key: str(self.root / name) for key, name in paths.items()}
        return Artifacts.model_validate({**given, "mirrors": mirrors, **more})

    def chart(self, version: str = "1.20.5", *, dry_run: bool = False, **more: object) -> bytes:
        with tools.open_chart(self.settings(**more), version, dry_run=dry_run) as path:
            return path.read_bytes()

    def run_helm(self, *, dry_run: bool = False, **more: object) -> str:
        with tools.open_helm(self.settings(**more), dry_run=dry_run) as path:
            return subprocess.run((path,), capture_output=True, text=True, check=True).stdout.strip()

    def bundle(self, version: str = "1.20.5", arch: str = "amd64") -> str:
        packed = (
            bundle_writer.Binary("cilium-chart", version, "", bundle_writer.Blob.of(chart(version))),
            bundle_writer.Binary("helm", "v4.0.1", "", bundle_writer.Blob.of(helm_program(arch))),
        )
        contents = dataclasses.replace(CONTENTS, arch=arch, binaries=(*CONTENTS.binaries, *packed))
        bundle_writer.write(self.root / "site.bundle", contents)
        return str(self.root / "site.bundle")


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    """A Linux computer on amd64 without Helm."""
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(system, "SEARCH_PATH", str(tmp_path / "sbin"))
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    (tmp_path / "ca.pem").write_bytes(downloads.authority().certificate)
    with Internet(dataclasses.replace(a_release(), executables=(), images=())).running() as internet:
        internet.publish_tools("1.21.0-pre.1", "1.20.5", "1.20.4")
        yield Site(tmp_path, internet)


def test_a_download_is_locked_and_cached(site: Site) -> None:
    assert (site.chart(), site.run_helm()) == (chart("1.20.5"), "helm for amd64")
    locked = UserLock(site.root / "lock.yaml").read().files
    assert locked[CHART_URL].sha256 == hashlib.sha256(chart("1.20.5")).hexdigest()
    site.internet.asked.clear()
    for dry_run in (True, False):
        assert site.chart(dry_run=dry_run, locked=True) == chart("1.20.5")
        assert site.run_helm(dry_run=dry_run, locked=True) == "helm for amd64"
    assert site.internet.asked == []


def test_a_dry_run_leaves_no_cache_and_no_lock_file(site: Site) -> None:
    assert (site.chart(dry_run=True), site.run_helm(dry_run=True)) == (chart("1.20.5"), "helm for amd64")
    assert [each.name for each in site.root.iterdir()] == ["ca.pem"]


def test_a_damaged_cache_is_repaired_but_not_by_a_dry_run(site: Site) -> None:
    site.chart()
    [cached] = (site.root / "cache/blobs/sha256").iterdir()
    cached.write_bytes(b"damaged")
    assert (site.chart(dry_run=True), cached.read_bytes()) == (chart("1.20.5"), b"damaged")
    assert site.chart() == cached.read_bytes() == chart("1.20.5")


def test_a_chart_that_differs_from_the_index_is_refused(site: Site) -> None:
    site.internet.files["/helm.cilium.io/cilium-1.20.5.tgz"] = chart("1.20.4")
    with pytest.raises(errors.ConfigInvalid, match="wrong checksum"):
        site.chart()


@pytest.mark.parametrize("dry_run", [False, True])
def test_the_lock_file_is_enforced_for_upstream_and_bundles(site: Site, dry_run: bool) -> None:
    for source in ({}, {"bundle": site.bundle()}):
        with pytest.raises(errors.ConfigInvalid, match="not in a lock file"):
            site.chart(dry_run=dry_run, locked=True, **source)
    UserLock(site.root / "lock.yaml").add(LockData({CHART_URL: Entry("a" * 64)}))
    for source in ({}, {"bundle": site.bundle()}):
        with pytest.raises(errors.ConfigInvalid, match=r"instead of a{64}"):
            site.chart(dry_run=dry_run, **source)


@pytest.mark.parametrize("version", ["1.20.99", "1.20.4"])
def test_a_chosen_version_that_is_not_published_is_blamed(site: Site, version: str) -> None:
    del site.internet.files["/helm.cilium.io/cilium-1.20.4.tgz"]
    with pytest.raises(errors.ConfigInvalid, match=rf"addons\.cilium\.version: .* has no version {version}"):
        site.chart(version)


@pytest.mark.parametrize("index", [None, b"<html>Log in</html>", b"entries: [", b""])
def test_a_missing_or_broken_index_does_not_blame_the_version(site: Site, index: bytes | None) -> None:
    del site.internet.files["/helm.cilium.io/index.yaml"]
    site.internet.files |= {} if index is None else {"/helm.cilium.io/index.yaml": index}
    with pytest.raises(errors.Unreachable, match=r"index\.yaml (returned 404|is not the index)"):
        site.chart("1.20.4")


def test_a_required_lock_file_chooses_the_version(site: Site) -> None:
    site.chart("1.20.4")
    assert tools.available_chart_version(site.settings()) == "1.20.5"
    assert tools.available_chart_version(site.settings(locked=True)) == "1.20.4"


def test_a_bundle_provides_its_own_versions_and_installs_neither(site: Site) -> None:
    bundle = site.bundle("1.20.4")
    assert tools.available_chart_version(site.settings(bundle=bundle)) == "1.20.4"
    assert site.chart("1.20.4", bundle=bundle) == chart("1.20.4")
    assert site.run_helm(bundle=bundle) == "helm for amd64"
    assert site.internet.asked == []
    Bundle(Path(bundle)).verify()
    assert {each.name for each in Bundle(Path(bundle)).catalog().binaries} == {"kubelet", "cni-bridge"}


def test_bundles_that_differ_only_in_a_tool_are_different_files_on_machines(site: Site) -> None:
    assert len({Bundle(Path(site.bundle(each))).contents_id() for each in ("1.20.4", "1.20.5")}) == 2


def test_a_bundle_without_the_needed_chart_names_the_command(site: Site) -> None:
    bundle_writer.write(site.root / "old.bundle", CONTENTS)
    for bundle, has in ((site.root / "old.bundle", "does not have"), (site.bundle("1.20.4"), "chart 1.20.4")):
        with pytest.raises(errors.ConfigInvalid, match=has) as caught:
            site.chart(bundle=str(bundle))
        assert "kubeboot bundle create --pod-network cilium" in str(caught.value.hint)


def test_a_damaged_tool_in_a_bundle_is_not_used(site: Site) -> None:
    path = Path(site.bundle())
    path.write_bytes(path.read_bytes().replace(b"echo helm", b"echo harm"))
    with pytest.raises(errors.ConfigInvalid, match="is damaged"):
        site.run_helm(bundle=str(path))


@pytest.mark.parametrize("directory", ["bin", "sbin"])
def test_an_installed_helm_is_preferred(site: Site, directory: str) -> None:
    (site.root / directory).mkdir()
    (site.root / directory / "helm").write_bytes(helm_program("me"))
    (site.root / directory / "helm").chmod(0o755)
    assert (site.run_helm(), site.internet.asked) == ("helm for me", [])


def test_the_user_must_install_helm_where_none_fits(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(errors.ConfigInvalid, match="has none for amd64") as other_arch:
        site.run_helm(bundle=site.bundle(arch="arm64"))
    monkeypatch.setattr(system, "PLATFORM", "darwin")
    with pytest.raises(errors.ConfigInvalid, match="only for Linux") as macos:
        site.run_helm()
    assert "install Helm" in str(other_arch.value.hint) and "install Helm" in str(macos.value.hint)


def test_helm_is_not_put_where_programs_cannot_run(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(site.root))
    noexec = (tempfile.gettempdir(), "/var/tmp")
    monkeypatch.setattr(os, "statvfs", lambda at: SimpleNamespace(f_flag=NOEXEC * (at in noexec)))
    with tools.open_helm(site.settings(bundle=site.bundle()), dry_run=False) as path:
        assert (path.parents[1], path.parent.stat().st_mode & 0o777) == (site.root, 0o700)
    assert not path.parent.exists()
