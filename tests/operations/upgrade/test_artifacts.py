"""An upgrade checks its binaries and images before it replaces anything."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import re
from pathlib import Path
from typing import Any

import httpcore2
import pytest

from kubeboot.artifacts import bundle_writer, sources
from tests.artifacts.bundle_contents import CONTENTS
from tests.fakes import internet, tls
from tests.fakes.datacentre import releases
from tests.fakes.datacentre.clusters import (
    NEW,
    OLD,
    SINGLE,
    SMALL,
    Cluster,
    Report,
    created,
)
from tests.fakes.datacentre.uplink import Uplink
from tests.fleet.operations import (
    UPGRADE,
)

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UNKNOWN_PATCH = "v1.37.42"
BUNDLE_COMMAND = f"kubeboot bundle create --kubernetes-version {NEW} --also-version {OLD}"


def test_a_bundle_without_one_of_the_minors_is_refused(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cluster, bundle = created(SMALL, "v1.35.12"), tmp_path / "site.bundle"
    bundle_writer.write(bundle, CONTENTS)
    monkeypatch.setattr(releases, "select", sources.select_source)
    cluster.run(f"{UPGRADE} --bundle {bundle}").require_refusal("KB_ARTIFACT", BUNDLE_COMMAND)


def test_the_etcd_version_of_each_minor_is_checked_first(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, select = created(SMALL, "v1.35.12"), releases.select

    def with_old_etcd(*arguments: Any, **options: Any) -> releases.Source:
        catalog = select(*arguments, **options).catalog()
        images = (
            dataclasses.replace(each, name=re.sub(r"etcd:3\.6\.\d+", "etcd:3.6.8", each.name))
            for each in catalog.images
        )
        return releases.Source(dataclasses.replace(catalog, images=tuple(images)))

    monkeypatch.setattr(releases, "select", with_old_etcd)
    cluster.run(UPGRADE).require_refusal("KB_PREFLIGHT", f"{OLD} comes with etcd 3.6.8", BUNDLE_COMMAND)


@pytest.fixture
def cluster() -> Cluster:
    cluster = created(SINGLE)
    cluster["cp-1"].uplink = Uplink("no-client")
    return cluster


@pytest.fixture
def upstream(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> internet.Internet:
    """Publish a patch release that is newer than this kubeboot, for the workstation's real download code."""
    monkeypatch.setattr(internet, "content", lambda each: f"{each.name} {each.version}".encode())
    site = internet.Internet(internet.a_release(UNKNOWN_PATCH))
    site.url = site.registry.url = "https://mirror.example"

    def stream(pool: object, method: str, url: httpcore2.URL, headers: Any, **_: object) -> Any:
        named = {name.decode(): value.decode() for name, value in headers}
        reply = site.answer(tls.Request(method, url.target.decode(), named, b"", 0))
        return contextlib.nullcontext(
            httpcore2.Response(reply.status, headers=reply.headers, content=reply.body)
        )

    monkeypatch.setattr(httpcore2.ConnectionPool, "stream", stream)
    monkeypatch.setattr(releases, "select", sources.select_source)
    return site


def upgrade_from(upstream: internet.Internet, cluster: Cluster, home: Path) -> Report:
    files = {"cacheDir": str(home / "cache"), "lockFile": str(home / "lock.yaml")}
    return cluster.run(
        f"upgrade apply {UNKNOWN_PATCH}", {"artifacts": {"mirrors": upstream.mirrors().table, **files}}
    )


def test_an_unknown_patch_release_is_installed_using_its_published_checksums(
    upstream: internet.Internet, cluster: Cluster, tmp_path: Path
) -> None:
    upgrade_from(upstream, cluster, tmp_path).require_success()
    locked = (tmp_path / "lock.yaml").read_text()
    assert hashlib.sha256(f"kubelet {UNKNOWN_PATCH}".encode()).hexdigest() in locked
    assert f"registry.k8s.io/kube-apiserver:{UNKNOWN_PATCH}" in locked
    assert cluster.versions() == {UNKNOWN_PATCH}


@pytest.mark.parametrize("sums", [None, b"0" * 64], ids=["none", "others"])
def test_an_unknown_patch_with_missing_or_wrong_checksums_is_refused(
    upstream: internet.Internet, cluster: Cluster, tmp_path: Path, sums: bytes | None
) -> None:
    place = f"/dl.k8s.io/release/{UNKNOWN_PATCH}/bin/linux/amd64/kubelet.sha256"
    del upstream.files[place]
    upstream.files |= {place: sums} if sums else {}
    report = upgrade_from(upstream, cluster, tmp_path)
    assert report.code and "kubelet" in str(report.last) and not report.disruptions, report.last
    assert report.changed == ({"cp-1"} if sums else set()), "a wrong checksum shows while files are copied"
    assert cluster["cp-1"].content("/usr/local/bin/kubelet") == f"kubelet {OLD}".encode()
