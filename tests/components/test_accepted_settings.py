"""The components of each Kubernetes minor version accept all settings that kubeboot generates."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.kubelet import config as kubelet
from kubeboot.components.network import kube_proxy
from kubeboot.config import command_line, component_schema, security, versions
from kubeboot.config.component_schema import Schema
from kubeboot.config.rules import control_plane as flag_rules
from kubeboot.config.rules import field_types
from kubeboot.config.spec import Argument, ClusterSpec
from kubeboot.kube.objects import configmaps
from tests.components.control_plane.test_control_plane import CATALOG, NODE
from tests.config.support import load

PROFILES = (
    "{}",
    "{profile: hardened}",
    "{networking: {podSubnet: '10.244.0.0/16,fd00::/48', serviceSubnet: '10.96.0.0/16,fd01::/112'}}",
    "{apiServer: {verifyKubelets: true}, kubelet: {maxPods: 60}}",
)


def commands(spec: ClusterSpec) -> Iterator[tuple[str, list[str]]]:
    """Yield each control plane component and the kubelet with their flags."""
    catalog = dataclasses.replace(CATALOG, kubernetes_version=spec.kubernetes_version)
    for step in control_plane_pods.steps(spec, NODE, catalog):
        if isinstance(step, EnsureStaticPod):
            yield step.pod.name, list(step.pod.command[1:])
    yield "kubelet", kubelet.flags_env(NODE).partition('"')[2].rstrip('"\n').split()


def flag_problems(component: str, words: list[str], schema: Schema) -> Iterator[object]:
    for name, value in command_line.read_flags(words, schema.flags[component]):
        argument = Argument.model_construct(name=name, value=value)
        yield from flag_rules.check_flag((component,), component, argument, schema)


@pytest.mark.parametrize("minor", versions.RELEASES)
@pytest.mark.parametrize("text", PROFILES)
def test_flags_and_files_are_known_to_the_components(minor: int, text: str) -> None:
    version = versions.RELEASES[minor].version
    spec = spec_of(version, text)
    schema, found = component_schema.for_version(version), dict(commands(spec))
    assert {*found} == {"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"}
    problems = [each for name, words in found.items() for each in flag_problems(name, words, schema)]
    shared = kubelet.kubelet_config(spec)
    proxy = dict(kube_proxy.values(spec)["files"])["config.conf"]  # type: ignore[call-overload]
    files = {
        "KubeletConfiguration": {**shared, **kubelet.node_config(NODE, shared, version)},
        "KubeProxyConfiguration": yaml_text.load(proxy),
    }
    for type_, fields in files.items():
        problems += field_types.check_type((type_,), type_, without_head(fields), schema)
    assert problems == []


def without_head(fields: dict[str, object]) -> dict[str, object]:
    return {name: value for name, value in fields.items() if name not in ("apiVersion", "kind")}


def test_crash_loop_back_off_is_not_set_for_a_kubelet_that_refuses_it() -> None:
    assert "crashLoopBackOff" in kubelet.node_config(NODE, {}, "v1.35.0")
    assert "crashLoopBackOff" not in kubelet.node_config(NODE, {}, "v1.34.0")


def spec_of(version: str, text: str = "{}") -> ClusterSpec:
    head = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "kubernetesVersion": version}
    return load(yaml_text.dump({**head, **yaml_text.load(text)})).spec


TUNED_ETCD = """
etcd:
  featureGates: {CompactHashCheck: true}
  extraArgs: [{name: watch-progress-notify-interval, value: 9s}, {name: heartbeat-interval, value: "200"}]
"""


@pytest.mark.parametrize(
    ("version", "text", "expected"),
    [
        ("1.33", "{}", "experimental-initial-corrupt-check=true"
         " experimental-watch-progress-notify-interval=5s"),
        ("1.34", "{}", "feature-gates=InitialCorruptCheck=true watch-progress-notify-interval=5s"),
        ("1.33", TUNED_ETCD, "experimental-compact-hash-check-enabled=true"
         " experimental-initial-corrupt-check=true"
         " experimental-watch-progress-notify-interval=9s heartbeat-interval=200"),
        ("1.34", TUNED_ETCD, "feature-gates=CompactHashCheck=true,InitialCorruptCheck=true"
         " watch-progress-notify-interval=9s heartbeat-interval=200"),
    ],
)  # fmt: skip
def test_etcd_gets_the_same_settings_under_the_flag_names_of_its_minor_version(
    version: str, text: str, expected: str
) -> None:
    command = stacked_etcd.pod(spec_of(version, text), NODE, "etcd").command
    words = [word for word in command if re.match("--(experimental|feature|watch|heartbeat)", word)]
    assert words == [f"--{word}" for word in expected.split()]


@pytest.mark.parametrize(("version", "api"), [("1.33", "v1beta1"), ("1.34", "v1")])
def test_authentication_is_configured_in_a_version_that_the_api_server_reads(version: str, api: str) -> None:
    written = security.authentication_config(spec_of(version, "{profile: default}"))
    assert written["apiVersion"] == f"apiserver.config.k8s.io/{api}"


NEW_TO_KUBEADM = """
certificates: {algorithm: ECDSA-P384}
etcd: {external: {endpoints: ["https://192.0.2.1:2379"], httpEndpoints: ["https://192.0.2.1:2382"]}}
"""


@pytest.mark.parametrize(
    ("version", "algorithm", "has_urls"),
    [("1.33", "ECDSA-P256", False), ("1.34", "ECDSA-P384", False), ("1.35", "ECDSA-P384", True)],
)
def test_kubeadm_config_contains_only_settings_that_the_kubeadm_version_supports(
    version: str, algorithm: str, has_urls: bool
) -> None:
    written = configmaps.cluster_configuration(spec_of(version, NEW_TO_KUBEADM), "192.0.2.11:8443")
    assert written["encryptionAlgorithm"] == algorithm
    assert ("httpEndpoints" in written["etcd"]["external"]) == has_urls
