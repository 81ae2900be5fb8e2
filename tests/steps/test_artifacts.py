"""The generic steps that install a source's binaries and images, and only with the correct checksum."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.engine.step import Drift, Later, Ok, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import DamagedImage, Image, Process
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import artifacts, kubelet_restart
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.fakes.step_contract import converges
from tests.fakes.step_views import check, target

pytestmark = pytest.mark.sim


def binary(source: FakeSource) -> artifacts.EnsureBinary:
    wanted = source.catalog().binary("kubectl")
    return artifacts.EnsureBinary(id="b", title="Install", on="cp-1", binary=wanted, source=source)


def with_binary(data: bytes, mode: int = 0o755) -> FakeHost:
    host = FakeHost()
    host.files["/usr/local/bin/kubectl"] = File(data, mode)
    return host


BINARIES = {
    "absent": (FakeHost, "install kubectl 1.0 as /usr/local/bin/kubectl"),
    "other bytes": (lambda: with_binary(b"old"), "replace /usr/local/bin/kubectl with kubectl 1.0"),
    "other mode": (lambda: with_binary(b"kubectl 1.0 ", 0o700), "/usr/local/bin/kubectl: mode 0700 → 0755"),
}


@pytest.mark.parametrize("case", BINARIES)
def test_a_binary_converges_and_undo_restores_the_previous_state(case: str) -> None:
    made, words = BINARIES[case]
    assert converges(binary(FakeSource()), made()).summary == words


def test_a_binary_with_the_correct_checksum_is_not_fetched() -> None:
    source = FakeSource()
    assert check(binary(source), with_binary(b"kubectl 1.0 ")) == Ok()
    assert source.asked == []


def test_a_binary_with_the_wrong_checksum_is_never_installed() -> None:
    good, bad = FakeSource(), FakeSource("tampered")
    host = with_binary(b"old")
    with pytest.raises(CommandFailed):
        dataclasses.replace(binary(good), source=bad).apply(target(host), Values())
    assert host.files["/usr/local/bin/kubectl"].data == b"old"


def test_a_step_prints_and_compares_without_its_source() -> None:
    step = binary(FakeSource())
    assert "FakeSource" not in repr(step)
    assert step == binary(FakeSource())
    assert hash(step) == hash(binary(FakeSource()))


def image(source: FakeSource, pinned: bool = True) -> artifacts.EnsureImage:
    wanted = source.catalog().image("pause")
    return artifacts.EnsureImage(
        id="i", title="Import", on="cp-1", image=wanted, source=source, pinned=pinned
    )


def with_containerd() -> FakeHost:
    host = FakeHost()
    host.files["/etc/systemd/system/containerd.service"] = File(b"[Service]\n")
    host.systemd.start("containerd.service")
    return host


def test_the_image_check_is_deferred_until_containerd_runs() -> None:
    assert check(image(FakeSource()), FakeHost()) == Later("containerd")


def test_one_image_listing_is_enough_for_images_that_are_already_correct() -> None:
    host, look = with_containerd(), artifacts.ListImages(id="l", title="Look", on="cp-1")
    wanted = image(FakeSource())
    wanted.apply(target(host), Values())
    vals = Values()
    vals.put(artifacts.EXISTING_IMAGES, look.read(View(host, NoApi()), artifacts.EXISTING_IMAGES))
    host.image_table.clear()
    assert wanted.check(View(host, NoApi()), vals) == Ok()
    vals.put(artifacts.EXISTING_IMAGES, look.read(View(host, NoApi()), artifacts.EXISTING_IMAGES))
    assert isinstance(wanted.check(View(host, NoApi()), vals), Drift)


def test_an_image_converges_and_undo_removes_it() -> None:
    assert converges(image(FakeSource()), with_containerd()).summary == "import registry.k8s.io/pause:1.0"


@pytest.mark.parametrize(
    ("digest", "pinned", "words"), [("sha256:0", True, "replace"), ("", False, "pin"), ("", True, None)]
)
def test_an_existing_image_is_checked_for_its_digest_and_pin(
    digest: str, pinned: bool, words: str | None
) -> None:
    source, host = FakeSource(), with_containerd()
    wanted = source.catalog().image("pause")
    host.image_table[wanted.name] = Image(wanted.name, digest or wanted.digest, pinned)
    found = check(image(source), host)
    assert found.summary.startswith(words) if isinstance(found, Drift) and words else found == Ok()
    image(source).apply(target(host), Values())
    assert host.image_table[wanted.name] == Image(wanted.name, wanted.digest, True)


def test_a_pinned_image_satisfies_a_step_that_does_not_require_pinning() -> None:
    source, host = FakeSource(), with_containerd()
    image(source).apply(target(host), Values())
    assert check(image(source, pinned=False), host) == Ok()


def test_an_existing_image_is_pinned_without_being_sent_again() -> None:
    source, host = FakeSource(), with_containerd()
    wanted = source.catalog().image("pause")
    host.image_table[wanted.name] = Image(wanted.name, wanted.digest, pinned=False)
    image(source).apply(target(host), Values())
    assert check(image(source), host) == Ok() and [change.op for change in host.changes] == ["pin_image"]


def test_a_damaged_image_is_unpacked_again_and_the_kubelet_is_restarted_to_retry_at_once() -> None:
    host, step = with_containerd(), artifacts.unpack_step("cp-1")
    host.files["/etc/systemd/system/kubelet.service"] = File(b"[Service]\n")
    host.systemd.start("kubelet.service")
    assert check(step, host) == Ok()
    host.damaged += [DamagedImage(f"r/{name}:1", "sha256:base", (name,)) for name in ("etcd", "coredns")]
    found = check(step, host)
    assert isinstance(found, Drift) and "r/etcd:1 (/etcd), r/coredns:1 (/coredns)" in found.summary
    host.changes.clear()
    step.apply(target(host), Values())
    assert besides_the_mark(host) == [("remove_snapshot", "sha256:base"), ("restart", "kubelet.service")]
    assert check(step, host) == Ok()


def test_a_repair_interrupted_before_the_kubelet_restart_restarts_it_in_the_next_run() -> None:
    host, step = with_containerd(), artifacts.unpack_step("cp-1")
    host.files["/etc/systemd/system/kubelet.service"] = File(b"[Service]\n")
    host.systemd.start("kubelet.service")
    host.damaged.append(DamagedImage("r/etcd:1", "sha256:base", ("etcd",)))
    host.fail_at("sha256:base", after=True)
    with pytest.raises(CommandFailed):
        step.apply(target(host), Values())
    host.changes.clear()
    assert not host.damaged and isinstance(check(step, host), Drift)
    step.apply(target(host), Values())
    assert besides_the_mark(host) == [("restart", "kubelet.service")]
    assert check(step, host) == Ok()


def besides_the_mark(host: FakeHost) -> list[tuple[str, str]]:
    return [(change.op, change.subject) for change in host.changes if change.subject != kubelet_restart.DUE]


@pytest.mark.parametrize(("manifests", "running", "ended"), [
    (("etcd",), ("kube-apiserver",), True),
    (("etcd",), ("kube-apiserver", "etcd"), False),
    ((), ("kube-apiserver",), False),  # etcd runs on dedicated machines
])  # fmt: skip
def test_an_api_server_that_waits_for_etcd_is_killed_before_the_kubelet_restarts(
    manifests: tuple[str, ...], running: tuple[str, ...], ended: bool
) -> None:
    host, step = with_containerd(), artifacts.unpack_step("cp-1")
    host.files["/etc/systemd/system/kubelet.service"] = File(b"[Service]\n")
    host.systemd.start("kubelet.service")
    host.files |= {f"/etc/kubernetes/manifests/{name}.yaml": File(b"") for name in manifests}
    host.process_table |= {pid: Process(pid, name) for pid, name in enumerate(running, 100)}
    host.changes.clear()
    step.apply(target(host), Values())
    assert [op for op, _ in besides_the_mark(host)] == [*(["kill"] if ended else []), "restart"]
