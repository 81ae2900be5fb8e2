"""Each variable of a kubespray inventory is translated or reported."""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config import addons, cri
from kubeboot.config.validate import field_names
from kubeboot.inventory import ansible, kubespray_report
from kubeboot.inventory.model import Inventory
from tests.every import every

pytestmark = pytest.mark.slow


def inventory_with(worker: dict[str, Any] | None = None, **variables: Any) -> Inventory:
    hosts = {"cp-1": variables, "w-1": variables | (worker or {})}
    groups = {"kube_control_plane": {"hosts": ["cp-1"]}, "kube_node": {"hosts": ["w-1"]}}
    return ansible.parse({"_meta": {"hostvars": hosts}, **groups}, Path("hosts.ini"))


def fields(inventory: Inventory) -> dict[str, Any]:
    return {each.field.rpartition(".")[2]: each.problem or each.value for each in inventory.kubespray}


PODS = {"kube_pods_subnet": "10.50.0.0/16", "kube_pods_subnet_ipv6": "fd00::1:0000/112"}


@every(
    ("variables", "wanted"),
    [
        (
            {"kube_version": "1.35.1", "cluster_name": "a.b"},
            {"kubernetesVersion": "v1.35.1", "dnsDomain": "a.b"},
        ),
        ({"kube_network_plugin": "cilium", **PODS}, {"podNetwork": "none", "podSubnet": "10.50.0.0/16"}),
        (
            {"kube_network_plugin": "flannel", "kube_proxy_mode": "ipvs"},
            {"podNetwork": "flannel", "mode": "nftables"},
        ),
        ({"kube_proxy_remove": "True", "kube_proxy_mode": "ipvs"}, {"kubeProxy": False}),
        ({"supplementary_addresses_in_ssl_keys": "[a, '10.0.0.1']"}, {"certSANs": ("a", "10.0.0.1")}),
        (
            {"kube_network_node_prefix": 25},
            {"extraArgs": ({"name": "node-cidr-mask-size-ipv4", "value": "25"},)},
        ),
        (
            {"ipv6_stack": True, **PODS},
            {
                "podSubnet": "10.50.0.0/16,fd00::1:0/112",
                "serviceSubnet": "must be set for a cluster with IPv6",
            },
        ),
    ],
)
def test_translated_variables(variables: dict[str, Any], wanted: dict[str, Any]) -> None:
    found = inventory_with(**variables)
    assert (fields(found), found.ignored, found.cluster) == (wanted, (), {})


def test_the_container_runtime_is_set_per_machine() -> None:
    found = inventory_with({"container_manager": "docker"}, container_manager="containerd")
    assert [machine.kubespray_cri_socket for machine in found.machines] == ["", cri.DOCKER_ENDPOINT]
    [line] = inventory_with(container_manager="rkt").ignored
    assert line.startswith("container_manager is not one of")


def test_other_variables_are_listed_once_without_their_values() -> None:
    found = inventory_with(
        {"kube_version": "1.35.1"}, kubelet_max_pods=50, vsphere_password="hunter2", ndots=3
    )
    assert found.ignored == (
        "kubelet_max_pods: use kubelet.maxPods",
        "ndots, vsphere_password: kubeboot has no such setting",
        "kube_version of w-1: only the value of the first control plane, cp-1, is used",
    )
    assert inventory_with(ansible_python_interpreter="python3", motd="hello").ignored == ()


@every(
    ("variables", "reported"),
    [
        ({"metallb_enabled": False, "metallb_namespace": "a", "kube_vip_enabled": "false"}, []),
        ({"metallb_enabled": True, "metallb_namespace": "a"}, ["metallb_enabled", "metallb_namespace"]),
        ({"ndots": "2", "kube_cert_dir": "{{ kube_config_dir }}/ssl", "kubeadm_patches": []}, []),
        ({"kube_api_anonymous_auth": False, "kubernetes_audit": False}, ["kube_api_anonymous_auth"]),
        ({"kube_oidc_auth": False, "kube_oidc_url": "a", "kube_apiserver_port": 1}, ["kube_apiserver_port"]),
        ({"rbac_enabled": False}, ["rbac_enabled"]),
        ({"calico_mtu": 1, "cilium_mtu": 1}, ["cilium_mtu"]),
        ({"docker_options": "a", "docker_image_repo": "a"}, ["docker_image_repo"]),
    ],
)
def test_defaults_and_disabled_features_are_listed_apart(
    variables: dict[str, Any], reported: list[str]
) -> None:
    found = inventory_with(kube_network_plugin="cilium", container_manager="containerd", **variables)
    assert [name for line in found.ignored for name in line.partition(":")[0].split(", ")] == reported
    assert set(found.ignored_defaults) == variables.keys() - reported


def test_a_feature_that_only_one_host_enables_is_reported() -> None:
    found = inventory_with({"kube_vip_enabled": True}, kube_vip_enabled=False)
    assert found.ignored == ("kube_vip_enabled: use loadBalancer.virtualIP",)


@every("field", kubespray_report.FIELDS.values())
def test_the_suggested_fields_exist(field: str) -> None:
    section, _, name = field.partition(".")
    known = {"addons": addons.shipped(), "kubelet": ("maxPods",)}.get(section) or field_names((section,))
    assert section in field_names(()) and (not name or name in known)


def test_a_group_listed_as_a_host_is_refused_with_a_hint_to_use_children() -> None:
    parse = functools.partial(ansible.parse, path=Path("hosts.ini"))
    groups = {"kube_control_plane": {"hosts": ["a"]}}
    assert len(parse({**groups, "etcd": {"hosts": ["etcd"]}}).machines) == 2
    with pytest.raises(errors.ConfigInvalid) as caught:
        parse({**groups, "etcd": {"hosts": ["kube_control_plane"]}})
    assert "write [etcd:children]" in str(caught.value.output)


def write(home: Path, **files: str) -> Path:
    (home / "group_vars/all").mkdir(parents=True)
    for name, text in files.items():
        (home / f"group_vars/all/{name}.yml").write_text(text)
    (home / "hosts.ini").write_text("[kube_control_plane]\na\n")
    return home / "hosts.ini"


def test_templates_are_evaluated_in_any_locale_and_may_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LC_ALL", "C")
    text = "{cluster_name: a.b, dns_domain: 'c.{{ cluster_name }}', kube_version: '{{ of_a_role }}'}"
    found = fields(ansible.read(write(tmp_path, cluster=text)))
    assert found == {"dnsDomain": "c.a.b", "kubernetesVersion": "Ansible cannot evaluate it"}


def test_a_yaml_error_has_its_file_and_line(tmp_path: Path) -> None:
    path = write(tmp_path, good="a: !unsafe b", one="a: 1\nx: %hunter2\n", two="b: {{ a }}\n")
    with pytest.raises(errors.ConfigInvalid) as caught:
        ansible.read(path)
    output = str(caught.value.output)
    assert "all/one.yml:2: " in output and "all/two.yml:1: " in output
    assert "good.yml" not in output and "hunter2" not in output
