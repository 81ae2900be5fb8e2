"""What the dashboard's token may read, and what its pod needs."""

from __future__ import annotations

import re

from kubeboot.components.optional_addons.objects import load
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object

PAGES = {
    "rbac.authorization.k8s.io": "roles rolebindings clusterroles clusterrolebindings",
    "networking.k8s.io": "ingressclasses",
    "scheduling.k8s.io": "priorityclasses",
    "node.k8s.io": "runtimeclasses",
    "coordination.k8s.io": "leases",
    "admissionregistration.k8s.io": "mutatingwebhookconfigurations validatingwebhookconfigurations",
}
"""Kinds that Headlamp has pages for, and that the role `view` lacks."""


def find(kind: str) -> Object:
    objects = load(addons.shipped()["headlamp"], ClusterSpec(addons={"headlamp": {}}), {})
    return next(obj for obj in objects if obj["kind"] == kind)


def test_the_token_reads_the_kinds_of_all_pages_and_built_in_addons() -> None:
    rules = find("ClusterRole")["rules"]
    readable = {(group, name) for rule in rules for group in rule["apiGroups"] for name in rule["resources"]}
    for group, names in PAGES.items():
        assert all(readable & {(group, name), (group, "*")} for name in names.split()), group
    templates = "".join(addon.template for addon in addons.shipped().values())
    groups = set(re.findall(r"(?m)^  group: (\S+)", templates))
    assert {(group, "*") for group in groups - {"metallb.io"}} | {
        ("metallb.io", "ipaddresspools")
    } <= readable
    assert not readable & {("metallb.io", "*"), ("metallb.io", "bgppeers")}, "they can contain passwords"


def test_the_token_changes_nothing_and_reaches_neither_secrets_nor_kubelets() -> None:
    for rule in find("ClusterRole")["rules"]:
        assert set(rule["verbs"]) <= {"get", "list", "watch"} and "*" not in rule["apiGroups"]
        if "" in rule["apiGroups"]:
            assert not re.search(r"secrets|[*/]", " ".join(rule["resources"]))


def test_headlamp_can_write_its_files() -> None:
    [container] = find("Deployment")["spec"]["template"]["spec"]["containers"]
    mounted = {mount["mountPath"] for mount in container.get("volumeMounts", ())}
    assert not container["securityContext"].get("readOnlyRootFilesystem") or mounted >= {
        "/tmp",
        "/home/headlamp",
    }
