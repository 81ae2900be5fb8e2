"""Who reaches the log and metric stores, in new installations and in those of earlier versions."""

from __future__ import annotations

import base64
import ipaddress
import random
import re
from typing import Any

import pytest

from kubeboot.components.optional_addons import objects, protections
from kubeboot.config import addons, existing_cluster
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects.selectors import selects
from kubeboot.kube.records import addon_records
from tests.fakes import optional_addons
from tests.fakes.api import FakeApi
from tests.fakes.datacentre import cilium, clusters, earlier

NAMESPACES = {"victoria-logs": "logging", "victoria-metrics": "monitoring"}
OWN_NETWORK = {"networking": {"podNetwork": "none"}}
CILIUM = {"networking": {"podNetwork": "cilium"}}
UNENFORCED = {"networkPolicies": {"enforced": False}}
each_store = pytest.mark.parametrize("name", NAMESPACES)


def load(name: str, settings: dict[str, Any], **options: Any) -> tuple[Any, ...]:
    spec = existing_cluster.from_data({**settings, "addons": {**settings.get("addons", {}), name: options}})
    return objects.load(addons.shipped()[name], spec, {})


def policy_of(found: tuple[Any, ...]) -> Any:
    [policy] = (obj for obj in found if obj["kind"] == "NetworkPolicy")
    return policy


def admits(policy: Any, address: object, namespace: str = "") -> bool:
    """Decide as the API reference of NetworkPolicyPeer says. A client without a namespace is no pod."""
    ip = ipaddress.ip_address(str(address))

    def matches(peer: Any) -> bool:
        if block := peer.get("ipBlock"):
            inside, *excepted = (
                ip in ipaddress.ip_network(c) for c in (block["cidr"], *block.get("except", ()))
            )
            return inside and not any(excepted)
        if "namespaceSelector" in peer:
            return bool(
                peer["namespaceSelector"] == {"matchLabels": {"kubernetes.io/metadata.name": namespace}}
            )
        return peer["podSelector"] == {} and namespace == policy["metadata"]["namespace"]

    return any(matches(peer) for rule in policy["spec"]["ingress"] for peer in rule["from"])


@each_store
@pytest.mark.parametrize(
    ("pods", "services", "length", "machine"),
    [
        ("10.244.0.0/16", "10.96.0.0/12", 24, "192.0.2.7"),
        ("172.20.0.0/18", "10.96.0.0/12", 26, "10.0.0.11"),
        ("10.244.0.0/16,fd00:10::/56", "10.96.0.0/12,fd00:20::/112", 24, "192.0.2.7"),
        ("fd00:10::/56", "fd00:20::/112", 64, "2001:db8::7"),
    ],
)
def test_every_machine_is_admitted_but_no_pod_of_another_namespace(
    name: str, pods: str, services: str, length: int, machine: str
) -> None:
    flags = [{"name": "node-cidr-mask-size", "value": "26"}] if length == 26 else []
    settings = {
        "networking": {"podSubnet": pods, "serviceSubnet": services},
        "controllerManager": {"extraArgs": flags},
    }
    policy = policy_of(load(name, settings, allowedNamespaces=["grafana"]))
    ranges = [*ipaddress.ip_network(pods.split(",")[0]).subnets(new_prefix=length)]
    chance = random.Random(0)  # noqa: S311
    assert admits(policy, machine)
    for node in (ranges[0], *chance.sample(ranges, 3), ranges[-1]):
        assert admits(policy, node[0]) and admits(policy, node[1])  # flannel's tunnel and the bridge
        for pod in (node[2], node[chance.randrange(3, 60)], node[-2]):
            assert not admits(policy, pod, "shop")
        assert admits(policy, node[2], NAMESPACES[name]) and admits(policy, node[2], "grafana")
    if "," in pods:
        assert not admits(policy, "fd00:10::2", "shop")


@each_store
def test_the_policy_covers_the_addons_pods_in_the_pod_network_and_none_of_the_users(name: str) -> None:
    found = load(name, {})
    selector = policy_of(found)["spec"]["podSelector"]
    for pod in (obj["spec"]["template"] for obj in found if objects.is_workload(obj)):
        assert selects(selector, pod) != pod["spec"].get("hostNetwork", False)
    assert not selects(selector, {"metadata": {"labels": {"app": "grafana"}}})


def test_the_policy_of_a_huge_pod_range_stays_small() -> None:
    networking = {"podSubnet": "fd00:10::/48", "serviceSubnet": "fd00:20::/112"}
    policy = policy_of(load("victoria-logs", {"networking": networking}))
    assert admits(policy, "fd00:10:0:fff::") and len(policy["spec"]["ingress"][0]["from"]) < 5000


def apply_again(api: FakeApi, name: str, spec: ClusterSpec, **options: Any) -> int:
    """Apply an addon with its recorded options, as every command does. Return the number of changes."""
    recorded = addon_records.with_enabled(spec, api).addons.get(name, {})
    outcome = optional_addons.enable(api, name, spec, **{**recorded, **options})
    outcome.raise_for_failure()
    return outcome.changed


def is_closed(api: FakeApi) -> bool:
    return bool(api.list("networking.k8s.io/v1", "NetworkPolicy"))


@each_store
def test_a_new_store_is_closed_until_the_user_opens_it(name: str) -> None:
    api, spec = optional_addons.a_cluster(), ClusterSpec()
    assert apply_again(api, name, spec) and not apply_again(api, name, spec) and is_closed(api)
    assert apply_again(api, name, spec, restricted=False) and not apply_again(api, name, spec)
    assert not is_closed(api)


def test_cilium_admits_the_machines_by_name_for_the_same_pods() -> None:
    for name in NAMESPACES:
        found = load(name, CILIUM, allowedNamespaces=["grafana"])
        policy, [more] = policy_of(found), (obj for obj in found if obj["kind"] == "CiliumNetworkPolicy")
        assert more["spec"] == {
            "endpointSelector": policy["spec"]["podSelector"],
            "ingress": [{"fromEntities": ["host", "remote-node", "kube-apiserver"]}],
        }
        assert admits(policy, "10.244.0.9", "grafana") and not admits(policy, "10.244.0.1", "shop")


def with_cilium(**options: object) -> dict[str, Any]:
    return {**CILIUM, "addons": {"cilium": options}}


@each_store
@pytest.mark.parametrize(
    ("settings", "guard"),
    [
        ({}, "NetworkPolicy"),
        (with_cilium(values={"hubble": {"enabled": True}}), "NetworkPolicy"),
        (UNENFORCED, "Secret"),
        (OWN_NETWORK, "Secret"),
        (OWN_NETWORK | UNENFORCED, "Secret"),
        (CILIUM | UNENFORCED, "Secret"),
        (with_cilium(managed=False), "Secret"),
        (with_cilium(values={"policyAuditMode": True}), "Secret"),
        (with_cilium(values={"extraArgs": ["--enable-policy=never"]}), "Secret"),
    ],
)
def test_a_policy_or_else_a_password_closes_every_store(name: str, settings: Any, guard: str) -> None:
    def guards(**options: object) -> set[str]:
        return {obj["kind"] for obj in load(name, settings, **options)} & {"NetworkPolicy", "Secret"}

    assert guards() == guards(restricted=True) == {guard}
    assert guards(restricted=False, allowedNamespaces=["grafana"]) == set()


@each_store
def test_with_a_password_no_program_in_the_pod_network_is_open(name: str) -> None:
    found = load(name, OWN_NETWORK, rules=[{"alert": "A", "expr": "1"}])
    for pod in (obj["spec"]["template"]["spec"] for obj in found if objects.is_workload(obj)):
        for container in (
            each for each in pod["containers"] if "args" in each and not pod.get("hostNetwork")
        ):
            assert re.search("-httpAuth.username=|-httpListenAddr=127|--auth-filter", str(container["args"]))
        for container in (each for each in pod["containers"] if "/etc/login/" in str(each)):
            [volume] = (
                each["name"] for each in container["volumeMounts"] if each["mountPath"] == "/etc/login"
            )
            assert {"name": volume, "secret": {"secretName": f"{name}-login"}} in pod["volumes"]


def logins(api: FakeApi) -> dict[str, bytes]:
    """Return the password that each namespace has."""
    found = (each for each in api.list("v1", "Secret") if each["metadata"]["name"].endswith("-login"))
    return {each["metadata"]["namespace"]: base64.b64decode(each["data"]["password"]) for each in found}


def test_exactly_the_allowed_namespaces_know_the_password() -> None:
    api, spec = optional_addons.a_cluster(), existing_cluster.from_data(OWN_NETWORK)

    def allow(*namespaces: str) -> dict[str, bytes]:
        apply_again(api, "victoria-logs", spec, allowedNamespaces=list(namespaces))
        assert not apply_again(api, "victoria-logs", spec)
        return logins(api)

    first = allow("kube-system", "later", "logging")["logging"]
    assert len(first) >= 32 and logins(api) == {"logging": first, "kube-system": first}
    api.put({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "later"}})
    assert allow("kube-system", "later") == dict.fromkeys(("logging", "kube-system", "later"), first)
    second = allow("later")["logging"]
    assert second != first and logins(api) == {"logging": second, "later": second}
    assert optional_addons.disable(api, "victoria-logs").failures == () and logins(api) == {}


@pytest.mark.parametrize(
    ("settings", "recorded", "stays_open"),
    [
        ({}, "{}", False),
        (UNENFORCED, "{}", False),
        (OWN_NETWORK, "{}", False),
        (OWN_NETWORK, "restricted: false", False),  # 1.4 wrote this by itself.
        ({}, "restricted: false", True),
        (UNENFORCED, "restricted: false", True),
    ],
)
def test_an_earlier_store_stays_open_only_if_the_user_chose_that(
    settings: Any, recorded: str, stays_open: bool
) -> None:
    api, spec, name = optional_addons.a_cluster(), existing_cluster.from_data(settings), "victoria-logs"
    apply_again(api, name, spec, restricted=False)
    assert not apply_again(api, name, spec) and not (is_closed(api) or logins(api))
    data = {"options": f"{recorded}\n", "open": None}
    api.patch_merge("v1", "ConfigMap", f"kubeboot-addon-{name}", {"data": data}, "kube-system")
    assert protections.lacks_guard(api, addon_records.with_enabled(spec, api), name) != stays_open
    apply_again(api, name, spec)
    assert not apply_again(api, name, spec) and bool(is_closed(api) or logins(api)) != stays_open
    assert protections.open_stores(addon_records.with_enabled(spec, api)) == ((name,) if stays_open else ())


@pytest.mark.sim
@pytest.mark.slow
def test_up_gives_the_store_of_version_1_4_a_password_where_nothing_enforces_its_policy() -> None:
    cluster = earlier.revived(earlier.V1_4)
    cluster.run_on("workstation", "up --network-policies=false --config cluster.yaml").require_success()
    assert cluster.store.get("secrets", "monitoring/victoria-metrics-login")["data"]["password"]
    assert "-httpAuth.username" in str(cluster.store.get("deployments", "monitoring/victoria-metrics"))


@pytest.mark.sim
@pytest.mark.slow
def test_a_new_cluster_with_cilium_has_closed_stores() -> None:
    cluster = clusters.created("cp-1", **cilium.SETTINGS, addons={"local-path": {}, "victoria-logs": {}})
    assert [each["kind"] for each in cluster.store.list("ciliumnetworkpolicies")] == ["CiliumNetworkPolicy"]
    assert not cluster.run("addon enable victoria-logs --no-wait").require_success().changed
    cluster.run("addon enable cilium --set managed=false").require_success()
    assert "Unprotected-victoria-logs" in cluster.run("doctor").text
    cluster.run("addon enable victoria-logs --no-wait").require_success()
    assert cluster.store.get("secrets", "logging/victoria-logs-login")["data"]["password"]


@pytest.mark.parametrize(
    ("settings", "option", "value"),
    [({}, "allowedNamespaces", ["*"]), ({}, "allowedNamespaces", [{}])],
)
def test_an_option_that_could_have_no_effect_is_refused(settings: Any, option: str, value: object) -> None:
    spec = existing_cluster.from_data(
        {**settings, "addons": {"local-path": {}, "victoria-logs": {option: value}}}
    )
    paths = [problem.path for problem in all_rules.check(spec) if problem.path[0] == "addons"]
    assert paths == [("addons", "victoria-logs", option)]
