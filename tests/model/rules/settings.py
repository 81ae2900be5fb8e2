"""Settings, access, addons and the operator's own objects."""

from __future__ import annotations

import functools
import json
from typing import Any

from tests.fakes.charts import a_definition
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.machine import Machine
from tests.model import facts
from tests.model.commands import Force, Obstacle
from tests.model.operator import Operator
from tests.model.rules import rule
from tests.model.truth import Cluster

DASHBOARD = "headlamp/headlamp"


def _is_scaled_down(machine: Machine) -> list[bool]:
    found = (member.store.get("deployments", DASHBOARD) for member in machine.running(Etcd))
    return [bool(each) and each["spec"]["replicas"] == 0 for each in found]


SCALED_DASHBOARD = facts.Fact(
    "another tool's change to the dashboard lasts", facts.Home.DATA, _is_scaled_down
)


MANAGERS = ("kustomize-controller", "argocd-controller")


def _is_owned_by(manager: str, machine: Machine) -> list[bool]:
    found = (member.store.get("deployments", DASHBOARD) for member in machine.running(Etcd))
    entries = ((each or {}).get("metadata", {}).get("managedFields", ()) for each in found)
    return [{entry["manager"] for entry in each} - {"kubeboot"} == {manager} for each in entries]


OWNERS = {
    name: facts.Fact(
        f"{name} has the dashboard's fields", facts.Home.DATA, functools.partial(_is_owned_by, name)
    )
    for name in MANAGERS
}


def _owned_by(manager: str | None) -> dict[facts.Fact, bool]:
    return {fact: name == manager for name, fact in OWNERS.items()}


def toggle(op: Operator, cluster: Cluster, setting: facts.Setting) -> None:
    value = op.pick(setting.off) if True in cluster.wanted[setting.fact] else setting.on
    op.up(cluster, settings=setting.document(value))


def grant(op: Operator, cluster: Cluster) -> tuple[str, facts.Fact]:
    """Issue a kubeconfig or a token. Return the command that withdraws it, and its fact."""
    name = f"id{len(op.log):04}"
    issue, editor = f"access issue {name} --role", "edit --namespace default"
    line, withdrawal, fact = op.pick(
        (
            (f"{issue} view", "access revoke", facts.access(name)),
            (f"{issue} {editor}", "access revoke", facts.access(name)),
            (f"token create {name}.0123456789abcdef --ttl 0", "token delete", facts.token(name)),
        )
    )
    label = {facts.BASELINE_IN_DEFAULT: True} if line.endswith(editor) else {}
    op.anywhere(line, cluster, wants={fact: True, **label})
    return f"{withdrawal} {name}", fact


@rule("up", weight=4, anytime=True)
def converge(op: Operator, cluster: Cluster) -> None:
    op.up(cluster)


@rule("up", weight=8)
def change_setting(op: Operator, cluster: Cluster) -> None:
    setting = op.pick(
        each for each in facts.SETTINGS if not (cluster.owners_etcd and each is facts.ETCD_FLAG)
    )
    for _ in range(op.pick((1, 2, 2))):
        toggle(op, cluster, setting)


@rule("up", anytime=True)
def change_protection(op: Operator, cluster: Cluster) -> None:
    toggle(op, cluster, op.pick((facts.OIDC, facts.RESTRICTED_PORTS)))


@rule("up")
def change_immutable_setting(op: Operator, cluster: Cluster) -> None:
    immutable = Obstacle("the field is immutable", "KB_IMMUTABLE", Force.FORBIDS)
    op.up(cluster, settings={"networking": {"dnsDomain": "other.example"}}, obstacles=(immutable,))


@rule("access issue", "access revoke", "token create", "token delete", weight=3, anytime=True)
def change_access(op: Operator, cluster: Cluster) -> None:
    """Of two grants, only the one that is withdrawn ends."""
    withdrawal, fact = op.pick([grant(op, cluster) for _ in range(2)])
    op.anywhere(withdrawal, cluster, wants={fact: False})


@rule("addon enable", "addon disable", weight=2)
def change_addon(op: Operator, cluster: Cluster) -> None:
    op.anywhere("addon enable local-path", cluster, wants={facts.LOCAL_PATH: True})
    if op.chance(0.6):
        line = op.pick(("addon disable local-path", "addon disable local-path --delete-volumes"))
        op.anywhere(line, cluster, wants={facts.LOCAL_PATH: False})
    elif not cluster.unfinished:
        hand_over_addon(op, cluster)


@rule("up")
def change_manifests(op: Operator, cluster: Cluster) -> None:
    """The cluster has exactly the objects that a directory of manifests had last."""
    for names in ("ab", op.pick(("a", "bc"))):
        items = [{"metadata": {"name": f"site-{name}", "namespace": "default"}} for name in names]
        text = json.dumps({"apiVersion": "v1", "kind": "ConfigMapList", "items": items})
        files = {"description": {"title": "a directory", "plain": True}, "objects": text}
        wants = {facts.exists("configmaps", f"default/site-{name}"): name in names for name in "abc"}
        settings = {"addons": {"site": {}}, "addonTemplates": {"inline": {"site": files}}}
        op.up(cluster, settings=settings, wants=wants)


def hand_over_addon(op: Operator, cluster: Cluster) -> None:
    """What another tool changes in the addon outlasts all later commands, until the addon is taken back."""
    exists = facts.exists("deployments", DASHBOARD)
    line = "addon enable headlamp --set managed=false --no-wait"
    op.anywhere(line, cluster, wants={exists: True})
    for manager in MANAGERS[: op.pick((0, 1, 2))]:
        op.anywhere(f"{line} --set fieldManager={manager}", cluster, wants=_owned_by(manager))
    server = op.pick(op.estate.api_servers(cluster))
    live = server.store.get("deployments", DASHBOARD)
    server.write("deployments", {**live, "spec": {**live["spec"], "replicas": 0}})
    cluster.wanted[SCALED_DASHBOARD] = frozenset({True})
    op.up(cluster)
    if op.chance(0.3):
        line = "addon enable headlamp --set managed=true --no-wait"
        op.anywhere(line, cluster, wants={SCALED_DASHBOARD: False, **_owned_by(None)})
    elif op.chance(0.5):
        handed_over = Obstacle("the addon is handed over", "KB_ADDON", Force.FORBIDS)
        op.anywhere("addon disable headlamp", cluster, obstacles=(handed_over,))


def _manages_cilium(cluster: Cluster) -> bool:
    return cluster.has_cilium and cluster.wanted[facts.CILIUM_IS_HANDED_OVER] == {False}


@rule("up", when=_manages_cilium, weight=8)
def change_cilium(op: Operator, cluster: Cluster) -> None:
    for _ in range(op.pick((1, 2))):
        toggle(op, cluster, op.pick(facts.CILIUM_VALUES))


@rule("up", when=_manages_cilium, weight=4)
def add_the_gateway_api(op: Operator, cluster: Cluster) -> None:
    """Cilium's value comes first, and the API later."""
    setting = facts.CILIUM_GATEWAY
    op.up(cluster, settings=setting.document(True))
    if op.estate.is_calm(cluster) and cluster.wanted[setting.fact] == {True}:
        definition: Any = a_definition("GatewayClass", "gateway.networking.k8s.io")
        op.pick(op.estate.api_servers(cluster)).write("customresourcedefinitions", definition)
        cluster.wanted[setting.fact] = frozenset({True, False})
        op.up(cluster, settings=setting.document(True))


@rule("addon enable", "addon disable", when=_manages_cilium, weight=6)
def hand_over_cilium(op: Operator, cluster: Cluster) -> None:
    if op.chance(0.2):
        needed = Obstacle("Cilium is the pod network", "KB_ADDON", Force.FORBIDS)
        op.anywhere("addon disable cilium", cluster, obstacles=(needed,))
    line = "addon enable cilium --set managed="
    op.anywhere(f"{line}false", cluster, wants={facts.CILIUM_IS_HANDED_OVER: True})
    server = op.pick(op.estate.api_servers(cluster))
    live = server.store.get("configmaps", facts.CILIUM_CONFIG)
    server.write("configmaps", {**live, "data": {**live["data"], "mtu": "1400"}})
    cluster.wanted[facts.FOREIGN_MTU] = frozenset({True})
    op.up(cluster)
    if op.chance(0.3):
        wants = dict.fromkeys((facts.CILIUM_IS_HANDED_OVER, facts.FOREIGN_MTU), False)
        op.anywhere(f"{line}true", cluster, wants=wants)


@rule("verify")
def verify(op: Operator, cluster: Cluster) -> None:
    """Whatever has happened before, the pods of a converged cluster reach each other."""
    if cluster.is_converged and op.estate.is_calm(cluster):
        op.anywhere("verify", cluster)


@rule()
def deploy(op: Operator, cluster: Cluster) -> None:
    op.estate.deploy(cluster, f"app-{len(op.log)}")
