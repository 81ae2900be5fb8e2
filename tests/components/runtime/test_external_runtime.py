"""Machines whose container runtime is managed by their owner and not by kubeboot."""

from __future__ import annotations

import dataclasses
import io
import json
import random
import tarfile
from collections.abc import Iterator

import pytest

from kubeboot.artifacts import docker_archive, oci
from kubeboot.artifacts.api import Image
from kubeboot.base import errors
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.kubelet.config import node_config
from kubeboot.components.node import cleanup
from kubeboot.components.runtime.external_runtime.images import EnsureExternalImage
from kubeboot.components.runtime.external_runtime.service import UseRuntime
from kubeboot.config import containerd, cri
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, NodeOptions
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Blocked, Ok
from kubeboot.engine.values import Values
from kubeboot.fleet.discovery import record
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import RuntimeStatus
from kubeboot.operations.doctor import drift
from kubeboot.plans import node_settings
from tests.every import every
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.site import Site
from tests.fakes.site_roles import DedicatedMachines, TwoControlPlanes
from tests.fakes.source import FakeSource
from tests.fakes.step_views import check, target
from tests.preflight.seeds import FIT

SOCKET = cri.DOCKER_ENDPOINT
NAME = "r.io/team/a:1"


def layout(*layers: bytes) -> bytes:
    config, *parts = (oci.Descriptor(oci.LAYER, oci.digest(data), len(data)) for data in (b"{}", *layers))
    manifest = oci.parse_manifest(oci.manifest(config, tuple(parts)))
    blobs = {oci.digest(data): data for data in (manifest.data, b"{}", *layers)}
    sizes = [(digest, len(data)) for digest, data in blobs.items()]
    return b"".join(oci.layout(manifest.descriptor({}), sizes, lambda digest: iter((blobs[digest],))))


class LayoutSource(FakeSource):
    def image(self, image: Image) -> Iterator[bytes]:
        yield layout(b"a layer")


def image_step(*, is_offline: bool) -> EnsureExternalImage:
    return EnsureExternalImage(
        id="images/a", title="a", on="cp-1", image=Image("a", NAME, ""), source=LayoutSource(),
        endpoint=SOCKET, is_offline=is_offline, credentials_files=("/root/logins.json",),
    )  # fmt: skip


def apply(step: EnsureExternalImage, host: FakeHost) -> None:
    step.apply(target(host), Values())


def machine(runtime: str) -> FakeHost:
    host = FakeHost()
    host.runtimes[SOCKET] = RuntimeStatus(runtime)
    return host


def test_dockers_archive_has_the_layers_in_order_whatever_the_chunks() -> None:
    chance = random.Random(1)  # noqa: S311 - test data
    for _ in range(30):
        layers = [chance.randbytes(chance.choice((0, 1, 512, 700))) for _ in range(chance.randrange(1, 5))]
        data, size = layout(*layers), chance.randrange(1, 2000)
        chunks = (data[start : start + size] for start in range(0, len(data), size))
        with tarfile.open(fileobj=io.BytesIO(b"".join(docker_archive.from_layout(chunks, NAME)))) as archive:
            files = {each.name: file.read() for each in archive if (file := archive.extractfile(each))}
        (entry,) = json.loads(files["manifest.json"])
        assert [files[path] for path in (entry["Config"], *entry["Layers"])] == [b"{}", *layers]


@every(
    ("runtime", "is_offline", "operation"),
    [("docker", True, "load_into_docker"), ("docker", False, "pull_image"), ("cri-o", True, "pull_image")],
)
def test_images_are_pulled_and_bundles_are_loaded_into_docker(
    runtime: str, is_offline: bool, operation: str
) -> None:
    host, step = machine(runtime), image_step(is_offline=is_offline)
    apply(step, host)
    assert [change.op for change in host.changes] == [operation] and check(step, host) == Ok()


def test_a_pull_uses_the_credentials_of_its_registry() -> None:
    host = machine("cri-o")
    host.write("/root/logins.json", b'{"auths": {"r.io/team": {"username": "u", "password": "p"}}}')
    apply(image_step(is_offline=False), host)
    assert host.changes[-1].subject == f"{NAME} u:p"


def test_after_a_failed_pull_only_docker_has_a_fallback() -> None:
    docker, other, step = machine("docker"), machine("cri-o"), image_step(is_offline=False)
    for host in (docker, other):
        host.fail_at(NAME, CommandFailed("no route"))
    apply(step, docker)
    assert NAME in docker.image_table
    with pytest.raises(errors.KubebootError, match=f"cannot pull {NAME}: no route"):
        apply(step, other)


def test_a_machine_keeps_its_runtime_in_any_spelling_and_refuses_another() -> None:
    def derive(recorded: str, wanted: str | None) -> str:
        spec = ClusterSpec(node=NodeOptions(cri_socket=wanted))
        return node_settings.derive(spec, dataclasses.replace(FIT, cri_socket=recorded), "worker").cri_socket

    for spelling in (None, "/run//cri-dockerd.sock", "unix:///var/run/cri-dockerd.sock"):
        assert derive(SOCKET, spelling) == SOCKET
    assert derive(*containerd.ENDPOINTS) == ""
    for recorded, wanted in ((SOCKET, containerd.ENDPOINT), (containerd.ENDPOINT, SOCKET)):
        with pytest.raises(errors.ConfigInvalid, match="cannot be changed"):
            derive(recorded, wanted)


def test_websockets_are_disabled_only_for_docker_kubelets_that_have_the_feature_gate() -> None:
    def gates(socket: str, version: str, **chosen: bool) -> object:
        node = NodeSettings("w-1", "192.0.2.21", "worker", cri_socket=socket)
        return node_config(node, {"featureGates": chosen}, version).get("featureGates")

    assert gates(SOCKET, "v1.36.0") == {"ExtendWebSocketsToKubelet": False}
    assert gates(SOCKET, "v1.35.0") is None and gates(cri.CRIO_ENDPOINT, "v1.36.0") is None
    assert gates(SOCKET, "v1.36.0", ExtendWebSocketsToKubelet=True) is None


def test_doctor_leaves_a_stopped_runtime_to_its_preflight_check() -> None:
    use = UseRuntime(id="runtime/service", title="use", on="cp-1", endpoint=SOCKET)
    image = dataclasses.replace(image_step(is_offline=False), requires=frozenset({use.id}))
    plan = Plan("join", "join", (use, image), {"cp-1": "worker"})

    def find(host: FakeHost) -> list[str]:
        found = drift.by_plan(lambda: (plan, ClusterAccess()), "cp-1", host, FakeApi(), "again")
        return sorted(finding.name for finding in found)

    assert find(FakeHost()) == []
    assert find(machine("docker")) == ["Drift-images/a", "Drift-runtime/service"]


def test_a_reset_is_blocked_by_a_stopped_runtime_but_not_by_an_uninstalled_one() -> None:
    host, steps = FakeHost(), {step.id: step for step in cleanup.steps("cp-1", cri_socket=SOCKET)}
    assert steps.keys().isdisjoint({"sweep/containerd", "sweep/images", "sweep/shims"})
    assert check(steps["sweep/pods"], host) == Ok()
    host.write(cri.socket_path(SOCKET), b"")
    assert isinstance(check(steps["sweep/pods"], host), Blocked)


@pytest.mark.slow
@pytest.mark.sim
@pytest.mark.parametrize("kind", [TwoControlPlanes, DedicatedMachines])
def test_no_role_installs_containerd_and_each_machine_stores_its_socket(kind: type[Site]) -> None:
    site = kind()
    hosts = [world.host for world in site.worlds.values()]
    for host in hosts:
        host.runtimes[SOCKET] = RuntimeStatus("docker")
    assert site.up({"node": {"criSocket": SOCKET}}).failed == ()
    for host in hosts:
        assert [c for c in host.changes if "containerd" in c.subject or c.op == "start_container"] == []
        assert not any(b"ctr -n" in file.data for file in host.files.values())
        assert SOCKET.encode() in (
            host.read(kubelet_service.NODE_CONFIG) or host.files[kubelet_service.CONFIG].data
        )
    assert record.read_node_options(site.api).cri_socket is None
    assert site.plan({}).failed == () and site.differences() == {}
