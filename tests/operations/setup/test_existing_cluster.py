"""`init` and `join` on an existing cluster: omitted settings are kept, and harmful changes are refused."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import ADMIN_CONF, MANIFEST_DIR
from kubeboot.cluster.machine import artifact_source
from kubeboot.components.kubelet import certificate
from kubeboot.components.node.node_registration import NO_EXTERNAL_BALANCER
from kubeboot.engine import journal
from kubeboot.host.model import Nic
from kubeboot.operations.doctor import examination
from kubeboot.pki import inspect
from kubeboot.preflight import static_pods
from kubeboot.preflight.model import PreflightContext
from tests.fakes import tls
from tests.fakes.commands import a_worker
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.pictures import differing, essence
from tests.fakes.source import FakeSource
from tests.fakes.typed import read, type_init, type_join
from tests.fakes.world import State, World
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

OWN = """
kubernetesVersion: v1.36.8
clusterName: prod
networking: {podSubnet: 10.50.0.0/16, serviceSubnet: 10.97.0.0/16, dnsDomain: prod.example}
etcd: {dataDir: /var/lib/etcd-ssd}
single: true
kubelet: {maxPods: 60}
apiServer: {certSANs: [k8s.example.org]}
node:
  name: first
  labels: {disk: ssd}
  kubeletExtraArgs: [{name: v, value: "3"}]
"""


@functools.cache
def _made(text: str) -> State:
    world = World("cp-1")
    type_init(world, text)
    return world.save()


def a_cluster(text: str = OWN) -> World:
    """Return a control plane that was created with this configuration."""
    world = World("cp-1")
    world.restore(_made(text))
    return world


def flags(world: World, pod: str) -> list[str]:
    data = world.host.files[f"{MANIFEST_DIR}/{pod}.yaml"].data
    return [str(word) for word in yaml_text.load(data)["spec"]["containers"][0]["command"]]


def unchanged(world: World, type_it: Callable[[], Any]) -> errors.KubebootError:
    """Return the error with which the command is refused, and assert that nothing has changed."""
    before = essence(world)
    with pytest.raises(errors.KubebootError) as caught:
        type_it()
    assert differing(before, essence(world)) == {}
    return caught.value


def test_a_new_cluster_cannot_have_a_version_that_is_supported_only_for_adoption() -> None:
    world = World("cp-1")
    error = unchanged(world, lambda: type_init(world, "kubernetesVersion: v1.33.13"))
    assert (error.reason, error.exit_code) == ("KB_VERSION", 4)
    assert "cannot create a new cluster with Kubernetes v1.33.13" in error.message
    assert "1.34 or later" in str(error.hint)
    assert type_init(world, "kubernetesVersion: v1.34.12").changed > 0


def test_a_machine_with_an_existing_ca_may_use_an_adoption_only_version_for_a_restore() -> None:
    world, lost = World("cp-1"), a_cluster().host
    for path in ("/etc/kubernetes", "/etc/kubernetes/pki"):
        world.host.mkdir(path, 0o755)
    for path in ("/etc/kubernetes/pki/ca.crt", "/etc/kubernetes/pki/ca.key"):
        world.host.files[path] = lost.files[path]
    type_init(world, "kubernetesVersion: v1.33.13")
    assert "--experimental-initial-corrupt-check=true" in flags(world, "etcd")
    assert type_init(world).changed == 0


def test_an_init_without_settings_keeps_the_earlier_settings() -> None:
    world = a_cluster()
    before = essence(world)
    done = type_init(world)
    assert differing(before, essence(world)) == {}
    assert done.changed == 0


@pytest.mark.parametrize("torn", [b"", b"-----BEGIN CERTIFICATE-----\nMII", None])
def test_init_repairs_the_kubelet_certificate_of_a_control_plane_after_a_power_loss(
    torn: bytes | None,
) -> None:
    """The certificate is empty, truncated or missing, so no static pod runs, including the API server."""
    world = a_cluster()
    world.host._name = "first"
    before = essence(world)
    if torn is None:
        world.host.remove(certificate.OWN_FILE)
    else:
        world.host.write(certificate.OWN_FILE, torn, 0o600)
    world.host.stop("kubelet.service")
    assert world.api.unavailable
    type_init(world)
    assert differing(before, essence(world)) == {}
    assert inspect.node_name(world.host.read(certificate.CURRENT_LINK) or b"") == "first"
    assert world.api.get("v1", "Node", "cp-1") is None


def test_given_settings_change_and_the_others_are_kept() -> None:
    world = a_cluster()
    type_init(world, "kubelet: {imageGCHighThresholdPercent: 90}\nnode: {labels: {rack: a}}")
    config = yaml_text.load(world.host.files["/var/lib/kubelet/config.yaml"].data)
    assert (config["maxPods"], config["imageGCHighThresholdPercent"]) == (60, 90)
    assert "--cluster-cidr=10.50.0.0/16" in flags(world, "kube-controller-manager")
    labels = world.api.get("v1", "Node", "first")["metadata"]["labels"]  # type: ignore[index]
    assert (labels["disk"], labels["rack"]) == ("ssd", "a")


@pytest.mark.parametrize(
    ("said", "field", "was"),
    [
        ("etcd: {dataDir: /var/lib/etcd}", "etcd.dataDir", "/var/lib/etcd-ssd"),
        ("networking: {podSubnet: 10.244.0.0/16}", "networking.podSubnet", "10.50.0.0/16"),
        ("networking: {serviceSubnet: 10.96.0.0/12}", "networking.serviceSubnet", "10.97.0.0/16"),
        ("networking: {dnsDomain: cluster.local}", "networking.dnsDomain", "prod.example"),
        ("clusterName: kubernetes", "clusterName", "prod"),
        ("kubernetesVersion: v1.37.3", "kubernetesVersion", "v1.36.8"),
        ("apiServer: {bindPort: 7443}", "apiServer.bindPort", "6443"),
        ("loadBalancer: {port: 9443}", "loadBalancer.port", "8443"),
        ("apiServer: {encryptSecrets: false}", "apiServer.encryptSecrets", "true"),
    ],
)
def test_changing_an_immutable_setting_is_refused_before_any_change(said: str, field: str, was: str) -> None:
    world = a_cluster()
    error = unchanged(world, lambda: type_init(world, said))
    assert (error.reason, error.exit_code) == ("KB_IMMUTABLE", 4)
    assert f"{field} of an existing cluster cannot be changed: it is {was}, not" in error.message
    assert field in str(error.hint)


EARLIER = "profile: kubeadm\napiServer: {encryptSecrets: false}"
"""The settings of a cluster that was created before profiles existed. Its records name no profile."""


def test_a_cluster_that_predates_profiles_does_not_get_one_automatically() -> None:
    world = a_cluster(EARLIER)
    record = world.api.get("v1", "ConfigMap", "kubeboot-config", "kube-system")
    assert record is not None
    stored = record["data"]["cluster.yaml"]
    world.api.put({**record, "data": {"cluster.yaml": stored.replace("profile: kubeadm\n", "")}})
    assert type_init(world).changed == 1
    assert (world.api.get("v1", "ConfigMap", "kubeboot-config", "kube-system") or {})["data"] == record[
        "data"
    ]
    assert "--profiling=false" not in flags(world, "kube-apiserver")


def test_a_cluster_moves_to_another_profile_and_its_secrets_stay_readable() -> None:
    world = a_cluster(EARLIER)
    type_init(world, "profile: hardened")
    api_server = flags(world, "kube-apiserver")
    assert "--enable-admission-plugins=NodeRestriction,DenyServiceExternalIPs,EventRateLimit" in api_server
    assert not any(flag.startswith("--encryption-provider-config") for flag in api_server)
    assert type_init(world).changed == 0
    type_init(world, "profile: kubeadm")
    assert "--profiling=false" not in flags(world, "kube-apiserver")


@pytest.mark.parametrize("profile", [long("kubeadm"), "default", "hardened"])
def test_without_records_the_profile_is_inferred_from_the_manifests(profile: str) -> None:
    world = a_cluster(f"profile: {profile}")
    before = flags(world, "kube-apiserver")
    del world.host.files["/etc/kubernetes/kubeboot-config.yaml"]
    world.host.stop("kubelet.service")
    world.api.unavailable = "connection refused"
    type_init(world)
    assert flags(world, "kube-apiserver") == before


def test_an_equivalent_spelling_of_a_value_is_not_a_change() -> None:
    world = a_cluster()
    assert type_init(world, "etcd: {dataDir: /var/lib/etcd-ssd/}").changed == 0


@pytest.mark.parametrize("recorded", [True, False], ids=["recorded", "made by an earlier version"])
def test_the_settings_are_read_from_the_machine_while_the_api_is_unavailable(recorded: bool) -> None:
    world = a_cluster()
    if not recorded:
        del world.host.files["/etc/kubernetes/kubeboot-config.yaml"]
    world.host.stop("kubelet.service")
    world.api.unavailable = "connection refused"
    error = unchanged(world, lambda: type_init(world, "networking: {podSubnet: 10.244.0.0/16}"))
    assert error.reason == "KB_IMMUTABLE"
    type_init(world)
    assert "--cluster-cidr=10.50.0.0/16" in flags(world, "kube-controller-manager")
    assert "--service-cluster-ip-range=10.97.0.0/16" in flags(world, "kube-apiserver")
    assert "--data-dir=/var/lib/etcd-ssd" in flags(world, "etcd")


def test_a_renamed_machine_keeps_its_node_name() -> None:
    world = a_cluster("")
    world.host.known_facts = dataclasses.replace(world.host.facts(), hostname="new-name")
    type_init(world)
    assert [node["metadata"]["name"] for node in world.api.list("v1", "Node")] == ["cp-1"]
    error = unchanged(world, lambda: type_init(world, "node: {name: new-name}"))
    assert error.reason == "KB_IMMUTABLE" and "a Node cannot be renamed" in error.message
    assert error.hint == "omit the node name"  # resetting the only control plane would destroy the cluster


def test_a_manually_removed_taint_is_not_added_again() -> None:
    world = a_cluster("")
    node = world.api.get("v1", "Node", "cp-1")
    assert node is not None and node["spec"]["taints"]
    world.api.put({**node, "spec": {**node["spec"], "taints": None}})
    assert type_init(world).changed == 0
    type_init(world, "node: {taints: [{key: a, effect: NoSchedule}]}")
    taints = world.api.get("v1", "Node", "cp-1")["spec"]["taints"]  # type: ignore[index]
    assert taints == [{"key": "a", "effect": "NoSchedule"}]


@functools.cache
def _joined() -> State:
    world = a_worker()
    world.api.objects |= a_cluster().api.objects
    type_join(world)
    return world.save()


def a_member() -> World:
    """Return a worker that has joined another machine's cluster."""
    world = a_worker()
    world.restore(_joined())
    return world


def test_init_on_a_worker_is_refused_before_any_change() -> None:
    world = a_member()
    error = unchanged(world, lambda: type_init(world))
    assert (error.reason, error.exit_code) == ("KB_MEMBER", 7)
    assert "already a worker of a cluster (Node worker-1)" in error.message


def test_the_printed_join_command_on_the_control_plane_itself_is_refused() -> None:
    world = a_cluster()
    for role in ("worker", "control_plane"):
        error = unchanged(world, lambda role=role: type_join(world, role=role))  # type: ignore[misc]
        assert error.reason == "KB_MEMBER"
        assert "already a control plane of a cluster (Node first)" in error.message


def test_a_worker_on_which_an_init_once_stopped_early_can_join_again() -> None:
    world = a_member()
    world.host.write(journal.PATH, b'{"run": "init"}\n' + (world.host.read(journal.PATH) or b""), 0o600)
    assert type_join(world).node == "worker-1"


def test_a_renamed_worker_keeps_its_node_name_when_it_joins_again() -> None:
    world = a_member()
    world.host.known_facts = dataclasses.replace(world.host.facts(), hostname="new-name")
    assert type_join(world).node == "worker-1"


def test_a_worker_cannot_join_a_second_cluster() -> None:
    world = a_member()
    other = tls.authority("other").certificate
    error = unchanged(world, lambda: type_join(world, authority=other))
    assert error.reason == "KB_OTHER_CLUSTER"


def test_a_join_with_the_settings_of_another_cluster_is_refused() -> None:
    world = a_worker()
    world.api.objects |= a_cluster().api.objects
    error = unchanged(world, lambda: type_join(world, "networking: {podSubnet: 10.244.0.0/16}"))
    assert error.reason == "KB_IMMUTABLE"


def test_a_machine_that_has_moved_gets_its_new_address() -> None:
    world = a_cluster("")
    nics = (Nic("eth0", ("192.0.2.77/24",)),)
    world.host.known_facts = dataclasses.replace(world.host.facts(), nics=nics, default_source="192.0.2.77")
    members = FakeEtcd(member(1))
    assert type_init(world, etcd=members).endpoint == "192.0.2.77:8443"
    assert members.changes == ["cp-1 is at https://192.0.2.77:2380"], "so that others can join it"
    assert "--advertise-address=192.0.2.77" in flags(world, "kube-apiserver")


def test_a_setting_is_validated_together_with_the_existing_settings() -> None:
    world = a_cluster()
    type_init(world, "dns: {upstream: [10.96.0.10]}")
    error = unchanged(world, lambda: type_init(world, "dns: {upstream: [10.97.0.10]}"))
    assert error.reason == "KB_CONFIG" and "10.97.0.10" in str(error.output)
    with pytest.raises(errors.ConfigInvalid):
        type_init(World("cp-1"), "dns: {upstream: [10.96.0.10]}")


def test_doctor_uses_the_recorded_node_settings() -> None:
    world = a_cluster()
    with (
        mock.patch.object(examination, "_api", lambda see, kubeconfig: world.api),
        mock.patch.object(artifact_source, "select", lambda *given, **more: FakeSource()),
    ):
        home = examination._read_machine(read("").spec, world.host, ADMIN_CONF)
        assert list(examination._drift(home, lambda _: pytest.fail("a check was postponed"))) == []
    assert home.node.name == "first"


def test_doctor_uses_the_configuration_of_the_cluster_while_the_api_is_unavailable() -> None:
    world = a_cluster()
    world.api.unavailable = "connection refused"
    with mock.patch.object(examination, "_api", lambda see, kubeconfig: world.api):
        machine = examination._read_machine(read("").spec, world.host, ADMIN_CONF)
    assert (machine.cluster, machine.spec.etcd.data_dir) == (None, "/var/lib/etcd-ssd")
    context = PreflightContext(machine.spec, machine.node, machine.facts, world.host, True, {}, None)
    assert [*static_pods.edited(context)] == []


def test_an_explicit_endpoint_is_kept_when_the_machine_moves() -> None:
    world = a_cluster("controlPlaneEndpoint: k8s.example.org:8443")
    nics = (Nic("eth0", ("192.0.2.77/24",)),)
    world.host.known_facts = dataclasses.replace(world.host.facts(), nics=nics, default_source="192.0.2.77")
    assert type_init(world).endpoint == "k8s.example.org:8443"


TAINTED = "node: {taints: [{key: a, effect: NoSchedule}, {key: b, effect: NoSchedule}]}"


def marks(world: World) -> tuple[list[str], set[str]]:
    """Return the keys of the Node's taints and of its labels."""
    node = world.api.get("v1", "Node", "cp-1")
    assert node is not None
    return [taint["key"] for taint in node["spec"].get("taints") or ()], set(node["metadata"]["labels"])


def test_new_taints_replace_the_previously_configured_ones() -> None:
    world = a_cluster(TAINTED)
    type_init(world, "node: {taints: [{key: b, effect: NoSchedule}]}")
    assert marks(world)[0] == ["b"]
    type_init(world, "node: {taints: []}")
    assert marks(world)[0] == []


def test_switching_to_single_removes_the_taint_and_the_load_balancer_exclusion() -> None:
    world = a_cluster("")
    assert NO_EXTERNAL_BALANCER in marks(world)[1]
    type_init(world, "single: true")
    taints, labels = marks(world)
    assert (taints, NO_EXTERNAL_BALANCER in labels) == ([], False)


def test_single_removes_only_the_control_plane_taint() -> None:
    world = a_cluster(TAINTED)
    type_init(world, "single: true")
    assert marks(world)[0] == ["a", "b"]
    assert b"key: a" in world.host.files["/var/lib/kubelet/config.yaml.d/10-kubeboot.conf"].data
