"""Static pods are compared with kubeadm 1.37.1's manifests, and each difference needs a stated reason."""

from __future__ import annotations

import dataclasses
import pathlib
from collections.abc import Iterator
from typing import Any, Literal, get_args, get_origin

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import control_plane_pods, static_pod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import Argument, ClusterSpec, Component, HostPathMount, Variable
from kubeboot.kube.objects import configmaps
from tests.components import manifest_diff

GOLDEN = pathlib.Path(__file__).parents[2] / "golden" / "kubeadm-1.37.1"
SPEC = ClusterSpec()
NODE = NodeSettings("cp-1", "10.0.0.11", "control_plane")
WORKER = NodeSettings("w-1", "10.0.0.21", "worker")
DEBIAN = (
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
)
COMPONENTS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
REASONS = {
    "/metadata/annotations/kubeboot.io/inputs": "restarts the pod when a file changes that it reads at start",
    "/spec/containers/*/startupProbe/initialDelaySeconds": "seen within a second instead of ten to twenty",
    "/spec/containers/*/startupProbe/periodSeconds": "the same",
    "/spec/containers/*/startupProbe/failureThreshold": "the same four minutes in all",
    "/spec/containers/*/securityContext/*": "no more rights than it needs",
}
OWN_REASONS = {
    "etcd": {
        "/spec/containers/etcd/image": "the newer patch that the lock file pairs with 1.37.1",
        "*/etcd-data-marker/*": "it does not start without its data",
    },
    "kube-controller-manager": {
        "/spec/volumes/kubeconfig/hostPath/path": "its own kubeconfig names the files of its certificate",
        "/spec/containers/*/command/--kube-api-*": "its controllers start five seconds earlier",
    },
    "kube-scheduler": {
        "/spec/volumes/kubeconfig/hostPath/path": "its own kubeconfig names the files of its certificate",
        "*/client-certificate/*": "it reads a renewed certificate without a restart",
    },
}
TUNED = {"kube-controller-manager": {f"--{flag}={value}" for flag, value in derived.CONTROLLER_MANAGER_FLAGS}}


def pod(name: str, spec: ClusterSpec = SPEC, node: NodeSettings = NODE) -> StaticPod:
    image = f"registry.k8s.io/{name}:v1.37.1"
    match name:
        case "etcd":
            return stacked_etcd.pod(spec, node, "registry.k8s.io/etcd:3.7.3-0")
        case "kube-apiserver":
            return control_plane_pods.api_server_pod(spec, node, image)
        case "kube-controller-manager":
            return control_plane_pods.controller_manager_pod(spec, image)
        case "kube-scheduler":
            return control_plane_pods.scheduler_pod(spec, image)
        case _:
            return haproxy.pod(spec, node, "docker.io/library/haproxy:2.6.12")


def manifest(found: StaticPod, present: tuple[str, ...] = DEBIAN) -> dict[str, Any]:
    loaded: dict[str, Any] = yaml_text.load(found.render("0" * 32, present))
    return loaded


def container(found: StaticPod) -> dict[str, Any]:
    only: dict[str, Any] = manifest(found)["spec"]["containers"][0]
    return only


@pytest.mark.parametrize("name", COMPONENTS)
def test_the_manifest_matches_kubeadms_except_for_explained_differences(name: str) -> None:
    theirs = yaml_text.load((GOLDEN / f"{name}.yaml").read_text())
    theirs.pop("status")
    reasons = REASONS | OWN_REASONS.get(name, {})
    manifest_diff.explained(manifest_diff.differences(theirs, manifest(pod(name))), reasons)


@pytest.mark.parametrize("name", COMPONENTS)
def test_the_command_line_matches_kubeadms_except_for_tuned_flags(name: str) -> None:
    theirs = yaml_text.load((GOLDEN / f"{name}.yaml").read_text())
    more = TUNED.get(name, set())
    ours = [word for word in pod(name).command if word not in more]
    assert ours == theirs["spec"]["containers"][0]["command"]
    assert more <= set(pod(name).command)


@pytest.mark.parametrize("name", [*COMPONENTS, "haproxy"])
def test_no_container_has_more_privileges_than_listed(name: str) -> None:
    context = container(pod(name))["securityContext"]
    assert "privileged" not in context
    assert context["allowPrivilegeEscalation"] is False
    assert context["capabilities"]["drop"] == ["ALL"]
    added = context["capabilities"].get("add", [])
    assert added == (["NET_BIND_SERVICE"] if name == "kube-apiserver" else [])
    assert manifest(pod(name))["spec"]["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}


def test_haproxy_is_not_root() -> None:
    context = container(pod("haproxy"))["securityContext"]
    assert context["runAsNonRoot"] and context["runAsUser"] == 99 and context["readOnlyRootFilesystem"]


def test_haproxy_mounts_its_config_directory_so_that_a_replaced_file_is_visible() -> None:
    volumes = {v["name"]: v for v in manifest(pod("haproxy"))["spec"]["volumes"]}
    assert volumes["config"]["hostPath"] == {"path": "/etc/kubernetes/haproxy", "type": "Directory"}
    assert volumes["ca"]["hostPath"]["path"] == "/etc/kubernetes/pki/ca.crt"
    assert volumes["run"] == {"name": "run", "emptyDir": {"medium": "Memory"}}


@pytest.mark.parametrize("name", [*COMPONENTS, "haproxy"])
def test_every_mount_has_its_volume(name: str) -> None:
    made = manifest(pod(name))
    mounts = {m["name"] for m in made["spec"]["containers"][0]["volumeMounts"]}
    assert mounts == {v["name"] for v in made["spec"]["volumes"]}


def test_only_the_trust_directories_that_the_machine_has_are_mounted() -> None:
    made = manifest(pod("kube-apiserver"), present=("/etc/pki/tls/certs",))
    assert {v["name"] for v in made["spec"]["volumes"]} == {"etc-pki-tls-certs", "k8s-certs"}


def test_ipv6_addresses_get_brackets_and_their_own_loopback() -> None:
    node = dataclasses.replace(NODE, address="fd00::11")
    assert "--listen-client-urls=https://[::1]:2379,https://[fd00::11]:2379" in pod("etcd", node=node).command
    apiserver = pod("kube-apiserver", node=node)
    assert "--etcd-servers=https://[::1]:2379" in apiserver.command
    assert dict(apiserver.annotations) == {control_plane_pods._ENDPOINT: "[fd00::11]:6443"}
    assert container(apiserver)["livenessProbe"]["httpGet"]["host"] == "fd00::11"


def test_extra_arguments_variables_and_volumes_reach_the_pod() -> None:
    given_by_user = Component(
        extra_args=(Argument(name="v", value="4"), Argument(name="bind-address", value="10.9.9.9")),
        extra_envs=(Variable(name="GODEBUG", value='x="1": #no'),),
        extra_volumes=(
            HostPathMount(name="policy", host_path="/etc/p.yaml", mount_path="/p.yaml", path_type="File"),
        ),
    )
    found = pod("kube-scheduler", ClusterSpec(scheduler=given_by_user))
    assert found.command[-2:] == ("--v=4", "--bind-address=10.9.9.9")
    assert "--bind-address=127.0.0.1" not in found.command
    assert container(found)["env"] == [{"name": "GODEBUG", "value": 'x="1": #no'}]
    assert {"mountPath": "/p.yaml", "name": "policy", "readOnly": True} in container(found)["volumeMounts"]
    assert "/etc/p.yaml" in found.inputs


def test_a_users_authorization_config_removes_the_authorization_mode_flag() -> None:
    argument = Argument(name="authorization-config", value="/a.yaml")
    spec = ClusterSpec.model_validate({"apiServer": {"extraArgs": [argument.model_dump()]}}, strict=False)
    names = [word.partition("=")[0] for word in pod("kube-apiserver", spec).command]
    assert "--authorization-config" in names and "--authorization-mode" not in names
    assert "authorization-mode" in dict(control_plane_pods.api_server_flags(SPEC, NODE))


flags = st.from_regex(r"\A[a-z0-9][a-z0-9-]{0,12}\Z")
values = st.text(st.characters(exclude_categories=("Cs", "Cc")), max_size=20)
arguments = st.lists(st.builds(Argument, name=flags, value=values), max_size=6)


@pytest.mark.slow
@given(st.dictionaries(flags, values, max_size=6), arguments)
def test_extra_arguments_replace_defaults_by_name_and_keep_their_own_order(
    defaults: dict[str, str], extra: list[Argument]
) -> None:
    made = static_pod.build_command("it", tuple(defaults.items()), extra)
    given_words = [f"--{a.name}={a.value}" for a in extra]
    assert made[0] == "it"
    assert list(made[len(made) - len(extra) :]) == given_words
    kept = made[1 : len(made) - len(extra)]
    named = {a.name for a in extra}
    assert list(kept) == [f"--{n}={defaults[n]}" for n in sorted(defaults) if n not in named]


@pytest.mark.slow
@given(
    arguments, st.lists(st.builds(Variable, name=st.from_regex(r"\A[A-Z_]{1,9}\Z"), value=values), max_size=4)
)
def test_arbitrary_user_values_survive_the_yaml_round_trip(
    extra: list[Argument], envs: list[Variable]
) -> None:
    component = Component(extra_args=tuple(extra), extra_envs=tuple(envs))
    found = pod("kube-scheduler", ClusterSpec(scheduler=component))
    made = container(found)
    assert tuple(made["command"]) == found.command
    assert [(e["name"], e["value"]) for e in made.get("env", [])] == [(v.name, v.value) for v in envs]


def test_a_workers_haproxy_is_not_labelled_as_control_plane() -> None:
    assert manifest(pod("haproxy", node=WORKER))["metadata"]["labels"]["tier"] == "node"


@pytest.mark.parametrize("burst", ["300", "7"])
def test_kubeadm_config_lists_the_tuned_controller_manager_flags(burst: str) -> None:
    theirs = (Argument(name="kube-api-burst", value=burst),) if burst == "7" else ()
    spec = ClusterSpec(controller_manager=Component(extra_args=theirs))
    named = configmaps.cluster_configuration(spec, "10.0.0.11:8443")["controllerManager"]["extraArgs"]
    assert {(a["name"], a["value"]) for a in named} == {("kube-api-qps", "100"), ("kube-api-burst", burst)}


SAMPLES = (
    True, False, 7, 1400, "x", "drop", ("x",), {"A": True}, {"A": ("x",)}, {"A": "x"}, {"A": {}},
    {"A": {"description": {}, "objects": "x"}}, {"address": "192.0.2.9"}, {"endpoints": ("https://192.0.2.9:2379",)},
    ({"name": "v", "value": "4"},), ({"name": "v"},),
    ({"name": "v", "host_path": "/v", "mount_path": "/v"},), ({"key": "v", "effect": "NoExecute"},),
    ({"host": "v"},), ({"target": "etcd", "patch": "{}"},), {"endpoint": "https://v", "bucket": "v"},
    ({"issuer_url": "https://v", "audiences": ("v",)},), "00000000-0000-4000-8000-000000000000", "removed",
    "RSA-3072", {"vxlan": 4789}, {"playbook": "site.yml"},
)  # fmt: skip
"""For every configuration field, at least one of these values is valid."""


def with_one_field_changed(model: pydantic.BaseModel) -> Iterator[pydantic.BaseModel]:
    """Yield copies of a model, each with one field, at any depth, set to a non-default value."""
    for name, field in type(model).model_fields.items():
        default = getattr(model, name)
        if isinstance(default, pydantic.BaseModel):
            changed = list(with_one_field_changed(default))
        else:
            changed = [another_value(field.annotation, default)]
        yield from (model.model_copy(update={name: value}) for value in changed)


def another_value(annotation: Any, default: object) -> object:
    choices = get_args(annotation) if get_origin(annotation) is Literal else SAMPLES
    for choice in choices:
        try:
            value = pydantic.TypeAdapter(annotation).validate_python(choice, by_name=True)
        except pydantic.ValidationError:
            continue
        if value != default:
            return value
    raise AssertionError(f"add a sample for {annotation}")


def test_kubeadm_config_has_every_flag_that_kubeadm_does_not_set_itself() -> None:
    """`kubeadm upgrade` writes the manifests again, from its own flags and those of the ConfigMap."""
    kubeadms = {
        name: flag_names(yaml_text.load((GOLDEN / f"{name}.yaml").read_text())) for name in COMPONENTS
    }
    hardened = SPEC.model_copy(update={"profile": "hardened"})
    for spec in (*with_one_field_changed(SPEC), *with_one_field_changed(hardened)):
        assert isinstance(spec, ClusterSpec)
        written = configmaps.cluster_configuration(spec, "10.0.0.11:8443")
        sections = {
            "etcd": written["etcd"].get("local"),
            "kube-apiserver": written["apiServer"],
            "kube-controller-manager": written["controllerManager"],
            "kube-scheduler": written["scheduler"],
        }
        for name, section in sections.items():
            if section is not None:  # etcd may run elsewhere
                named = {argument["name"] for argument in section.get("extraArgs", ())}
                more = flag_names(manifest(pod(name, spec))) - kubeadms[name] - named
                assert not more, f"{name}, with {spec.model_dump(exclude_defaults=True)}"


def flag_names(pod_manifest: dict[str, Any]) -> set[str]:
    command = pod_manifest["spec"]["containers"][0]["command"]
    return {word.removeprefix("--").partition("=")[0] for word in command}
