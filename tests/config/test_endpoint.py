"""The API endpoint: load balancer modes and the virtual IP, from the configuration to the plans."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.credentials import certificates
from kubeboot.components.kubelet import standalone
from kubeboot.components.load_balancer import haproxy, keepalived
from kubeboot.config import endpoint as config_endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, LoadBalancer, VirtualIp
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import View
from kubeboot.host.model import Facts, Nic
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import sealed
from kubeboot.plans import init, join, node_settings
from tests.fakes import tls
from tests.fakes.addons import addon_objects
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

CP = NodeSettings("cp-1", "192.0.2.11", "control_plane", interface="eth1")
WORKER = NodeSettings("w-1", "192.0.2.21", "worker", interface="eth1")
LB = NodeSettings("lb-1", "192.0.2.31", "load_balancer", interface="eth1")
CA = tls.authority().certificate


def spec(mode: str = "local", endpoint: str | None = None, **virtual: Any) -> ClusterSpec:
    found = VirtualIp(**virtual) if virtual else None
    return ClusterSpec(
        control_plane_endpoint=endpoint,
        load_balancer=LoadBalancer.model_validate({"mode": mode, "virtual_ip": found}),
    )


EXTERNAL = spec("external", "k8s.example.org")
MACHINES = spec("machines", "192.0.2.31:8443")
VIRTUAL = spec(address="192.0.2.100")


def facts(wanted: ClusterSpec) -> ClusterFacts:
    text = yaml_text.dump({"kind": "KubeletConfiguration"})
    return ClusterFacts(CA, wanted, text, (("192.0.2.11", 6443),), "v1.37.3")


def every_plan(wanted: ClusterSpec) -> dict[str, Plan]:
    source, cluster = FakeSource(), facts(wanted)
    given = dict.fromkeys(sealed.FILES.values(), b"x")
    second = dataclasses.replace(CP, name="cp-2", address="192.0.2.12")
    found = {
        "init": init.plan(wanted, CP, source, ()),
        "worker": join.plan_worker(wanted, WORKER, source, cluster),
        "control plane": join.plan_control_plane(
            wanted, second, source, cluster, given, has_api_server=False
        ),
    }
    if config_endpoint.runs_haproxy(wanted, "load_balancer"):
        found["balancer"] = join.plan_load_balancer(wanted, LB, source, cluster)
    return found


@pytest.mark.parametrize("wanted", [ClusterSpec(), EXTERNAL, MACHINES, VIRTUAL])
def test_every_plan_has_a_topological_order(wanted: ClusterSpec) -> None:
    for plan in every_plan(wanted).values():
        assert engine_plan.topological_order(engine_plan.predecessors(plan))


def ids(plan: Plan, *groups: str) -> set[str]:
    return {step.id for step in plan.steps if step.id.startswith(groups)}


HAPROXY = ("load-balancer/", "images/haproxy")


@pytest.mark.parametrize(
    ("wanted", "where"),
    [
        (ClusterSpec(), {"init", "worker", "control plane"}),
        (EXTERNAL, set()),
        (MACHINES, {"balancer"}),
        (VIRTUAL, {"init", "worker", "control plane"}),
    ],
)
def test_the_load_balancer_mode_decides_where_haproxy_runs(wanted: ClusterSpec, where: set[str]) -> None:
    assert {name for name, plan in every_plan(wanted).items() if ids(plan, *HAPROXY)} == where


@pytest.mark.parametrize(
    ("wanted", "where"),
    [
        (ClusterSpec(), set()),
        (VIRTUAL, {"init", "control plane"}),
        (spec("machines", address="192.0.2.100"), {"balancer"}),
    ],
)
def test_keepalived_runs_where_haproxy_listens_on_all_addresses(wanted: ClusterSpec, where: set[str]) -> None:
    plans_ = every_plan(wanted)
    assert {name for name, plan in plans_.items() if ids(plan, "virtual-ip/", "images/keepalived")} == where


def test_the_plan_of_a_load_balancer_has_no_node_steps() -> None:
    found = every_plan(MACHINES)["balancer"]
    assert not ids(found, "node/", "kubelet/client-certificate", "kubeconfig/kubelet", "images/coredns")
    assert {"kubelet/service", "load-balancer/serves", "kubeconfig/load-balancer-token"} <= ids(
        found, "k", "l"
    )


@pytest.mark.parametrize(
    ("wanted", "endpoint", "server"),
    [
        (ClusterSpec(), "192.0.2.11:8443", "https://127.0.0.1:8443"),
        (EXTERNAL, "k8s.example.org:6443", "https://k8s.example.org:6443"),
        (spec("external", "k8s.example.org:443"), "k8s.example.org:443", "https://k8s.example.org:443"),
        (MACHINES, "192.0.2.31:8443", "https://192.0.2.31:8443"),
        (VIRTUAL, "192.0.2.100:8443", "https://127.0.0.1:8443"),
        (spec("machines", address="192.0.2.100"), "192.0.2.100:8443", "https://192.0.2.100:8443"),
    ],
)
def test_the_endpoint_and_the_api_url_of_workers_follow_the_mode(
    wanted: ClusterSpec, endpoint: str, server: str
) -> None:
    assert config_endpoint.control_plane_endpoint(wanted, CP.address) == endpoint
    assert config_endpoint.worker_api_url(wanted) == server


def test_the_admin_endpoint_is_the_local_api_server_before_load_balancer_machines_exist() -> None:
    assert config_endpoint.admin_endpoint(MACHINES, "192.0.2.11") == "192.0.2.11:6443"
    assert config_endpoint.admin_endpoint(EXTERNAL, "192.0.2.11") == "k8s.example.org:6443"


@pytest.mark.parametrize(("node", "server"), [(CP, "192.0.2.11:6443"), (WORKER, "k8s.example.org:6443")])
def test_without_haproxy_each_machine_gets_a_kubeconfig_for_its_network_pods(
    node: NodeSettings, server: str
) -> None:
    plan = every_plan(EXTERNAL)["init" if node is CP else "worker"]
    step = next(step for step in plan.steps if step.id == "kubeconfig/network")
    (cluster,) = yaml_text.load(step.data.decode())["clusters"]  # type: ignore[attr-defined]
    assert cluster["cluster"]["server"] == f"https://{server}"
    assert ("w-1" if node is WORKER else "cp-1", "kubeconfig/network") in engine_plan.predecessors(plan)[
        (node.name, "kubelet/service")
    ]


def test_kube_proxy_and_flannel_mount_the_network_kubeconfig_only_without_haproxy() -> None:
    for wanted, mounted in ((EXTERNAL, True), (ClusterSpec(), False)):
        for made in (addon_objects("kube-proxy", wanted), addon_objects("flannel", wanted)):
            (pods,) = (obj["spec"]["template"]["spec"] for obj in made if obj["kind"] == "DaemonSet")
            paths = {volume.get("hostPath", {}).get("path") for volume in pods["volumes"]}
            assert ("/etc/kubernetes/network.conf" in paths) == mounted


def test_runs_haproxy_is_false_with_an_external_load_balancer() -> None:
    machine = Facts(hostname="w-1", default_source="192.0.2.21")
    assert node_settings.derive(ClusterSpec(), machine, "worker").runs_haproxy
    assert not node_settings.derive(EXTERNAL, machine, "worker").runs_haproxy


def test_the_virtual_ip_is_not_used_as_the_address_of_the_node_that_holds_it() -> None:
    nic = Nic("eth1", ("192.0.2.11/24", "192.0.2.100/32"))
    machine = Facts(hostname="cp-1", nics=(nic,), default_source="192.0.2.11")
    assert node_settings.derive(VIRTUAL, machine, "control_plane", "192.0.2.100").address == "192.0.2.11"


def test_the_virtual_ip_is_in_the_certificates_and_the_stored_configuration() -> None:
    assert "192.0.2.100" in certificates.site(VIRTUAL, CP).cert_sans
    text = configmaps.kubeboot_config(VIRTUAL, "192.0.2.100:8443")["data"][configmaps.KUBEBOOT_KEY]
    assert yaml_text.load(text)["loadBalancer"]["virtualIP"]["address"] == "192.0.2.100"


def test_router_ids_differ_for_all_addresses_of_a_subnet() -> None:
    found = {config_endpoint.router_id(spec(address=f"192.0.2.{n}")) for n in range(1, 255)}
    assert len(found) == 254 and min(found) >= 1 and max(found) <= 255
    assert config_endpoint.router_id(spec(address="192.0.2.1", router_id=7)) == 7


def test_keepalived_uses_unicast_only_if_peers_are_configured() -> None:
    assert "unicast" not in keepalived.config(VIRTUAL, CP)
    named = spec(address="192.0.2.100", peers=("192.0.2.11", "192.0.2.12", "192.0.2.13"))
    words = keepalived.config(named, CP).split()
    assert words[words.index("unicast_src_ip") + 1] == "192.0.2.11"
    peers = words[words.index("unicast_peer") + 1 :]
    assert peers[:4] == ["{", "192.0.2.12", "192.0.2.13", "}"]


def test_keepalived_does_not_preempt_and_checks_haproxy() -> None:
    made = keepalived.config(VIRTUAL, CP)
    assert "nopreempt" in made and "state BACKUP" in made and "vrrp_version 3" in made
    assert "http://127.0.0.1:8444/serving" in made
    assert "path /serving" in haproxy.config(VIRTUAL, CP)
    assert "path /serving" not in haproxy.config(VIRTUAL, WORKER) + haproxy.config(MACHINES, LB)


def test_the_haproxy_check_uses_no_wget_option_that_busybox_may_lack() -> None:
    """Debian's BusyBox crashes on `wget -T`, and keepalived itself stops a check that takes too long."""
    script = next(line for line in keepalived.config(VIRTUAL, CP).splitlines() if " script " in line)
    shell, _, options = script.partition("/usr/bin/wget")
    assert shell.split()[1:3] == ['"/bin/sh', "-c"]
    assert {word for word in options.split() if word.startswith("-")} == {"-q", "-O"}


def test_a_virtual_ip_that_no_machine_claims_is_explained_with_the_keepalived_log() -> None:
    host = FakeHost("cp-1")
    log = "/var/log/pods/kube-system_keepalived-cp-1_1/keepalived/0.log"
    host.write(log, b"2026-11-21T08:40:52Z stderr F VRRP_Script(serving) failed (due to signal 11)\n")
    wait = next(step for step in every_plan(VIRTUAL)["init"].steps if step.id == "virtual-ip/serves")
    assert wait.settle is not None
    assert "keepalived:\nVRRP_Script(serving) failed" in wait.settle.explain(View(host, NoApi()))


def test_keepalived_is_not_privileged() -> None:
    pod = yaml_text.load(keepalived.pod(VIRTUAL, CP, "keepalived").render("x"))["spec"]
    context = pod["containers"][0]["securityContext"]
    assert context == {
        "allowPrivilegeEscalation": False,
        "capabilities": {
            "add": ["NET_ADMIN", "NET_BROADCAST", "NET_RAW", "SETGID", "SETUID"],
            "drop": ["ALL"],
        },
    }
    assert pod["hostNetwork"] and "ports" not in pod["containers"][0]


def test_a_missing_keepalived_image_is_reported_before_anything_is_changed() -> None:
    source = FakeSource()
    catalog = source.catalog()
    short = dataclasses.replace(
        catalog, images=tuple(i for i in catalog.images if i.component != "keepalived")
    )
    source.catalog = lambda: short  # type: ignore[method-assign]
    init.plan(ClusterSpec(), CP, source, ())
    with pytest.raises(errors.ConfigInvalid, match="keepalived"):
        init.plan(VIRTUAL, CP, source, ())


@pytest.mark.parametrize(
    ("wanted", "field"),
    [
        (spec("external"), "controlPlaneEndpoint"),
        (spec("machines"), "controlPlaneEndpoint"),
        (spec("external", "k8s.example.org", address="192.0.2.100"), "virtualIP"),
        (spec(address="k8s.example.org"), "address"),
        (spec(address="127.0.0.1"), "address"),
        (spec(address="fd00::1"), "address"),
        (spec(address="10.244.3.1"), "address"),
        (spec(endpoint="192.0.2.99:8443", address="192.0.2.100"), "controlPlaneEndpoint"),
        (spec(address="192.0.2.100", peers=("192.0.2.100",)), "peers"),
        (spec(address="192.0.2.100", peers=("192.0.2.11", "192.0.2.11")), "peers"),
        (spec(address="192.0.2.100", peers=("cp-1",)), "peers"),
    ],
)
def test_invalid_load_balancer_settings_are_refused(wanted: ClusterSpec, field: str) -> None:
    found = all_rules.check(wanted)
    assert [field in problem.path for problem in found] == [True], found
    assert found[0].fix


@pytest.mark.parametrize(
    "wanted",
    [
        EXTERNAL,
        MACHINES,
        VIRTUAL,
        spec("machines", address="192.0.2.100"),
        spec(endpoint="k8s.example.org", address="192.0.2.100"),
        spec(address="192.0.2.100", peers=("192.0.2.11", "192.0.2.12")),
        ClusterSpec(
            control_plane_endpoint="192.0.2.31", load_balancer=LoadBalancer(mode="machines", port=6443)
        ),
    ],
)
def test_valid_load_balancer_settings_are_accepted(wanted: ClusterSpec) -> None:
    assert all_rules.check(wanted) == []


def test_a_standalone_kubelet_uses_the_host_resolv_conf_and_has_no_server() -> None:
    node = dataclasses.replace(LB, resolv_conf=node_settings.OWN_RESOLV_CONF, nameservers=("192.0.2.53",))
    made = standalone.config(node)
    assert made["resolvConf"] == "/etc/resolv.conf"
    assert not made["enableServer"] and made["authentication"]["anonymous"] == {"enabled": False}
