"""A missing or refused download has a way past it, and a cluster keeps the versions that its user chose."""

from __future__ import annotations

import re
from collections.abc import Iterator
from importlib import resources
from pathlib import Path
from typing import Any

import pytest

from kubeboot.artifacts import chosen_versions, sources
from kubeboot.base import yaml_text
from kubeboot.base.errors import ConfigInvalid
from kubeboot.config.rules import all_rules
from kubeboot.config.rules.artifacts import VERSION_PREFIXES
from kubeboot.config.spec import Artifacts, ClusterSpec
from tests.artifacts.test_commands import Desk, data
from tests.fakes import tls
from tests.fakes.datacentre.clusters import NEW, SINGLE, Cluster, created
from tests.fakes.internet import Internet, a_release

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PROVEN = {"containerd": "v2.3.7", "runc": "v1.5.3"}


def publishing(root: Path, versions: dict[str, str]) -> Iterator[Desk]:
    with Internet(chosen_versions.apply(a_release(), versions)).running() as internet:
        desk = Desk(root, internet)
        desk.configure()
        yield desk


def printed_setting(text: str) -> dict[str, Any]:
    [setting] = re.findall(r"`(artifacts: [^`]+)`", " ".join(text.split()))
    return dict(yaml_text.load(setting)["artifacts"])


def test_the_hint_for_missing_files_leads_to_a_bundle_of_the_proven_releases(tmp_path: Path) -> None:
    create = ("bundle", "create", "--arch", "amd64", "--to", str(bundle := tmp_path / "site.bundle"))
    for desk in publishing(tmp_path, PROVEN):
        failed = desk(*create)
        assert failed.code and "proxy" not in failed.err
        assert not any("1.5.3" in path or "2.3.7" in path for path in desk.internet.asked)
        assert printed_setting(failed.err) == {"versions": PROVEN}
        desk.configure(**printed_setting(failed.err))
        assert desk(*create).code == 0
    [catalog] = sources.catalogs(bundle)
    assert [catalog.binary(name).version for name in ("runc", "ctr")] == ["v1.5.3", "v2.3.7"]
    other = Artifacts(versions={"runc": "v1.5.2"}, lock_file=str(tmp_path / "lock.yaml"))
    with pytest.raises(ConfigInvalid, match=r"contains runc v1\.5\.3"):
        sources.open_bundle(bundle, catalog.kubernetes_version, "amd64", other)


def test_the_hint_for_a_missing_tag_names_its_project(tmp_path: Path) -> None:
    for desk in publishing(tmp_path, {"flannel": "v0.28.4"}):
        assert printed_setting(desk("artifacts", "lock", "--arch", "amd64").err) == {
            "versions": {"flannel": "VERSION"}
        }
        desk.configure(versions={"flannel": "v0.28.4"})
        assert desk("artifacts", "lock", "--arch", "amd64").code == 0
        listed = data(desk("artifacts", "list", "--arch", "amd64", "-o", "json"))
        assert "ghcr.io/flannel-io/flannel:v0.28.4" in str(listed)


@pytest.mark.parametrize(
    ("status", "advice"), [(403, ("refuses", "workstation", "bundle", "mirror")), (410, ("has answered",))]
)
def test_a_registry_that_answers_is_no_network_fault(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: int, advice: tuple[str, ...]
) -> None:
    for desk in publishing(tmp_path, {}):
        reply = tls.Reply(status, b'{"errors": [{"code": "DENIED"}]}')
        monkeypatch.setattr(desk.internet.registry, "answer", lambda request, reply=reply: reply)
        said = " ".join(desk("artifacts", "lock", "--arch", "amd64").err.split())
        assert all(words in said for words in advice) and "check the network" not in said


def test_a_release_that_is_missing_is_not_offered() -> None:
    url = "https://github.com/opencontainers/runc/releases/download/v1.5.3/runc.arm64"
    assert printed_setting(chosen_versions.hint_for_missing([url])) == {"versions": {"runc": "VERSION"}}


def problems(versions: dict[str, str]) -> list[str]:
    return [each.message for each in all_rules.check(ClusterSpec(artifacts=Artifacts(versions=versions)))]


def test_every_pin_can_be_chosen() -> None:
    table = yaml_text.load(resources.files("kubeboot.artifacts").joinpath("lock.yaml").read_text())
    pins = table["releases"]["1.37"] | {name: each["version"] for name, each in table["tools"].items()}
    del pins["kubernetes"], pins["cilium-chart"]
    assert pins.keys() == VERSION_PREFIXES.keys()
    assert problems(pins) == problems(table["previous"]) == []


@pytest.mark.parametrize("setting", ["kubernetes v1.37.1", "crun v1.2.3", "runc 1.5.3", "runc v1.5.3/../x"])
def test_an_invalid_choice_is_refused(setting: str) -> None:
    assert len(problems(dict([setting.split()]))) == 1


def test_another_minor_of_etcd_is_refused() -> None:
    spec = ClusterSpec(kubernetes_version="v1.37.3", artifacts=Artifacts(versions={"etcd": "3.6.16-0"}))
    with pytest.raises(ConfigInvalid, match="same minor"):
        sources.release_source(spec, "amd64", offline=True)


def runc(cluster: Cluster) -> bytes:
    return bytes(cluster["cp-1"].read("/usr/local/bin/runc"))


def test_a_cluster_keeps_a_choice_until_it_is_null() -> None:
    cluster = created(SINGLE)
    cluster.run("up --yes", {"artifacts": {"versions": {"runc": "v1.5.3"}}}).require_success()
    for command in ("up --yes", f"upgrade apply {NEW} --yes"):
        cluster.run(command).require_success()
        assert runc(cluster) == b"runc v1.5.3"
    cluster.run("up --yes", {"artifacts": {"versions": {"runc": None}}}).require_success()
    assert runc(cluster) == b"runc v1.5.4"
    [stored] = (
        each["data"]
        for each in cluster.store.list("configmaps")
        if each["metadata"]["name"] == "kubeboot-config"
    )
    assert "versions" not in yaml_text.load(stored["cluster.yaml"])["artifacts"]
