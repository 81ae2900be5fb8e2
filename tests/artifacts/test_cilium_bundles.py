"""`bundle` and `artifacts` include Cilium's chart, its images and Helm, but only for its clusters."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeboot.artifacts import oci
from kubeboot.artifacts.releases import ImageRef
from kubeboot.base import system
from kubeboot.cluster.charts.helm import Chart
from tests.artifacts.test_commands import Desk
from tests.cli.support import run
from tests.fakes import downloads, registry, tls
from tests.fakes.datacentre import cilium_chart
from tests.fakes.internet import Internet, a_release, helm_program

pytestmark = [pytest.mark.sim, pytest.mark.slow]

CILIUM = ("--arch=amd64", "--pod-network=cilium")
IMAGES = ("quay.io/cilium/cilium:v1.20.5", "quay.io/cilium/operator-generic:v1.20.5")


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Desk]:
    """A computer on amd64 without Helm."""

    def render(given: Chart, *_: Any) -> bytes:
        assert Path(given.path).read_bytes() == internet.files["/helm.cilium.io/cilium-1.20.5.tgz"]
        assert Path(str(given.program)).read_bytes() == helm_program("amd64")
        found = cilium_chart.objects("1.20.5", json.loads(given.files[0].content or b"{}"))
        return "".join(f"---\n{json.dumps(each)}\n" for each in found).encode()

    monkeypatch.setattr(Chart, "render", render)
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr(system, "SEARCH_PATH", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    images = (*a_release().images, *(ImageRef(name, name) for name in IMAGES))
    with Internet(dataclasses.replace(a_release(), images=images)).running() as internet:
        internet.publish_tools("1.20.5")
        found = Desk(tmp_path, internet)
        found.configure()
        yield found


def test_a_bundle_is_the_same_from_upstream_and_from_a_directory(desk: Desk) -> None:
    usb, direct, offline = (str(desk.root / name) for name in ("usb", "direct.bundle", "offline.bundle"))
    made = desk("bundle", "create", *CILIUM, "--addon=cilium", "--to", direct)
    assert made.code == 0, made.err
    assert desk("artifacts", "pull", *CILIUM, "--to", usb).code == 0
    desk.internet.asked.clear()
    desk.configure(cacheDir=str(desk.root / "other"), lockFile=str(desk.root / "other.yaml"))
    again = desk("bundle", "create", *CILIUM, "--from", usb, "--to", offline)
    assert (again.out.split()[:1], desk.internet.asked) == (made.out.split()[:1], []), again.err
    assert "with cilium-chart 1.20.5 and helm v4.3.2" in desk("bundle", "verify", direct).out
    shown = json.loads(run("bundle", "show", direct, "-o", "json").out)
    assert [each["name"] for each in shown["tools"]] == ["cilium-chart", "helm"]
    assert "helm" not in [each["name"] for each in shown["binaries"]]
    assert {each["name"] for each in shown["images"]} >= set(IMAGES)


def test_a_push_copies_the_images_and_no_tool(desk: Desk) -> None:
    file = str(desk.root / "site.bundle")
    desk("bundle", "create", *CILIUM, "--to", file)
    certificate = tls.issued(downloads.authority(), "registry", "127.0.0.1")
    with tls.Server(registry.Registry("").answer, certificate).running() as server:
        pushed = desk("bundle", "push", file, f"{server.address}/k8s")
    assert pushed.code == 0, pushed.err
    assert "/cilium/cilium:v1.20.5" in pushed.out and pushed.out.count("kubeboot-binaries") == 1


def test_a_lock_file_is_enough_for_a_locked_pull(desk: Desk) -> None:
    assert desk("artifacts", "lock", *CILIUM).code == 0
    desk.configure(cacheDir=str(desk.root / "other"))
    desk.internet.asked.clear()
    pulled = desk("artifacts", "pull", *CILIUM, "--locked")
    assert pulled.code == 0, pulled.err
    assert [path for path in desk.internet.asked if path.endswith(("index.yaml", ".sha256sum"))] == []


@pytest.mark.parametrize("command", ["bundle create", "artifacts pull", "artifacts lock"])
def test_a_dry_run_names_everything_and_keeps_nothing(desk: Desk, command: str) -> None:
    ran = desk(*command.split(), *CILIUM, "--dry-run")
    assert ran.code == 0, ran.err
    for name in (*IMAGES, "/cilium-1.20.5.tgz for amd64", "/helm-v4.3.2-linux-amd64.tar.gz for amd64"):
        assert name in ran.out + ran.err
    assert sorted(each.name for each in desk.root.iterdir()) == ["c.yaml", "ca.pem"]


@pytest.mark.parametrize("command", ["bundle create --to site.bundle", "artifacts lock"])
def test_an_image_that_differs_from_the_charts_digest_is_refused(
    desk: Desk, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(desk.root)
    served, place = desk.internet.registry, ("quay.io/cilium/cilium", "v1.20.5")
    published = served.manifests[place]
    image = {"repository": place[0], "tag": place[1], "digest": oci.digest(published[1]), "useDigest": True}
    desk.internet.publish_tools("1.20.5", values=json.dumps({"image": image}))
    served.add(*place, {"bin/it": b"another program"})
    ran = desk(*command.split(), *CILIUM)
    assert ran.code == 4 and f"{IMAGES[0]} does not match {image['digest']}" in ran.err
    served.manifests[place] = published
    assert desk(*command.split(), *CILIUM).code == 0
    assert IMAGES[0] in (desk.root / "lock.yaml").read_text()


def test_a_listing_sends_no_request_and_says_what_it_lacks(desk: Desk) -> None:
    with (desk.root / "c.yaml").open("a") as file:
        file.write("networking: {podNetwork: cilium}\n")
    ran = desk("artifacts", "list", "--arch=arm64")
    assert "cilium-1.20.5.tgz" in ran.out and "helm-v4.3.2-linux-arm64.tar.gz" in ran.out
    assert "images of cilium are not listed" in ran.err and desk.internet.asked == []


def test_flannel_needs_neither_host(desk: Desk) -> None:
    assert desk("bundle", "create", "--arch=amd64", "--to", str(desk.root / "site.bundle")).code == 0
    assert [path for path in desk.internet.asked if "helm" in path or "cilium" in path] == []


def test_cilium_as_an_addon_leads_to_the_right_flag(desk: Desk) -> None:
    ran = desk("bundle", "create", "--arch=amd64", "--addon=cilium")
    assert ran.code == 2 and "kubeboot bundle create --pod-network cilium" in ran.err
