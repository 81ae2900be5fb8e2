"""Checksums from a mirror cause one warning per command, and the manual's example avoids it."""

from __future__ import annotations

import dataclasses
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from kubeboot.artifacts import releases
from kubeboot.artifacts.http import HttpClient
from kubeboot.artifacts.lock import Entry, LockData, UserLock
from kubeboot.artifacts.mirrors import DOCKER_HUB, DOCKER_HUB_API
from kubeboot.artifacts.provenance import Publishers
from kubeboot.base import yaml_text
from kubeboot.cluster.machine import artifact_source
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.fleet.runs.delivery import ArtifactSources
from tests.cli.support import run
from tests.fakes import downloads
from tests.fakes.internet import Internet, a_release

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MIRROR = "https://mirror.example.org"
WARNING = f"checksums come from a mirror ({MIRROR})"
PAGE = (Path(__file__).parents[2] / "docs" / "offline.md").read_text()
SETTINGS, ONLINE, AT_THE_SITE = re.findall(r"```\w*\n(.*?)```", PAGE.partition("## Use mirrors")[2], re.S)[:3]
MIRRORS = yaml_text.load(SETTINGS)["artifacts"]["mirrors"]


@dataclasses.dataclass(frozen=True)
class Sites:
    """Loopback servers that stand in for the publishers and for the mirror."""

    upstream: Internet
    mirror: Internet

    def local_url(self, url: str) -> str:
        if url.startswith((MIRROR, self.mirror.url, self.upstream.url)):
            return url.replace(MIRROR, self.mirror.url)
        parts = urlsplit(url.replace(DOCKER_HUB_API, DOCKER_HUB))
        api = "/v2" if parts.path.startswith("/v2/") else ""
        return f"{self.upstream.url}{api}/{parts.netloc}{parts.path.removeprefix(api)}"


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sites]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(releases, "shipped_lock", LockData)  # the stand-ins have other digests
    Path("ca.pem").write_bytes(downloads.authority().certificate)
    with Internet(a_release()).running() as upstream, Internet(a_release()).running() as mirror:
        sites, send = Sites(upstream, mirror), HttpClient.open
        monkeypatch.setattr(
            HttpClient, "open", lambda web, url, *rest: send(web, sites.local_url(url), *rest)
        )
        yield sites


def configure(**artifacts: Any) -> ClusterSpec:
    here = Path.cwd()
    paths = {"caFile": f"{here}/ca.pem", "cacheDir": f"{here}/cache", "lockFile": f"{here}/lock.yaml"}
    document = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "artifacts": paths | artifacts}
    Path("cluster.yaml").write_text(yaml_text.dump(document))
    return ClusterSpec.model_validate({"artifacts": paths | artifacts}, strict=False)


def count_warnings(command: str) -> int:
    ran = run(*command.split(), "--config", "cluster.yaml", "--arch", "amd64")
    assert ran.code == 0, ran.err
    return ran.err.count(f"warning: {WARNING}")


@pytest.mark.parametrize("is_honest", [True, False])
def test_the_example_in_the_manual_accepts_only_the_publishers_files(sites: Sites, is_honest: bool) -> None:
    settings, at_the_site = (text.replace("/etc/", f"{Path.cwd()}/etc/") for text in (SETTINGS, AT_THE_SITE))
    artifacts = yaml_text.load(settings)["artifacts"]
    configure(**artifacts, cacheDir=f"{Path.cwd()}/online")
    locked = run(*shlex.split(ONLINE)[1:])
    assert (locked.code, sites.mirror.asked) == (0, []), locked.err

    configure(**artifacts)
    sites.upstream.asked.clear()
    if not is_honest:
        sites.mirror.files |= {path: b"other" for path in sites.mirror.files if path.endswith("/kubelet")}
    install, pull = (shlex.split(line.removeprefix("sudo ")) for line in at_the_site.splitlines())
    subprocess.run(install, check=True)
    pulled = run(*pull[1:])
    assert pulled.code == 0 if is_honest else pulled.code and "kubelet" in pulled.err, pulled.err
    assert "warning" not in locked.err + pulled.err
    assert not sites.upstream.asked and not any(".sha256" in path for path in sites.mirror.asked)


@pytest.mark.parametrize("host", ["https://dl.k8s.io", "https://github.com", "https://ghcr.io"])
def test_each_command_warns_once_until_the_checksums_are_accepted(sites: Sites, host: str) -> None:
    configure(mirrors={host: MIRRORS[host]})
    assert [count_warnings("artifacts lock"), count_warnings("artifacts pull")] == [1, 1]
    configure()
    assert count_warnings("bundle create --to site.bundle") == 1, "the cache still has the mirror's files"
    assert count_warnings("artifacts pull --locked") == 0


def test_a_mirror_that_supplied_nothing_causes_no_warning(sites: Sites) -> None:
    configure(mirrors={host: [f"{MIRROR}/empty", host] for host in ("https://dl.k8s.io", "https://ghcr.io")})
    assert count_warnings("artifacts pull") == 0 and sites.mirror.asked


def test_a_released_package_needs_no_checksums_from_a_mirror(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    configure(mirrors=MIRRORS)
    assert count_warnings("artifacts lock --from-upstream --lock shipped.yaml") == 0
    monkeypatch.setattr(releases, "shipped_lock", UserLock(Path("shipped.yaml")).read)
    assert count_warnings("artifacts lock") == 0
    assert Path("lock.yaml").read_text() == Path("shipped.yaml").read_text()


def test_an_image_repository_is_a_mirror_too(sites: Sites) -> None:
    manifests = sites.mirror.registry.manifests
    manifests |= {(name.replace("coredns/", ""), tag): each for (name, tag), each in manifests.items()}
    configure(imageRepository="mirror.example.org/registry.k8s.io")
    assert count_warnings("artifacts lock") == 1
    sites.mirror.asked.clear()
    assert count_warnings("artifacts lock --from-upstream --lock new.yaml") == 0
    assert count_warnings("artifacts lock --lock new.yaml") == 0
    assert not sites.mirror.asked


@pytest.mark.parametrize("dry", [False, True])
@pytest.mark.parametrize("delivery", [None, "push", "fetch"])
def test_runs_on_one_machine_and_on_a_fleet_warn_once(sites: Sites, delivery: str | None, dry: bool) -> None:
    events: list[Event] = []
    spec = configure(mirrors=MIRRORS, delivery=delivery or "push")
    fleet = ArtifactSources(spec, events.append, dry_run=dry)
    source = (
        fleet.source("amd64") if delivery else artifact_source.select(spec, "amd64", events.append, dry=dry)
    )
    with getattr(source, "source", source):
        source.catalog()
    (warning,) = (event for event in events if isinstance(event, Notice) and event.level == "warning")
    assert warning.message.startswith(WARNING)


def test_only_the_origin_is_named_and_only_for_what_it_could_choose() -> None:
    url = "https://user:secret@mirror.example.org/v2/token/app"
    assert Publishers().mirror_of_tag("ghcr.io/app:v1", url) == MIRROR
    assert Publishers().mirror_of_tag(f"ghcr.io/app@sha256:{'0' * 64}", url) == ""
    confirmed, from_mirror = Entry("0"), Entry("0", mirror=MIRROR)
    assert confirmed.merge(from_mirror) == from_mirror.merge(confirmed) == confirmed
