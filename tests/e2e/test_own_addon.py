"""The example addon from docs/writing-addons.md on real machines, and the error for a missing image."""

from __future__ import annotations

import contextlib
import json
import pathlib
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

import pytest

from tests.e2e.support import image_archive
from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import kubectl
from tests.fakes.example_addon import write_files

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]

IMAGE = "docker.io/library/busybox:1.37.0"
"""This image's busybox includes httpd, unlike Alpine's."""
ENABLE = ("kubeboot", "addon", "enable", "hello", "--templates", "/root/addons")


def cluster_wide(cp: Machine) -> set[str]:
    """Return all cluster-scoped objects, except transient ones."""
    kinds = kubectl(cp, "api-resources", "--namespaced=false", "--verbs=list", "-o", "name").split()
    kept = [
        kind for kind in kinds if not kind.startswith(("certificatesigningrequests", "componentstatuses"))
    ]
    return set(kubectl(cp, "get", ",".join(kept), "-o", "name", "--ignore-not-found").split())


@contextlib.contextmanager
def same_objects(cp: Machine) -> Iterator[None]:
    """Assert that the set of cluster-scoped objects is the same after the block."""
    before, after = cluster_wide(cp), set[str]()

    def is_same() -> bool:
        after.clear()
        after.update(cluster_wide(cp))
        return after == before

    yield
    with contextlib.suppress(AssertionError):
        eventually("the same objects", 30, is_same)
    assert after == before


@pytest.fixture(scope="module")
def cluster(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Machine:
    """Create a cluster of a control plane and a worker that both have the image."""
    cp = lab["cp-1"]
    cp.run("kubeboot", "init")
    lab["worker-1"].run(*cp.run("kubeboot", "token", "create", "--print-join-command").out.split())
    give_image(lab, tmp_path_factory.mktemp("image"))
    return cp


def give_image(lab: Lab, directory: pathlib.Path) -> None:
    """Import the example's image on every machine, and wait until the Nodes report it."""
    archive = image_archive.write_busybox(IMAGE, directory)
    for machine in lab.machines:
        machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)

    def is_reported() -> bool:
        names = kubectl(lab["cp-1"], "get", "nodes", "-o", "jsonpath={..images[*].names[*]}").split()
        return names.count(IMAGE) == len(lab.machines)

    eventually("the Nodes to report the image", 120, is_reported)


def give_files(cp: Machine, directory: pathlib.Path, image: str, more: str = "") -> None:
    """Install the example's files with the given image, and append `more` to addon.yaml."""
    for path in (write_files(directory) / "hello").iterdir():
        text = path.read_text().replace(IMAGE, image)
        data = f"{text}{more if path.name == 'addon.yaml' else ''}".encode()
        cp.run("install", "-D", "/dev/stdin", f"/root/addons/hello/{path.name}", stdin=data)


def test_a_missing_image_is_reported_before_anything_changes(
    cluster: Machine, tmp_path: pathlib.Path
) -> None:
    give_files(cluster, tmp_path, "docker.io/library/busybox:0.0.1")
    with same_objects(cluster):
        done = cluster.run(*ENABLE, check=False)
    assert (done.code, "KB_ADDON_IMAGES" in done.err) == (3, True), done.err
    assert "cp-1 lacks docker.io/library/busybox:0.0.1" in done.err


def test_the_example_addon_from_the_documentation_works(cluster: Machine, tmp_path: pathlib.Path) -> None:
    give_files(cluster, tmp_path, IMAGE)
    with same_objects(cluster):
        assert "create Deployment hello/hello" in cluster.run(*ENABLE, "--dry-run").out
        cluster.run(*ENABLE, "--set", "greeting=welcome")
        path = "/api/v1/namespaces/hello/services/hello:80/proxy/index.json"
        assert json.loads(kubectl(cluster, "get", "--raw", path)) == {"greeting": "welcome"}
        cluster.run("rm", "-r", "/root/addons")
        again = cluster.run("kubeboot", "addon", "enable", "hello", "-o", "json").out.splitlines()[-1]
        assert json.loads(again)["changed"] == 0
        cluster.run("kubeboot", "init")
        assert ["hello", "enabled"] in [
            line.split()[:2] for line in cluster.run("kubeboot", "addon", "list").out.splitlines()
        ]
        assert ill(cluster) == []
        cluster.run("kubeboot", "addon", "disable", "hello")


def test_open_prints_a_token_for_a_page_with_its_own_login(cluster: Machine, tmp_path: pathlib.Path) -> None:
    page = "page: /api/v1/namespaces/hello/services/hello:80/proxy/index.json\nlogin: hello/default\n"
    give_files(cluster, tmp_path, IMAGE, page)
    cluster.run(*ENABLE)
    config = tmp_path / "admin.conf"
    config.write_text(cluster.run("kubeboot", "kubeconfig").out)
    command = (sys.executable, "-m", "kubeboot", "open", "hello", "--no-browser", "--kubeconfig", str(config))
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        address, token = (process.stdout.readline().strip() for _ in range(2))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for _ in range(3):
            with opener.open(address, timeout=20) as answer:
                assert json.load(answer) == {"greeting": "hello"}
        process.send_signal(signal.SIGINT)
    assert process.returncode == 0
    who = cluster.run("kubectl", "--kubeconfig", "/dev/null", "--server", f"https://{cluster.address}:6443",
                      "--insecure-skip-tls-verify", "--token", token, "auth", "whoami").out  # fmt: skip
    assert "system:serviceaccount:hello:default" in who
    cluster.run("kubeboot", "addon", "disable", "hello")
