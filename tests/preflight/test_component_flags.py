"""Flags, feature gates and settings that the target version refuses, wherever they are configured."""

from __future__ import annotations

import json

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.spec import ClusterSpec
from kubeboot.preflight import component_flags, kubelet_settings
from kubeboot.preflight.component_flags import Change, Place
from kubeboot.preflight.upgrade_context import Correction
from tests.fakes.host import FakeHost

UP, PATCH, BACK = Change("v1.36.8", "v1.37.3"), Change("v1.36.4", "v1.36.8"), Change("v1.37.3", "v1.36.8")
HERE = Place("in a patch")
OWN = f"{kubelet_service.CONFIG_DIR}/90-own.conf"
GATES = "featureGates: {SidecarContainers: true}\n"


def spec(text: str) -> ClusterSpec:
    return ClusterSpec.model_validate_json(json.dumps(yaml_text.load(text)))


@pytest.mark.parametrize(
    ("component", "words", "name"),
    [
        ("kube-controller-manager", ["--concurrent-service-syncs=2"], "RemovedFlag"),
        ("kubelet", ["--containerd", "/run/x"], "RemovedFlag"),
        ("kubelet", ["--node_ip=10.0.0.1", "--v", "2"], None),
        ("kubelet", ["--feature-gates", "SidecarContainers=true"], "RemovedGate"),
        ("kube-apiserver", ["--feature-gates=SidecarContainers=true"], "RemovedGate"),
        ("kube-apiserver", ["--runtime-config=api/all=true,scheduling.k8s.io/v1alpha2=true"], "RemovedFlag"),
        ("kube-apiserver", ["--runtime-config=api/all=true", "--v=2"], None),
        ("etcd", ["--experimental-initial-corrupt-check=true"], "RemovedFlag"),
        ("etcd", ["--discovery", "https://example.org"], "RemovedFlag"),
        ("kubelet", ["--Root=/x"], None),
    ],
)
def test_flags_that_prevent_the_new_version_from_starting_are_reported(
    component: str, words: list[str], name: str | None
) -> None:
    found = [finding.name for finding in component_flags.find_flag_problems(component, words, UP, HERE)]
    assert found == ([name] if name else [])
    assert not list(component_flags.find_flag_problems(component, words, PATCH, HERE))


def test_the_hint_for_a_renamed_flag_has_its_new_name() -> None:
    (finding,) = component_flags.find_flag_problems(
        "etcd", ["--experimental-corrupt-check-time=5h"], UP, HERE
    )
    assert finding.hint == "use `corrupt-check-time` there"


@pytest.mark.parametrize(
    ("text", "change", "name", "hint"),
    [
        ("etcd: {extraArgs: [{name: experimental-initial-corrupt-check, value: 'true'}]}", UP, "RemovedFlag",
         "run `kubeboot up` with corrected etcd.extraArgs (use etcd.featureGates.InitialCorruptCheck), then"),
        ("apiServer: {extraArgs: [{name: runtime-config, value: scheduling.k8s.io/v1alpha2=true}]}", UP,
         "RemovedFlag", "with corrected apiServer.extraArgs (remove it)"),
        ("featureGates: {GangScheduling: true}", UP, "RemovedGate",
         "with featureGates.GangScheduling: false, which is its default"),
        ("scheduler: {featureGates: {CompositePodGroup: true}}", BACK, "RemovedGate",
         "with scheduler.featureGates.CompositePodGroup: false"),
        ("apiServer: {extraArgs: [{name: v, value: '2'}]}", UP, None, ""),
        ("node: {kubeletExtraArgs: [{name: containerd, value: /x}]}", UP, None, ""),
    ],
)  # fmt: skip
def test_configuration_settings_that_the_new_version_refuses_are_reported(
    text: str, change: Change, name: str | None, hint: str
) -> None:
    found = list(component_flags.find_configuration_problems(spec(text), change, Correction()))
    assert [finding.name for finding in found] == ([name] if name else [])
    assert all(hint in finding.hint for finding in found)
    assert not list(component_flags.find_configuration_problems(spec(text), PATCH, Correction()))


def kubelet_findings(
    planned: dict[str, str], files: dict[str, str], text: str = "{}", change: Change = UP
) -> list[tuple[str, str]]:
    """Return the name and the hint of each finding."""
    host = FakeHost()
    for path, content in files.items():
        host.write(path, content.encode())
    data = {path: content.encode() for path, content in planned.items()}
    found = kubelet_settings.find_problems(host, data, spec(text), change, Correction())
    return [(finding.name, finding.hint) for finding in found]


@pytest.mark.parametrize(
    ("planned", "files", "expected"),
    [
        ({kubelet_service.CONFIG: GATES}, {}, ("RemovedGate", "run `kubeboot up` with the corrected patch")),
        ({}, {OWN: GATES}, ("RemovedGate", "remove it there")),
        ({}, {"/etc/default/kubelet": 'KUBELET_EXTRA_ARGS="--feature-gates SidecarContainers=true"\n'},
         ("RemovedGate", "remove it there")),
        ({kubelet_service.FLAGS: 'KUBELET_KUBEADM_ARGS="--containerd=/x"\n'}, {},
         ("RemovedFlag", "run `kubeboot up` with the corrected list")),
        ({kubelet_service.CONFIG: "eventRecordQPS: 0\n"}, {}, ("UnlimitedEvents", "eventRecordQPS to 50")),
    ],
    ids=["patch", "drop-in", "own flags", "flags", "events"],
)  # fmt: skip
def test_kubelet_settings_are_checked_in_all_its_files(
    planned: dict[str, str], files: dict[str, str], expected: tuple[str, str]
) -> None:
    ((name, hint),) = kubelet_findings(planned, files)
    assert name == expected[0] and expected[1] in hint
    assert kubelet_findings(planned, files, change=PATCH) == []


@pytest.mark.parametrize(
    "files",
    [
        {f"{kubelet_service.CONFIG_DIR}/90-own.yaml": GATES},
        {"/etc/default/kubelet": "KUBELET_EXTRA_ARGS=--containerd=/x\n", "/etc/sysconfig/kubelet":
         "KUBELET_EXTRA_ARGS=--node_ip=10.0.0.1\n"},
        {OWN: "featureGates: ["},
    ],
    ids=["not a drop-in", "the last file counts", "damaged"],
)  # fmt: skip
def test_files_that_the_kubelet_does_not_use_cause_no_findings(files: dict[str, str]) -> None:
    assert kubelet_findings({}, files) == []


def test_a_later_kubelet_configuration_file_takes_precedence() -> None:
    assert (
        kubelet_findings({kubelet_service.CONFIG: "eventRecordQPS: 0\n"}, {OWN: "eventRecordQPS: 5\n"}) == []
    )


def test_gates_from_the_cluster_configuration_are_not_reported_again_per_machine() -> None:
    assert kubelet_findings({kubelet_service.CONFIG: GATES}, {}, text=GATES) == []
