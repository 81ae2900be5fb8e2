"""local-path's directory is closed only if it holds nothing but volumes, by its script and by `up`."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kubeboot.components.optional_addons import objects
from kubeboot.components.optional_addons.volume_directories import CloseDirectories
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Target, Undecided
from kubeboot.engine.values import Values
from tests.fakes.api import FakeApi
from tests.fakes.datacentre import earlier
from tests.fakes.host import FakeHost

DEFAULT = "/opt/local-path-provisioner"
VOLUME = "pvc-0b5c9c1e-7d0f-4c55-9d3e-2f6a1b8c4d70_shop_data"
each_content = pytest.mark.parametrize(
    ("entries", "is_closed"),
    [
        ("", True),
        (f"{VOLUME}/ lost+found/", True),
        (f"{VOLUME}/ photos/", False),
        (f"{VOLUME}/ .hidden", False),
        ("..data/", False),
        ("pvc-backups/", False),
        (f"{VOLUME}.tar", False),
    ],
)
"""A name that ends with a slash is a directory."""


@pytest.mark.needs("linux")
@each_content
def test_the_setup_script(tmp_path: Path, entries: str, is_closed: bool) -> None:
    found = objects.load(addons.shipped()["local-path"], ClusterSpec(), {})
    [script] = (obj["data"]["setup"] for obj in found if obj["kind"] == "ConfigMap")
    parent = tmp_path / "my [v]olumes"
    parent.mkdir()
    parent.chmod(0o755)
    for name in entries.split():
        (Path.mkdir if name.endswith("/") else Path.touch)(parent / name)
    volume = parent / "pvc-1_a_b"
    subprocess.run(("sh", "-c", script), env={"PATH": "/usr/bin:/bin", "VOL_DIR": str(volume)}, check=True)
    assert [each.stat().st_mode & 0o777 for each in (parent, volume)] == [
        0o700 if is_closed else 0o755,
        0o777,
    ]


def fill(host: FakeHost, path: str, entries: str) -> None:
    host.mkdir(path, 0o755)
    for name in entries.split():
        if name.endswith("/"):
            host.mkdir(f"{path}/{name[:-1]}", 0o777)
        else:
            host.write(f"{path}/{name}", b"")


def mode(host: FakeHost, path: str) -> int:
    stat = host.stat(path)
    assert stat is not None
    return stat.mode


def run(host: FakeHost, path: str, api: FakeApi | None = None) -> object:
    """Run the step, and return the kind of its last check."""
    step, target = CloseDirectories(id="a", title="", on="w-1", path=path), Target(host, api or FakeApi())
    if isinstance(step.check(target.view, Values()), Drift):
        step.apply(target, Values())
    return type(step.check(target.view, Values()))


@each_content
def test_the_step(entries: str, is_closed: bool) -> None:
    host = FakeHost()
    assert run(host, "/data") is Ok and host.stat("/data") is None
    fill(host, "/disk", entries)
    host.symlink("/data", "/disk")
    assert (run(host, "/data/"), mode(host, "/disk")) == ((Ok, 0o700) if is_closed else (Undecided, 0o755))
    host.chmod("/disk", mode(host, "/disk") & ~0o007)
    assert run(host, "/data") is Ok


@pytest.mark.parametrize("kind", ["local", "hostPath"])
def test_an_earlier_directory_is_closed_where_it_still_has_volumes(kind: str) -> None:
    spec = {"storageClassName": "local-path", kind: {"path": f"/old/{VOLUME}"}}
    api = FakeApi({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "a"}, "spec": spec})
    for entries, expected in ((f"{VOLUME}/", 0o700), ("photos/", 0o755)):
        fill(host := FakeHost(), "/old", entries)
        assert (run(host, DEFAULT, api), mode(host, "/old")) == (Ok, expected)


@pytest.mark.sim
@pytest.mark.slow
def test_up_closes_the_directories_of_version_1_4_or_fails_last() -> None:
    cluster = earlier.revived(earlier.V1_4)
    shared, *others = cluster.names
    for name in cluster.names:
        fill(cluster[name], DEFAULT, f"{VOLUME}/ notes.txt" if name == shared else f"{VOLUME}/")
    failed = cluster.run_on("workstation", "up --config cluster.yaml")
    assert failed.code == 1 and f"{DEFAULT}, which also holds notes.txt" in failed.last["message"]
    assert [mode(cluster[name], DEFAULT) for name in cluster.names] == [0o755, *[0o700] * len(others)]
    cluster[shared].remove(f"{DEFAULT}/notes.txt")
    cluster.run_on("workstation", "up --config cluster.yaml").require_success()
    assert mode(cluster[shared], DEFAULT) == 0o700
