"""Manual changes to kubeadm's static pods are detected and converted to configuration."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
import yaml

from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, HostPathMount
from kubeboot.operations.adopt.comparison import static_pods
from kubeboot.operations.adopt.steps import adopted_pods
from kubeboot.operations.adopt.steps.adopted_pods import PodSettings

IMAGE = "registry.k8s.io/kube-scheduler:v1.36.8"


def pod() -> StaticPod:
    return control_plane_pods.scheduler_pod(ClusterSpec(), IMAGE)


def read_settings(planned: StaticPod, found: bytes) -> PodSettings:
    return static_pods.read_settings(static_pods.PodChange(planned, found))


def manifest(**changes: object) -> bytes:
    """Return the rendered scheduler manifest with the given changes to its container."""
    found = yaml.safe_load(pod().render(""))
    found["spec"]["containers"][0].update(changes)
    return yaml.safe_dump(found).encode()


def test_an_unchanged_manifest_has_no_settings() -> None:
    assert read_settings(pod(), manifest()) == PodSettings()


def test_flags_variables_and_resources_are_found() -> None:
    command = [*pod().command, "--v=4"]
    changed = manifest(
        command=command,
        env=[{"name": "GOGC", "value": "50"}],
        resources={"requests": {"cpu": "100m", "memory": "1Gi"}},
    )
    found = read_settings(pod(), changed)
    assert found.arguments == (("v", "4"),)
    assert found.variables == (("GOGC", "50"),)
    spec = adopted_pods.with_settings(ClusterSpec(), {"kube-scheduler": found})
    assert [(each.name, each.value) for each in spec.scheduler.extra_args] == [("v", "4")]
    made = control_plane_pods.static_pod.with_patches(control_plane_pods.scheduler_pod(spec, IMAGE), spec)
    container = yaml.safe_load(made.render(""))["spec"]["containers"][0]
    assert container["command"] == command
    assert container["env"] == [{"name": "GOGC", "value": "50"}]
    assert container["resources"] == {"requests": {"cpu": "100m", "memory": "1Gi"}}


def test_a_mounted_file_is_found() -> None:
    data = yaml.safe_load(manifest())
    data["spec"]["containers"][0]["volumeMounts"].append({"name": "policy", "mountPath": "/etc/policy"})
    data["spec"]["volumes"].append(
        {"name": "policy", "hostPath": {"path": "/srv/policy", "type": "Directory"}}
    )
    (volume,) = read_settings(pod(), yaml.safe_dump(data).encode()).volumes
    wanted = HostPathMount(
        name="policy",
        host_path="/srv/policy",
        mount_path="/etc/policy",
        read_only=False,
        path_type="Directory",
    )
    assert volume == wanted


def test_explicit_configuration_overrides_adopted_settings() -> None:
    asked = ClusterSpec.model_validate({"scheduler": {"extra_args": ({"name": "v", "value": "2"},)}})
    found = PodSettings(arguments=(("v", "4"), ("profiling", "false")))
    spec = adopted_pods.with_settings(asked, adopted_pods.undecided({"kube-scheduler": found}, asked))
    assert {each.name: each.value for each in spec.scheduler.extra_args} == {"v": "2", "profiling": "false"}


def test_control_planes_that_differ_are_named_with_both_values() -> None:
    one = PodSettings(arguments=(("v", "4"),))
    settings = {"cp-1": {"kube-scheduler": one}, "cp-2": {"kube-scheduler": PodSettings()}}
    assert list(adopted_pods.differences(settings)) == ["kube-scheduler --v: cp-1 has 4, cp-2 lacks it"]
    settings["cp-2"] = {"kube-scheduler": dataclasses.replace(one)}
    assert list(adopted_pods.differences(settings)) == []


@pytest.mark.parametrize("text", [b"", b"spec: {}", b"- a", b"spec: {containers: [{command: 3}]}"])
def test_a_damaged_manifest_raises_an_error(text: bytes) -> None:
    with pytest.raises(ValueError, match="damaged"):
        read_settings(pod(), text)


def adopted(changed: bytes) -> Any:
    """Return the pod spec that kubeboot writes after it adopts a scheduler with this manifest."""
    spec = adopted_pods.with_settings(ClusterSpec(), {"kube-scheduler": read_settings(pod(), changed)})
    made = control_plane_pods.static_pod.with_patches(control_plane_pods.scheduler_pod(spec, IMAGE), spec)
    return yaml.safe_load(made.render(""))["spec"]


def test_flags_are_read_in_every_notation() -> None:
    changed = manifest(command=[*pod().command, "--profiling", "--v", "4"], args=["-secure-port=10259"])
    found = read_settings(pod(), changed).arguments
    assert found == (("profiling", "true"), ("v", "4"), ("secure-port", "10259"))


def test_a_repeated_flag_keeps_kubeadms_value_too() -> None:
    command = adopted(manifest(command=[*pod().command, "--bind-address=::1"]))["containers"][0]["command"]
    assert [word for word in command if "bind-address" in word] == [
        "--bind-address=127.0.0.1",
        "--bind-address=::1",
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {"livenessProbe": {"tcpSocket": {"port": 10259}}},
        {"resources": {"limits": {"memory": "1Gi"}}},
        {"env": [{"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}]},
        {"workingDir": "/srv"},
    ],
)
def test_other_changes_of_the_container_are_kept(changes: dict[str, Any]) -> None:
    ((name, value),) = changes.items()
    kept = adopted(manifest(**changes))["containers"][0][name]
    assert (
        "httpGet" not in kept and kept["tcpSocket"] == value["tcpSocket"]
        if "Probe" in name
        else kept == value
    )


def test_a_sidecar_keeps_its_volume() -> None:
    data = yaml.safe_load(manifest())
    sidecar = {"name": "kms", "image": "kms", "volumeMounts": [{"name": "keys", "mountPath": "/keys"}]}
    data["spec"]["containers"].append(sidecar)
    data["spec"]["volumes"].append({"name": "keys", "hostPath": {"path": "/srv/keys"}})
    kept = adopted(yaml.safe_dump(data).encode())
    assert sidecar in kept["containers"] and data["spec"]["volumes"][-1] in kept["volumes"]


def test_a_changed_host_path_of_a_kubeadm_volume_is_kept() -> None:
    changed = manifest().replace(
        b"path: /etc/kubernetes/pki/scheduler/client.conf", b"path: /srv/scheduler.conf"
    )
    sources = {each["name"]: each["hostPath"]["path"] for each in adopted(changed)["volumes"]}
    assert sources["kubeconfig"] == "/srv/scheduler.conf"


@pytest.mark.parametrize(
    ("flag", "mount", "source", "wanted"),
    [
        ("/var/lib/etcd", "/var/lib/etcd", "/var/lib/etcd", "/var/lib/etcd"),
        ("/var/lib/etcd", "/var/lib/etcd", "/var/lib/etcd-restored", "/var/lib/etcd-restored"),
        ("/var/lib/etcd/new/", "/var/lib/etcd", "/data", "/data/new"),
        ("/srv/etcd", "/srv/etcd", "/srv/etcd", "/srv/etcd"),
    ],
)
def test_the_etcd_data_directory_is_resolved_to_its_host_path(
    flag: str, mount: str, source: str, wanted: str
) -> None:
    etcd = stacked_etcd.pod(ClusterSpec(), NodeSettings("cp-1", "192.0.2.11", "control_plane"), "etcd")
    text = etcd.render("").replace("--data-dir=/var/lib/etcd", f"--data-dir={flag}")
    data = yaml.safe_load(text)
    next(each for each in data["spec"]["volumes"] if each["name"] == "etcd-data")["hostPath"]["path"] = source
    mounts = data["spec"]["containers"][0]["volumeMounts"]
    next(each for each in mounts if each["name"] == "etcd-data")["mountPath"] = mount
    found = read_settings(etcd, yaml.safe_dump(data).encode())
    assert found == PodSettings(data_dir=wanted)
    assert adopted_pods.with_settings(ClusterSpec(), {"etcd": found}).etcd.data_dir == wanted


def test_values_of_variables_are_not_shown() -> None:
    values = {
        name: {"etcd": PodSettings(variables=(("KEY", f"secret-{name}"),))} for name in ("cp-1", "cp-2")
    }
    (difference,) = adopted_pods.differences(values)
    assert "KEY" in difference and "secret" not in difference
