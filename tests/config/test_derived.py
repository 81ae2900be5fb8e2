"""The flags, volumes, files and settings that each component derives from the cluster configuration."""

from __future__ import annotations

import dataclasses
import re
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.kubelet import config, kubelet_service
from kubeboot.components.runtime import containerd
from kubeboot.config import component_schema, derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import kubelet_and_proxy
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects import configmaps
from kubeboot.steps import files
from tests.fakes.addons import addon_objects
from tests.fakes.source import FakeSource

NODE = NodeSettings("cp-1", "10.0.0.11", "control_plane")
POLICY = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}
PLUGINS = {
    "apiVersion": "apiserver.config.k8s.io/v1",
    "kind": "AdmissionConfiguration",
    "plugins": [{"name": "PodSecurity", "path": "/p.yaml"}],
}


def spec(**fields: Any) -> ClusterSpec:
    return ClusterSpec.model_validate(fields, strict=False, by_alias=True, by_name=False)


def words(found: ClusterSpec, name: str) -> tuple[str, ...]:
    made = {
        "kube-apiserver": control_plane_pods.api_server_pod(found, NODE, "i"),
        "kube-controller-manager": control_plane_pods.controller_manager_pod(found, "i"),
        "kube-scheduler": control_plane_pods.scheduler_pod(found, "i"),
        "etcd": stacked_etcd.pod(found, NODE, "i"),
    }
    return made[name].command


def test_shared_feature_gates_are_merged_with_those_of_each_component() -> None:
    found = spec(
        featureGates={"B": True, "A": False},
        scheduler={"featureGates": {"A": True, "C": True}},
        etcd={"featureGates": {"D": True}},
        kubelet={"featureGates": {"B": False}},
    )
    assert "--feature-gates=A=false,B=true" in words(found, "kube-apiserver")
    assert "--feature-gates=A=false,B=true" in words(found, "kube-controller-manager")
    assert "--feature-gates=A=true,B=true,C=true" in words(found, "kube-scheduler")
    assert [w for w in words(found, "etcd") if "gates" in w] == [
        "--feature-gates=D=true,InitialCorruptCheck=true"
    ]
    assert config.kubelet_config(found)["featureGates"] == {"A": False, "B": False}
    assert proxy_config(found)["featureGates"] == {"A": False, "B": True}


def test_without_gates_there_is_no_flag() -> None:
    assert not any("feature-gates" in w for w in words(spec(), "kube-apiserver"))
    assert "featureGates" not in config.kubelet_config(spec())


def test_audit_and_admission_settings_produce_flags_volumes_and_files() -> None:
    found = spec(audit={"policy": POLICY, "log": {"maxAgeDays": 7}}, admission={"config": PLUGINS})
    pod = control_plane_pods.api_server_pod(found, NODE, "i")
    assert {
        "--audit-policy-file=/etc/kubernetes/audit/policy.yaml",
        "--audit-log-path=/var/log/kubernetes/audit/audit.log",
        "--audit-log-maxage=7",
        "--audit-log-maxbackup=10",
        "--audit-log-maxsize=100",
        "--admission-control-config-file=/etc/kubernetes/admission/config.yaml",
    } <= set(pod.command)
    mounts = {v.name: (v.mount_path, v.read_only, v.kind) for v in pod.volumes}
    assert mounts["audit-policy"] == (derived.AUDIT_POLICY, True, "File")
    assert mounts["audit-log"] == ("/var/log/kubernetes/audit", False, "DirectoryOrCreate")
    assert mounts["admission-config"] == (derived.ADMISSION_CONFIG, True, "File")
    assert {derived.AUDIT_POLICY, derived.ADMISSION_CONFIG} <= set(pod.inputs), "a change restarts it"
    files = {step.path: yaml_text.load(step.data) for step in files_of(found)}
    assert files == {derived.AUDIT_POLICY: POLICY, derived.ADMISSION_CONFIG: PLUGINS}


def files_of(found: ClusterSpec) -> list[files.EnsureFile]:
    return [
        s for s in control_plane_pods.api_server_file_steps(found, NODE) if isinstance(s, files.EnsureFile)
    ]


def test_the_api_servers_manifest_waits_for_its_files() -> None:
    found = spec(audit={"policy": POLICY}, admission={"config": PLUGINS})
    made = {step.id: step for step in control_plane_pods.steps(found, NODE, FakeSource().catalog())}
    wanted = {"control-plane/audit-policy", "control-plane/admission-config", "control-plane/audit-log"}
    assert wanted <= made["control-plane/kube-apiserver"].requires & set(made)


def test_an_audit_log_on_standard_output_has_no_directory() -> None:
    found = spec(audit={"policy": POLICY, "log": {"path": "-"}})
    assert "--audit-log-path=-" in words(found, "kube-apiserver")
    assert not any("maxage" in w for w in words(found, "kube-apiserver"))
    assert [step.id for step in control_plane_pods.api_server_file_steps(found, NODE)] == [
        "control-plane/audit-policy"
    ]


def test_the_default_configuration_derives_no_extra_settings() -> None:
    assert derived.api_server(spec()) == spec().api_server
    assert derived.etcd(spec()) == spec().etcd
    assert control_plane_pods.api_server_file_steps(spec(), NODE) == ()
    assert derived.proxy_variables(spec(), NODE.address) == ()


def test_kubeadm_config_mirrors_every_flag() -> None:
    found = spec(audit={"policy": POLICY}, featureGates={"A": True})
    server = configmaps.cluster_configuration(found, "e:1")["apiServer"]
    assert {"name": "feature-gates", "value": "A=true"} in server["extraArgs"]
    assert {"audit-policy", "audit-log"} == {v["name"] for v in server["extraVolumes"]}


def test_the_kubelets_settings_are_merged() -> None:
    found = spec(kubelet={"maxPods": 55, "authentication": {"anonymous": {"enabled": True}}})
    made = config.kubelet_config(found)
    assert made["maxPods"] == 55
    assert made["authentication"]["anonymous"] == {"enabled": True}
    assert made["authentication"]["webhook"]["enabled"] is True


def test_node_defaults_do_not_override_shared_kubelet_settings() -> None:
    node = dataclasses.replace(NODE, cgroup_v2=False)
    assert config.node_config(node)["failCgroupV1"] is False
    shared = {"resolvConf": "/r", "failCgroupV1": True}
    assert {"resolvConf", "failCgroupV1"}.isdisjoint(config.node_config(node, shared))


def own_of_control_plane(arguments: tuple[tuple[str, str], ...] = (), **shared: Any) -> dict[str, Any]:
    """Return a control plane's node-specific kubelet settings, given the user's `shared` settings."""
    node = dataclasses.replace(NODE, kubelet_arguments=arguments)
    return config.node_config(node, config.kubelet_config(spec(kubelet=shared)))


def test_a_control_plane_kubelet_syncs_every_ten_seconds_by_default() -> None:
    assert own_of_control_plane()["syncFrequency"] == "10s"
    assert "syncFrequency" not in own_of_control_plane(syncFrequency="30s")


@pytest.mark.parametrize(
    ("gates", "flag", "period"),
    [
        ({}, "", "10s"),
        ({"KubeletCrashLoopBackOffMax": True, "AllBeta": False}, "", "10s"),
        ({"AllBeta": False}, "", None),
        ({"KubeletCrashLoopBackOffMax": False}, "", None),
        ({}, "AllAlpha=false,KubeletCrashLoopBackOffMax=false", None),
    ],
)
def test_the_restart_backoff_is_capped_if_the_feature_gate_is_enabled(
    gates: dict[str, bool], flag: str, period: str | None
) -> None:
    made = own_of_control_plane((("feature-gates", flag),) if flag else (), featureGates=gates)
    assert made.get("crashLoopBackOff", {}).get("maxContainerRestartPeriod") == period


def test_max_parallel_image_pulls_is_set_only_if_pulls_are_not_serialized() -> None:
    one, many = (config.kubelet_config(spec(kubelet={"serializeImagePulls": one})) for one in (True, False))
    assert "maxParallelImagePulls" not in one and many["maxParallelImagePulls"] == 3


def test_a_kubelet_has_the_clusters_settings_and_its_patches() -> None:
    source = FakeSource()
    found = spec(patches={"inline": [{"target": "kubeletconfiguration", "patch": "maxPods: 9"}]})
    made = kubelet_service.steps(found, NODE, source.catalog(), source, "kind: K\nmaxPods: 5\nother: 1\n")
    (config,) = [s for s in made if s.id == "kubelet/config" and isinstance(s, files.EnsureFile)]
    assert yaml_text.load(config.data) == {"kind": "K", "maxPods": 9, "other": 1}
    plain = kubelet_service.steps(spec(), NODE, source.catalog(), source, "kind: K\nmaxPods: 5\n")
    (config,) = [s for s in plain if s.id == "kubelet/config" and isinstance(s, files.EnsureFile)]
    assert config.data == b"kind: K\nmaxPods: 5\n", "byte for byte as the cluster has it"


def test_extra_kubelet_flags_come_last() -> None:
    node = dataclasses.replace(NODE, kubelet_arguments=(("v", "4"),))
    assert config.flags_env(node).rstrip().endswith(' --v=4"')


def proxy_config(found: ClusterSpec) -> dict[str, Any]:
    (config,) = [o for o in addon_objects("kube-proxy", found) if o["kind"] == "ConfigMap"]
    loaded: dict[str, Any] = yaml_text.load(config["data"]["config.conf"])
    return loaded


def test_kube_proxys_settings_are_merged() -> None:
    made = proxy_config(spec(kubeProxy={"nodePortAddresses": ["10.0.0.0/8"]}))
    assert (made["nodePortAddresses"], made["mode"]) == (["10.0.0.0/8"], "nftables")
    assert proxy_config(spec())["nodePortAddresses"] == ["primary"]


def test_coredns_gets_its_replicas_upstream_extra_corefile_and_patches() -> None:
    more = "corp.example.org:53 {\n    forward . 10.9.9.9\n}\n"
    found = spec(
        dns={"replicas": 3, "upstream": ["10.0.0.53"], "extraCorefile": more},
        patches={"inline": [
            {"target": "corednsdeployment", "type": "merge", "patch": "spec: {minReadySeconds: 5}"},
        ]},
    )  # fmt: skip
    made = {obj["kind"]: obj for obj in addon_objects("coredns", found)}
    assert (made["Deployment"]["spec"]["replicas"], made["Deployment"]["spec"]["minReadySeconds"]) == (3, 5)
    corefile = made["ConfigMap"]["data"]["Corefile"]
    assert "forward . 10.0.0.53 {" in corefile and corefile.endswith(f"}}\n{more}")


def test_a_patch_that_cannot_be_applied_is_refused_before_anything_is_changed() -> None:
    found = spec(
        patches={"inline": [{"target": "etcd", "type": "json", "patch": "[{op: remove, path: /no}]"}]}
    )
    with pytest.raises(errors.ConfigInvalid, match="the json patch of etcd cannot be applied"):
        stacked_etcd.steps(found, NODE, FakeSource().catalog())


def test_containerds_proxy_variables_are_in_its_unit() -> None:
    found = spec(containerd={"httpsProxy": "http://p:3128", "noProxy": ["r.example.org"]})
    catalog = FakeSource().catalog()
    node = dataclasses.replace(NODE, proxy_variables=derived.proxy_variables(found, NODE.address))
    unit = containerd.unit(node, catalog)
    assert 'Environment="HTTPS_PROXY=http://p:3128"\n' in unit and "HTTP_PROXY=" not in unit.replace(
        "HTTPS_", ""
    )
    (never,) = re.findall(r'Environment="NO_PROXY=(.*)"', unit)
    assert never == (
        "localhost,127.0.0.1,10.0.0.11,10.244.0.0/16,10.96.0.0/12,.svc,.cluster.local,r.example.org"
    )
    assert "Environment" not in containerd.unit(NODE, catalog)


def test_kubeboots_kubelet_settings_are_valid_and_its_managed_fields_exist() -> None:
    ours = config.kubelet_config(spec())
    settings = {k: v for k, v in ours.items() if k not in ("apiVersion", "kind")}
    assert not list(kubelet_and_proxy.check_kubelet(spec(kubelet=settings))), "our own settings break no rule"
    types = component_schema.for_version(spec().kubernetes_version).types
    assert set(settings) <= set(types["KubeletConfiguration"])
    for kind, owned in (
        ("KubeletConfiguration", kubelet_and_proxy.managed_kubelet_fields(spec())),
        ("KubeProxyConfiguration", kubelet_and_proxy.managed_proxy_fields(spec())),
    ):
        assert {field.split(".")[0] for field in owned} <= set(types[kind])
