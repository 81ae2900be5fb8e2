"""Clusters created by kubespray, KubeKey, KubeOne, Cluster API, or kubeadm with unusual settings."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.cluster import addons
from kubeboot.components.network import coredns
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as graph
from kubeboot.fleet.access.connect import Connector
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import discover, owners_etcd, owners_parts
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.operations.adopt import checks, settings
from kubeboot.operations.adopt.installers import cluster_configuration, recognition
from kubeboot.plans import init, node_settings
from kubeboot.preflight.model import PreflightContext
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.operations.adopt.test_settings import KUBELET, cluster, config_map
from tests.preflight import seeds

pytestmark = pytest.mark.sim

PLANE = Machine("cp-1", frozenset({"control_plane", "etcd"}))
HOST_ETCD = ("--etcd-servers=https://192.0.2.11:2379", "--etcd-cafile=/etc/ssl/etcd/ssl/ca.pem")


def control_plane(*server: str, manager: tuple[str, ...] = ()) -> FakeHost:
    host, stacked = FakeHost("cp-1"), "--etcd-servers=https://127.0.0.1:2379"
    for name, flags in (("kube-apiserver", (stacked, *server)), ("kube-controller-manager", manager)):
        pod = {"spec": {"containers": [{"name": name, "command": [name, *flags]}]}}
        host.write(f"/etc/kubernetes/manifests/{name}.yaml", yaml_text.dump(pod).encode())
    return host


def levels(spec: ClusterSpec) -> dict[str, str]:
    return {each.name: each.level for each in checks._find_in_settings(spec)}


@pytest.mark.parametrize(
    ("metadata", "files", "name", "level"),
    [
        ({"annotations": {"cluster.x-k8s.io/machine": "m"}}, {}, "Cluster API", "error"),
        ({"labels": {"machine-controller/owned-by": "1"}}, {}, "KubeOne", "error"),
        ({"labels": {"v1.kubeone.io/operating-system": "ubuntu"}}, {}, "KubeOne", "warning"),
        ({}, {"/etc/hosts": "# kubekey hosts BEGIN\n"}, "KubeKey", "warning"),
        ({}, {"/etc/kubernetes/kubelet.env": "/etc/kubernetes/kubelet-config.yaml"}, "kubespray", "warning"),
    ],
)
def test_the_installer_is_named(metadata: Any, files: dict[str, str], name: str, level: str) -> None:
    host = FakeHost()
    assert not list(recognition.find_problems([{"metadata": {"name": "w-1"}}], host))
    for path, text in files.items():
        host.write(path, text.encode())
    [found] = recognition.find_problems([{"metadata": {"name": "w-1", **metadata}}], host)
    assert name in found.message and found.level == level


def test_a_timer_that_renews_certificates_with_kubeadm_must_stop_first() -> None:
    stage = seeds.Stage(seeds.fit())
    seeds.run("k8s-certs-renew.timer")(stage)
    node = node_settings.derive(stage.spec, stage.facts, "control_plane")
    [found] = recognition.renewal_timer(PreflightContext(stage.spec, node, stage.facts, stage.host))
    assert (found.level, found.hint) == ("error", "systemctl disable --now k8s-certs-renew.timer")


def test_the_port_and_the_pod_subnet_are_read_from_the_manifests() -> None:
    host = control_plane("--secure-port=443", manager=("--cluster-cidr=10.42.0.0/16",))
    spec = settings.read_spec(cluster({"controlPlaneEndpoint": "api.example.org"}), host)
    assert (spec.api_server.bind_port, spec.control_plane_endpoint) == (443, "api.example.org:443")
    assert (spec.networking.pod_subnet, levels(spec)) == ("10.42.0.0/16", {})


@pytest.mark.parametrize(
    ("fields", "found"),
    [
        ({"certificatesDir": "/etc/kubernetes/ssl"}, {}),
        ({"networking": {"serviceSubnet": "10.96.0.0/12,fd00:96::/112"}}, {}),
        ({"networking": {"serviceSubnet": "10.244.0.0/20"}}, {}),
        ({"apiServer": {"extraArgs": [{"name": "removed-long-ago", "value": "1"}]}}, {}),
        ({"apiVersion": "kubeadm.k8s.io/v1beta3", "scheduler": {"extraArgs": {"v": "2"}}}, {}),
        ({"clusterName": "Prod_EU"}, {"ClusterName": "warning"}),
        ({"networking": {"serviceSubnet": "fd00:96::/112,10.96.0.0/12"}}, {"AddressRanges": "error"}),
    ],
)
def test_settings_that_kubeadm_accepts_are_adopted_or_reported_as_findings(
    fields: Any, found: dict[str, str]
) -> None:
    spec = settings.read_spec(cluster(fields), control_plane())
    assert levels(spec) == found
    assert not any("10.96" in each.hint for each in checks._find_in_settings(spec))


@pytest.mark.parametrize("endpoint", ["127.0.0.1:6443", "localhost", "[::1]:6443"])
def test_a_loopback_endpoint_is_replaced_and_reported(endpoint: str) -> None:
    api = cluster({"controlPlaneEndpoint": endpoint})
    assert settings.read_spec(api).control_plane_endpoint is None
    assert [each.level for each in cluster_configuration.find_replaced_endpoint(api)] == ["warning"]


def test_the_hint_for_a_custom_certificate_directory_suggests_a_symlink() -> None:
    host = control_plane("--service-account-key-file=/srv/pki/sa.pub")
    assert "ln -sT /srv/pki /etc/kubernetes/pki" in discover._find_certificates(host, ["ca.key", "sa.pub"])
    assert "ln" not in discover._find_certificates(host, ["ca.key"])


def test_a_cluster_without_kubeadms_addons_is_recognized_by_its_manifest() -> None:
    api, host = cluster({"dns": {"disabled": True}, "proxy": {"disabled": True}}), control_plane()
    machine = ConnectedMachine(PLANE, host, Facts("cp-1"))
    facts = discover._read_any_facts(machine, settings.read_facts, api, b"")
    assert facts is not None and not facts.spec.dns.managed
    host.append("/etc/kubernetes/manifests/kube-apiserver.yaml", b"# kubeboot.io/inputs")
    assert discover._read_any_facts(machine, settings.read_facts, api, b"") is None


@pytest.mark.parametrize("name", ["coredns", "kube-dns"])
def test_a_custom_dns_is_kept_and_new_machines_get_its_address(name: str) -> None:
    api, metadata = cluster(), {"name": name, "namespace": "kube-system"}
    api.put({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"clusterIP": "10.96.0.3"}})
    kubelet = {**KUBELET, "clusterDNS": ["169.254.25.10"]}
    api.put(config_map("kubelet-config", "kubelet", yaml_text.dump(kubelet)))
    spec = settings.read_spec(api)
    assert (spec.dns.managed, coredns.service_address(spec), levels(spec)) == (False, "169.254.25.10", {})
    assert "CoreDNS" not in [addon.name for addon in addons.ADDONS if addon.is_used(spec)]
    with pytest.raises(errors.ConfigInvalid, match=r"dns\.managed"):
        existing_cluster.apply_changes(spec, existing_cluster.from_data({"dns": {"managed": True}}))


def test_a_new_cluster_can_be_created_without_coredns() -> None:
    spec = existing_cluster.from_data({"dns": {"managed": False}})
    plan = init.plan(spec, node_settings.derive(spec, seeds.FIT, "control_plane"), FakeSource(), ())
    assert graph.remaining_seconds(plan) and not [step.id for step in plan.steps if "dns" in step.id]


@pytest.mark.parametrize(("flags", "is_owners"), [(HOST_ETCD, True), ((), False)])
def test_the_etcd_group_may_list_user_managed_members(flags: tuple[str, ...], is_owners: bool) -> None:
    others = (Machine("w-1", frozenset({"worker", "etcd"})), Machine("e-1", frozenset({"etcd"})))
    inventory = Inventory("inventory.ini", (PLANE, *others))
    with Connector(lambda event: None, lambda machine: control_plane(*flags)) as connector:
        assert owners_etcd.is_in_inventory(inventory, connector) is is_owners
    roles = {machine.name: machine.role for machine in owners_etcd.without_members(inventory).machines}
    assert roles == {"cp-1": "control_plane", "w-1": "worker"}


def test_a_worker_that_was_connected_as_an_etcd_machine_loses_that_role() -> None:
    listed = Machine("w-1", frozenset({"worker", "etcd"}))
    _, worker = owners_etcd.without_members(Inventory("inventory.ini", (PLANE, listed))).machines
    with Connector(lambda event: None, lambda machine: control_plane()) as connector:
        assert connector.connect_and_read(listed, lambda each: each.role).result() == "etcd"
        assert connector.connect_and_read(worker, lambda each: each.role).result() == "worker"
        assert connector.connect(worker).role == connector.reuse(worker).role == "worker"


OWN_PROXY = existing_cluster.from_data({"networking": {"kubeProxy": False}})


@pytest.mark.parametrize(
    ("tag", "source", "target", "level", "hint"),
    [
        (":v1.33.4", "v1.33.4", "v1.34.1", "warning", "kube-proxy=mirror:5000/kube-proxy:v1.34.1"),
        (":v1.33.4@sha256:00", "v1.35.2", "v1.36.8", "warning", "kube-proxy:v1.36.8"),
        ("@sha256:00", "v1.35.2", "v1.36.8", "warning", "IMAGE:v1.36.8"),
        (":v1.33.4", "v1.36.8", "v1.37.3", "error", "kube-proxy:v1.36.8"),
        (":v1.33.4", "v1.33.4", "v1.37.3", "error", "upgrade to 1.36 first"),
    ],
)
def test_a_user_managed_kube_proxy_may_be_three_minor_versions_behind(
    tag: str, source: str, target: str, level: str, hint: str
) -> None:
    pod = {"spec": {"containers": [{"name": "kube-proxy", "image": f"mirror:5000/kube-proxy{tag}"}]}}
    meta = {"name": "kube-proxy", "namespace": "kube-system"}
    api = FakeApi({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": meta, "spec": {"template": pod}})
    [found] = owners_parts.find_for_upgrade(api, OWN_PROXY, source, target)
    assert found.level == level and hint in found.hint
    assert not list(owners_parts.find_for_upgrade(api, ClusterSpec(), source, target))


@pytest.mark.parametrize(("server", "count"), [("127.0.0.1:6443", 1), ("127.0.0.1:8443", 0), ("lb:6443", 0)])
def test_a_kube_proxy_that_depends_on_the_users_local_proxy_is_reported(server: str, count: int) -> None:
    api = FakeApi(config_map("kube-proxy", "kubeconfig.conf", f"    server: https://{server}\n"))
    assert len(list(owners_parts.find_local_proxy(api, OWN_PROXY))) == count
