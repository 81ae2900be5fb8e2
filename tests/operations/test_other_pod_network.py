"""A cluster without flannel: the user installs another pod network or kube-proxy, and kubeboot keeps both."""

from __future__ import annotations

import dataclasses
import datetime
import functools

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.cluster import addons
from kubeboot.components.network import other_pod_network, packet_rules
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.components.rotation import system_pods
from kubeboot.config import new_cluster
from kubeboot.engine.step import Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Chain, Link, Unit
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import cluster, object_status
from kubeboot.operations.doctor import cluster_checks, network
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.status import status
from kubeboot.plans import leave
from kubeboot.steps import waits
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes.api import FakeApi
from tests.fakes.commands import a_worker
from tests.fakes.host import FakeHost
from tests.fakes.pictures import differing, essence
from tests.fakes.typed import read, type_init, type_join
from tests.fakes.world import State, World

pytestmark = [pytest.mark.sim, pytest.mark.slow]

OTHER = "networking: {podNetwork: none}\nkubeProxy: {mode: iptables}\n"
NO_PROXY = "networking: {podNetwork: none, kubeProxy: false}\n"
CNI = "/etc/cni/net.d/10-own.conflist"


@functools.cache
def _made(text: str) -> State:
    world = World("cp-1")
    type_init(world, text)
    return world.save()


def a_cluster(text: str = OTHER) -> World:
    """Return a control plane that was created with this configuration."""
    world = World("cp-1")
    world.restore(_made(text))
    return world


def traces(world: World) -> list[str]:
    """Return every path, link and API object that has "flannel" in its name."""
    paths = [*world.host.files, *world.host.dirs, *world.host.symlinks, *world.host.link_table]
    objects = [f"{kind} {space}/{name}" for _, kind, space, name in world.api.objects]
    return [text for text in (*paths, *objects) if "flannel" in text]


def get(world: World, *key: str) -> Object:
    found = world.api.get(*key)
    assert found is not None, key
    return found


def test_init_finishes_when_the_node_is_registered_and_reports_the_missing_network() -> None:
    world = World("cp-1")
    assert type_init(world, OTHER).lacks_pod_network
    node = get(world, "v1", "Node", "cp-1")
    assert not object_status.is_ready(node) and "podCIDR" not in node["spec"]
    assert traces(world) == []
    assert get(world, "apps/v1", "Deployment", "coredns", "kube-system")


def test_once_the_network_is_installed_init_finds_a_ready_node_and_changes_nothing() -> None:
    world = a_cluster()
    world.host.write(CNI, b"{}", 0o644)
    before = essence(world)
    done = type_init(world)
    assert (done.changed, done.lacks_pod_network) == (0, False)
    assert differing(before, essence(world)) == {}


def test_the_controller_manager_allocates_node_cidrs_only_with_a_pod_subnet() -> None:
    for text, expected in (
        (OTHER, set()),
        ("networking: {podNetwork: none, podSubnet: 10.9.0.0/16}", {"cluster-cidr", "allocate-node-cidrs"}),
    ):
        manifest = a_cluster(text).host.files[f"{MANIFEST_DIR}/kube-controller-manager.yaml"].data
        command = yaml_text.load(manifest)["spec"]["containers"][0]["command"]
        flags = {str(word).removeprefix("--").partition("=")[0] for word in command}
        assert flags & {"cluster-cidr", "allocate-node-cidrs"} == expected


def test_kube_proxy_in_iptables_mode_gets_what_iptables_needs() -> None:
    world = a_cluster()
    daemon_set = get(world, "apps/v1", "DaemonSet", "kube-proxy", "kube-system")
    pod = daemon_set["spec"]["template"]["spec"]
    assert pod["containers"][0]["securityContext"]["capabilities"]["add"] == ["NET_ADMIN", "NET_RAW"]
    paths = [volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume]
    assert paths == ["/run/xtables.lock"]
    config = get(world, "v1", "ConfigMap", "kube-proxy", "kube-system")["data"]["config.conf"]
    assert yaml_text.load(config)["mode"] == "iptables" and "clusterCIDR" not in config
    assert yaml_text.load(world.host.files["/var/lib/kubelet/config.yaml"].data)["makeIPTablesUtilChains"]


def test_a_disabled_kube_proxy_is_not_installed_by_a_later_init() -> None:
    world = a_cluster(NO_PROXY)
    for _ in range(2):
        assert world.api.get("apps/v1", "DaemonSet", "kube-proxy", "kube-system") is None
        assert not any("kube-proxy" in image.name for image in world.host.images())
        assert type_init(world).changed == 0


@pytest.mark.parametrize("said", ["networking: {podNetwork: flannel}", "networking: {kubeProxy: false}"])
def test_the_pod_network_and_kube_proxy_settings_are_immutable(said: str) -> None:
    world = a_cluster()
    before = essence(world)
    with pytest.raises(errors.ConfigInvalid) as caught:
        type_init(world, said)
    assert caught.value.reason == "KB_IMMUTABLE"
    assert differing(before, essence(world)) == {}


def test_without_records_the_manifests_show_that_flannel_is_disabled() -> None:
    world = a_cluster()
    del world.host.files["/etc/kubernetes/kubeboot-config.yaml"]
    world.host.stop(KUBELET_UNIT)
    world.api.unavailable = "connection refused"
    type_init(world, "kubeProxy: {mode: iptables}")
    assert traces(world) == []


def test_existing_cni_plugins_of_another_version_are_kept() -> None:
    world = World("cp-1")
    world.host.write("/opt/cni/bin/portmap", b"theirs", 0o755)
    type_init(world, OTHER)
    assert world.host.read("/opt/cni/bin/portmap") == b"theirs"
    assert world.host.read("/opt/cni/bin/loopback") is not None
    assert world.host.read("/opt/cni/bin/flannel") is None


def test_a_worker_joins_without_flannel() -> None:
    world = a_worker()
    record = get(a_cluster(), "v1", "ConfigMap", "kubeboot-config", "kube-system")
    for name in ("kubeadm-config", "kubelet-config"):
        world.api.put(get(a_cluster(), "v1", "ConfigMap", name, "kube-system"))
    world.api.put(record)
    world.api.delete("apps/v1", "DaemonSet", "kube-flannel-ds", "kube-flannel")
    assert type_join(world).lacks_pod_network
    assert traces(world) == []
    assert type_join(world).changed == 0


def waiting(*, other_is_ready: bool, age: float, message: str = "cni plugin not initialized") -> str | None:
    """Return the reason for waiting for a Node without a pod network, or None if the wait is over."""
    api, host = FakeApi(), FakeHost()
    for name, ready in (("cp-1", other_is_ready), ("worker-1", False)):
        conditions = [{"type": "Ready", "status": str(ready), "message": message}]
        status = {"conditions": conditions}
        labels = {"node-role.kubernetes.io/control-plane": ""} if name == "cp-1" else {}
        metadata = {"name": name, "labels": labels}
        api.put({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})
    host.systemd.units[KUBELET_UNIT] = Unit(KUBELET_UNIT, loaded=True, active="active", pid=7)
    host.write("/proc/stat", b"btime 1000\n")
    host.write("/proc/uptime", f"{age} 0\n".encode())
    host.write("/proc/7/stat", f"7 (kubelet) S {'0 ' * 30}".encode())
    return waits.NodeReadyOrWithoutNetwork("worker-1").unmet_reason(View(host, api), Values())


def test_an_installed_pod_network_has_a_minute_to_reach_a_new_node() -> None:
    assert waiting(other_is_ready=True, age=10) is not None
    assert waiting(other_is_ready=True, age=70) is None
    assert waiting(other_is_ready=False, age=10) is None, "it is not installed yet"
    assert waiting(other_is_ready=False, age=70, message="PLEG is not healthy") is not None


def a_daemon_set(name: str, namespace: str, path: str) -> Object:
    volumes = [{"name": "x", "hostPath": {"path": path}}]
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"template": {"spec": {"volumes": volumes}}},
    }


def test_a_ca_rotation_restarts_the_pods_of_the_other_network() -> None:
    api = FakeApi()
    api.put(a_daemon_set("calico-node", "calico-system", "/opt/cni/bin"))
    api.put(a_daemon_set("node-exporter", "monitoring", "/proc"))
    step = system_pods.RestartSystemPods(
        id="r", title="Restart", on="cp-1", authority="new", manages_network=False
    )
    target = Target(FakeHost(), api)
    assert step.check(target.view, Values()) == Drift("restart the pods of calico-node", "change")
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    assert dataclasses.replace(step, manages_network=True, authority="2").check(target.view, Values()) == Ok()


def test_a_reset_reports_the_leftovers_of_the_other_network_without_removing_them() -> None:
    world = a_cluster()
    host = world.host
    assert other_pod_network.describe_leftovers(host) is None
    host.link_table["cali0123456789a"] = Link("cali0123456789a")
    host.chains.append(Chain("ip", "filter", "cali-FORWARD"))
    host.write("/var/lib/calico/nodename", b"cp-1")
    assert other_pod_network.describe_leftovers(host) == (
        "your pod network has left behind the interfaces cali0123456789a, the packet rules in cali-FORWARD, "
        "/var/lib/calico: a reboot removes interfaces and packet rules; rm -r /var/lib/calico"
    )
    plan = leave.plan_reset(host.name, reset_scope.read(host))
    assert not any("cali" in step.title for step in plan.steps)


def test_only_what_kubeboot_installs_is_waited_for_and_restored() -> None:
    spec = new_cluster.with_defaults(read(NO_PROXY).spec)
    assert packet_rules.tables(spec) == {}
    used = [addon.name for addon in addons.ADDONS if addon.is_used(spec)]
    assert used == ["CoreDNS", "haproxy on nodes that joined with kubeadm"]


def test_status_shows_the_pods_of_the_other_network() -> None:
    world = a_cluster()
    world.api.put(a_daemon_set("calico-node", "calico-system", "/etc/cni/net.d"))
    meta = {"name": "calico-node-1", "namespace": "calico-system"}
    world.api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {}, "status": {}})
    found = status.read_status(world.host, world.api, datetime.datetime.now(datetime.UTC))
    assert "calico-node-1" in {pod.name for pod in found.pods}


def test_doctor_advises_installing_a_pod_network_and_skips_the_flannel_checks() -> None:
    world = a_cluster("networking: {podNetwork: none, podSubnet: 10.9.0.0/16}")
    spec = cluster.cluster_spec(world.api)
    found = status.read_status(world.host, world.api, datetime.datetime.now(datetime.UTC))
    context = DoctorContext("cp-2", "192.0.2.12", spec, world.host, world.api, found)
    assert [*network.flannel(context), *network.overlay(context)] == []
    [finding] = cluster_checks.nodes(context)
    assert finding.name == "NodeReady-cp-1" and finding.hint.startswith("install your pod network now")
