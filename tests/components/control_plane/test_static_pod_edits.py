"""Manually edited manifests: the reported differences, and the configuration line that preserves them."""

from __future__ import annotations

import pytest

from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import control_plane_pods, static_pod, static_pod_edits
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from tests.components.control_plane.test_control_plane import MANIFEST, NODE, all_steps, machine
from tests.fakes.datacentre import earlier
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

PATCH = {"target": "kube-apiserver", "patch": "spec: {terminationGracePeriodSeconds: 60}"}
PATCHED = ClusterSpec.model_validate({"patches": {"inline": (PATCH,)}})
VERBOSE = ClusterSpec.model_validate({"apiServer": {"extraArgs": ({"name": "v", "value": "2"},)}})


def written(spec: ClusterSpec) -> tuple[FakeHost, StaticPod]:
    """Return a machine with the API server manifest as kubeboot writes it, and the pod."""
    host, step = machine(), all_steps(spec)[control_plane_pods.API_SERVER]
    assert isinstance(step, EnsureStaticPod)
    step.apply(Target(host, NoApi()), Values())
    return host, step.pod


def edit(host: FakeHost, old: str, new: str) -> None:
    text = host.files[MANIFEST].data.decode()
    assert old in text
    host.files[MANIFEST] = File(text.replace(old, new, 1).encode(), 0o600)


def add_flag(host: FakeHost, flag: str) -> None:
    """Add a flag as a user would, on a new line below the program name."""
    text = host.files[MANIFEST].data.decode()
    line = next(line for line in text.splitlines() if line.strip(' -"') == "kube-apiserver" and "- " in line)
    edit(host, f"{line}\n", f"{line}\n{line[: line.index('-')]}- {flag}\n")


@pytest.mark.parametrize("spec", [ClusterSpec(), VERBOSE, PATCHED], ids=["plain", "flags", "patches"])
def test_an_added_flag_is_reported_with_the_configuration_that_preserves_it(spec: ClusterSpec) -> None:
    host, pod = written(spec)
    assert static_pod_edits.find_edits(pod, host) is None
    add_flag(host, "--event-ttl=2h0m0s")
    edits = static_pod_edits.find_edits(pod, host)
    assert edits is not None
    assert str(edits) == (
        f"{MANIFEST} was edited by hand: compared with the configuration, it has --event-ttl=2h0m0s"
    )
    kept = "{name: v, value: '2'}, " if spec is VERBOSE else ""
    line = f"apiServer: {{extraArgs: [{kept}{{name: event-ttl, value: 2h0m0s}}]}}"
    assert edits.configuration(spec) == line


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("Node,RBAC", "Node,RBAC,Webhook", "has --authorization-mode=Node,RBAC,Webhook"),
        ('    - "--allow-privileged=true"\n', "", "lacks --allow-privileged=true"),
        ("cpu: 250m", "cpu: 500m", "has a different container.resources"),
        ("hostNetwork: true", "hostNetwork: true\n  hostAliases: []", "has a different spec.hostAliases"),
    ],
)
def test_every_other_change_is_reported(old: str, new: str, words: str) -> None:
    host, pod = written(ClusterSpec())
    edit(host, old, new)
    assert words in str(static_pod_edits.find_edits(pod, host))


def test_flags_that_the_same_run_removes_from_the_configuration_are_not_an_edit() -> None:
    """An upgrade drops feature gates that the new version lacks."""
    before = ClusterSpec(feature_gates={"SidecarContainers": True})
    host, _ = written(before)
    host.files[cluster_description.PATH] = File(
        cluster_description.step(before, NODE, "10.0.0.11:8443").data  # type: ignore[attr-defined]
    )
    add_flag(host, "--event-ttl=2h0m0s")
    _, pod = written(ClusterSpec())
    edits = static_pod_edits.find_edits(pod, host)
    assert edits is not None and edits.added == ("--event-ttl=2h0m0s",)


@pytest.mark.parametrize("content", [b"", b"kind: Pod: {", b"kind: Pod\n", b"[]"])
def test_a_damaged_file_is_not_an_edit(content: bytes) -> None:
    host, pod = written(ClusterSpec())
    host.files[MANIFEST] = File(content)
    assert static_pod_edits.find_edits(pod, host) is None


def test_a_new_configuration_or_version_is_not_an_edit() -> None:
    host, _ = written(VERBOSE)
    _, pod = written(ClusterSpec())
    assert static_pod_edits.find_edits(pod, host) is None


def test_a_configuration_with_other_input_files_is_not_part_of_an_edit() -> None:
    host, before = written(ClusterSpec())
    description = cluster_description.step(ClusterSpec(), NODE, "10.0.0.11:8443")
    description.apply(Target(host, NoApi()), Values())
    flag = {"name": "oidc-issuer-url", "value": "https://login.example.org"}
    volume = {"name": "oidc", "hostPath": "/etc/oidc.crt", "mountPath": "/etc/oidc.crt", "pathType": "File"}
    host.write("/etc/oidc.crt", b"certificate")
    _, pod = written(
        ClusterSpec.model_validate({"apiServer": {"extraArgs": (flag,), "extraVolumes": (volume,)}})
    )
    assert pod.inputs != before.inputs and static_pod_edits.find_edits(pod, host) is None
    add_flag(host, "--event-ttl=2h0m0s")
    assert str(static_pod_edits.find_edits(pod, host)).endswith("it has --event-ttl=2h0m0s")


def test_a_renewed_input_file_is_not_an_edit() -> None:
    host, pod = written(ClusterSpec())
    host.write(pod.inputs[0], b"renewed")
    assert static_pod_edits.find_edits(pod, host) is None


def test_a_repaired_input_file_is_not_an_edit_and_still_restarts_a_patched_pod() -> None:
    host, pod = written(PATCHED)
    static_pod.PodReader(MANIFEST).prepare_restart(Target(host, NoApi()))
    assert b"mended+1" in host.files[MANIFEST].data
    assert static_pod_edits.find_edits(pod, host) is None


def test_a_manifest_of_an_earlier_kubeboot_is_not_an_edit() -> None:
    host = earlier.revived(earlier.V0_1)["cp-1"]
    for step in all_steps(ClusterSpec()).values():
        if isinstance(step, EnsureStaticPod) and step.pod.name in static_pod_edits.SECTIONS:
            assert static_pod_edits.find_edits(step.pod, host) is None, step.pod.name
