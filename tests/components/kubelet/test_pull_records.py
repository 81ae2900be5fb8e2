"""Pods can use an image that was imported while the kubelet was pulling it."""

from __future__ import annotations

import hashlib
import json

import pytest

from kubeboot.components.kubelet.pull_records import PULLED, PULLING, ForgetPulls
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Image, Unit
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import kubelet_restart
from tests.fakes.deaths import Killed
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

PROXY, OTHER = "registry.k8s.io/kube-proxy:v1.37.3", "docker.io/library/mine:1"
ID = "sha256:" + "8" * 64


def record(directory: str, key: str, **more: object) -> tuple[str, File]:
    name = f"{directory}/sha256-{hashlib.sha256(key.encode()).hexdigest()}"
    return name, File(json.dumps({"kind": "ImagePulledRecord", "imageRef": key, **more}).encode())


def machine(*records: tuple[str, File]) -> FakeHost:
    host = FakeHost()
    host.files |= dict(records)
    host.image_table = {name: Image(name, "sha256:" + "1" * 64, id=ID) for name in (PROXY, OTHER)}
    host.systemd.units["kubelet.service"] = Unit("kubelet.service", loaded=True, active="active")
    return host


def step() -> ForgetPulls:
    return ForgetPulls(id="kubelet/pull-records", title="", on="cp-1", images=frozenset({PROXY}))


@pytest.mark.parametrize("stale", [record(PULLING, PROXY), record(PULLED, ID)], ids=["pulling", "pulled"])
def test_the_kubelet_starts_again_without_the_record(stale: tuple[str, File]) -> None:
    host = machine(stale)
    target = Target(host, NoApi())
    found = step().check(target.view, Values())
    assert isinstance(found, Drift) and PROXY in found.summary
    step().apply(target, Values())
    assert step().check(target.view, Values()) == Ok()
    assert [tuple(change) for change in host.changes if change.subject != kubelet_restart.DUE] == [
        ("stop", "kubelet.service"),
        ("remove", stale[0]),
        ("start", "kubelet.service"),
    ]


def test_a_record_that_the_kubelet_writes_until_it_stops_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    host = machine(record(PULLING, PROXY))
    target, stop = Target(host, NoApi()), host.stop

    def write_and_stop(unit: str) -> None:
        host.files |= dict([record(PULLED, ID)])
        stop(unit)

    monkeypatch.setattr(host, "stop", write_and_stop)
    step().apply(target, Values())
    assert not host.listdir(PULLING) and not host.listdir(PULLED)


def test_the_kubelet_runs_again_after_a_failed_removal() -> None:
    path, content = record(PULLED, ID)
    host = machine((path, content))
    target = Target(host, NoApi())
    host.fail_at(path, after=True)
    with pytest.raises(CommandFailed):
        step().apply(target, Values())
    assert host.unit("kubelet.service").active == "active"
    assert host.stat(path) is None and isinstance(step().check(target.view, Values()), Drift)
    host.changes.clear()
    step().apply(target, Values())
    assert ("start", "kubelet.service") in host.changes
    assert step().check(target.view, Values()) == Ok()


@pytest.mark.parametrize("change", [3, 4], ids=["before the removal", "before the start"])
def test_the_next_run_starts_a_kubelet_that_an_interrupted_run_left_stopped(change: int) -> None:
    host = machine(record(PULLED, ID))
    target = Target(host, NoApi())
    host.fail_at(change, Killed())
    with pytest.raises(Killed):
        step().apply(target, Values())
    assert host.unit("kubelet.service").active == "inactive"
    host.faults.clear()
    assert isinstance(step().check(target.view, Values()), Drift)
    step().apply(target, Values())
    assert host.unit("kubelet.service").active == "active"
    assert step().check(target.view, Values()) == Ok()


def test_foreign_images_and_images_that_pods_may_already_use_are_left_alone() -> None:
    allowed = record(
        PULLED, ID, credentialMapping={"registry.k8s.io/kube-proxy": {"nodePodsAccessible": True}}
    )
    host = machine(allowed, record(PULLING, OTHER))
    assert step().check(Target(host, NoApi()).view, Values()) == Ok()


def test_without_records_containerd_is_not_queried() -> None:
    host = machine()
    host.images = lambda: pytest.fail("each answer takes a while")  # type: ignore[method-assign]
    assert step().check(Target(host, NoApi()).view, Values()) == Ok()
