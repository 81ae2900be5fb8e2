"""Who reaches the log and metric stores, in new installations and in those of earlier versions."""

from __future__ import annotations

import ipaddress
import random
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

NAMESPACES = {"victoria-logs": "logging", "victoria-metrics": "monitoring"}
OWN_NETWORK = {"networking": {"podNetwork": "none"}}
each_store = pytest.mark.parametrize("name", NAMESPACES)


def load(name: str, settings: dict[str, Any], **options: Any) -> tuple[Any, ...]:
    spec = existing_cluster.from_data({**settings, "addons": {name: options}})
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


@each_store
def test_the_store_of_an_earlier_version_stays_open_until_the_user_closes_it(name: str) -> None:
    api, spec = optional_addons.a_cluster(), ClusterSpec()
    apply_again(api, name, spec, restricted=False)
    api.patch_merge("v1", "ConfigMap", f"kubeboot-addon-{name}", {"data": {"options": "{}\n"}}, "kube-system")
    assert not apply_again(api, name, spec)
    assert apply_again(api, name, spec, retention="2d") and not is_closed(api)
    assert protections.open_stores(addon_records.with_enabled(spec, api)) == (name,)
    assert apply_again(api, name, spec, restricted=True) and not apply_again(api, name, spec)
    assert is_closed(api) and protections.open_stores(addon_records.with_enabled(spec, api)) == ()


def test_with_another_pod_network_the_store_is_open_and_its_record_says_so() -> None:
    api, spec = optional_addons.a_cluster(), existing_cluster.from_data(OWN_NETWORK)
    assert apply_again(api, "victoria-logs", spec) and not apply_again(api, "victoria-logs", spec)
    assert not is_closed(api)
    assert addon_records.with_enabled(spec, api).addons == {"victoria-logs": {"restricted": False}}


@pytest.mark.parametrize(
    ("settings", "option", "value"),
    [(OWN_NETWORK, "restricted", True), ({}, "allowedNamespaces", ["*"]), ({}, "allowedNamespaces", [{}])],
)
def test_an_option_that_could_have_no_effect_is_refused(settings: Any, option: str, value: object) -> None:
    spec = existing_cluster.from_data(
        {**settings, "addons": {"local-path": {}, "victoria-logs": {option: value}}}
    )
    paths = [problem.path for problem in all_rules.check(spec) if problem.path[0] == "addons"]
    assert paths == [("addons", "victoria-logs", option)]
