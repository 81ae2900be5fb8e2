"""No token that a worker can obtain has power over the cluster. docs/security.md has the same list."""

from __future__ import annotations

import copy
import functools
import itertools
import random
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

import kubeboot
from kubeboot.base import installation
from kubeboot.components.cluster import addons as own_pods
from kubeboot.components.optional_addons import objects, protections
from kubeboot.config import addons, existing_cluster
from kubeboot.kube.bootstrap import rbac
from kubeboot.operations.verify import objects as verify_objects
from kubeboot.operations.verify.survey import Perl
from tests.components.optional_addons import rights
from tests.components.optional_addons.rights import CONTROL_PLANE, EVERYWHERE, READ, Right, rule
from tests.fakes.api import FakeApi

READABLE = """
    /metrics endpoints namespaces nodes nodes/metrics persistentvolumeclaims persistentvolumes pods
    resourcequotas services daemonsets.apps deployments.apps replicasets.apps statefulsets.apps
    cronjobs.batch jobs.batch horizontalpodautoscalers.autoscaling poddisruptionbudgets.policy
    endpointslices.discovery.k8s.io networkpolicies.networking.k8s.io servicecidrs.networking.k8s.io
    configurationstates.metallb.io servicebgpstatuses.metallb.io servicel2statuses.metallb.io
"""
"""What any account on a worker may read in all namespaces."""
_SPEAKER, _METRICS, _METALLB = "metallb-system/speaker", "kube-system/metrics-server", "metallb-system"
_SETTINGS = """
    bfdprofiles.metallb.io bgpadvertisements.metallb.io bgppeers.metallb.io communities.metallb.io
    ipaddresspools.metallb.io l2advertisements.metallb.io
"""
_REPORTS = """
    configurationstates.metallb.io servicebgpstatuses.metallb.io servicel2statuses.metallb.io
    configurationstates/status.metallb.io servicebgpstatuses/status.metallb.io
    servicel2statuses/status.metallb.io
"""
LIMITED: Sequence[tuple[str, str, str, str]] = (
    ("kube-flannel/flannel", "patch", "nodes/status", EVERYWHERE),
    ("kube-system/gateway-addresses", "get patch", "services/status:envoy-nodes", "projectcontour"),
)
"""The rights that need an admission policy: the account, its verbs, the resources and their namespace."""
ALLOWED: Sequence[tuple[str, str, str, str]] = (
    *LIMITED,
    ("kube-system/kube-proxy", "create patch update", "events events.events.k8s.io", EVERYWHERE),
    ("kube-system/gateway-addresses", "get", "services:envoy-nodes", "projectcontour"),
    ("projectcontour/envoy", "mount", "secrets:envoy-xds", "projectcontour"),
    (_METRICS, "create", "tokenreviews.authentication.k8s.io", EVERYWHERE),
    (_METRICS, "create", "subjectaccessreviews.authorization.k8s.io", EVERYWHERE),
    (_METRICS, "get list watch", "configmaps:extension-apiserver-authentication", "kube-system"),
    (_SPEAKER, "create patch", "events", EVERYWHERE),
    (_SPEAKER, "mount", "secrets:memberlist", _METALLB),
    (_SPEAKER, "get list watch", f"configmaps secrets {_SETTINGS}", _METALLB),
    (_SPEAKER, "create delete get list patch update watch", _REPORTS, _METALLB),
    ("monitoring/victoria-metrics", "mount", "secrets:victoria-metrics-notifier", "monitoring"),
    ("monitoring/default", "mount", "secrets:victoria-metrics-notifier", "monitoring"),
)
"""All other rights."""
WITH_PASSWORDS: Sequence[tuple[str, str, str, str]] = (
    ("monitoring/kube-state-metrics", "create", "tokenreviews.authentication.k8s.io", EVERYWHERE),
    ("monitoring/kube-state-metrics", "create", "subjectaccessreviews.authorization.k8s.io", EVERYWHERE),
    ("monitoring/victoria-metrics", "mount", "secrets:victoria-metrics-login", "monitoring"),
    ("logging/default", "mount", "secrets:victoria-logs-login", "logging"),
    ("logging/vlagent", "mount", "secrets:victoria-logs-login", "logging"),
)
"""The further rights where no policy closes the stores."""

_STORE = {"size": "1Gi", "storageClass": "fast", "retention": "1d", "restricted": False}
OTHER_OPTIONS: dict[str, dict[str, Any]] = {
    "cert-manager": {"email": "me@example.com", "acmeServer": "https://ca.example.com",
                     "acmeAuthority": "Y2E=", "ingressClass": "other", "names": ["example.com"]},
    "gateway": {"certificates": {"example.com": "shop/web"}, "nodes": {"edge": "yes"}, "nodeAddresses": True,
                "publicAddresses": ["192.0.2.1"]},
    "headlamp": {},
    "local-path": {"path": "/data", "defaultClass": False},
    "metallb": {"addresses": ["192.0.2.16/28"], "controlPlanes": True},
    "metrics-server": {"replicas": 2, "resolution": 30},
    "victoria-logs": {**_STORE, "allowedNamespaces": ["shop"]},
    "victoria-metrics": {**_STORE, "allowedNamespaces": ["shop"], "interval": 10,
                         "alertmanager": "https://me:secret@example.com",
                         "rules": [{"alert": "A", "expr": "1"}]},
}  # fmt: skip
"""A value other than the default for each option of each addon."""
DUAL_STACK = {"podSubnet": "10.244.0.0/16,fd00:10::/56", "serviceSubnet": "10.96.0.0/12,fd00:20::/112"}
CLUSTERS: Sequence[dict[str, Any]] = (
    {},
    {"profile": "hardened", "networking": {**DUAL_STACK, "encryption": "wireguard"}},
)
POWERS = (
    rule("", "secrets", "list"),
    rule("", "secrets", "create"),
    rule("", "serviceaccounts/token", "create"),
    rule("", "pods", "create"),
    rule("", "pods/exec", "get"),
    rule("", "nodes", "patch"),
    rule("", "nodes/proxy", "get"),
    rule("", "configmaps", "update"),
    rule("", "persistentvolumes", "create"),
    rule("", "services/status", "update"),
    rule("", "*", "get"),
    rule("apps", "daemonsets", "patch"),
    rule("discovery.k8s.io", "endpointslices", "update"),
    rule("admissionregistration.k8s.io", "mutatingwebhookconfigurations", "update"),
    rule("apiextensions.k8s.io", "customresourcedefinitions", "patch"),
    rule("rbac.authorization.k8s.io", "clusterroles", "escalate"),
)


def allowed(rows: Sequence[tuple[str, str, str, str]] = ALLOWED) -> set[Right]:
    return {
        Right(account, verb, resource, namespace)
        for account, verbs, resources, namespace in rows
        for verb, resource in itertools.product(verbs.split(), resources.split())
    }


def forbidden(found: Sequence[Any]) -> list[Right]:
    others = rights.of_workers(found) - allowed()
    return sorted(each for each in others if not (each.verb in READ and each.resource in READABLE.split()))


def shipped(settings: dict[str, Any], options: dict[str, dict[str, Any]]) -> list[Any]:
    """Return the RBAC objects and the pods of a cluster with these addons."""
    required = {name: {"addresses": ["192.0.2.10/32"]} if name == "metallb" else {} for name in options}
    spec = existing_cluster.from_data({**settings, "addons": {n: required[n] | options[n] for n in options}})
    probes = (
        next(verify_objects.pod_variants("probe", role, Perl("perl"), ("w-1",)))
        for role in ("client", "volume")
    )
    return [
        *rbac.objects(),
        *rbac.load_balancer_objects(),
        *(obj for addon in own_pods.ADDONS for obj in addon.objects(spec, "image")),
        *({**pod, "metadata": {"name": "probe", "namespace": "verify"}} for pod in probes),
        *(obj for name in options for obj in objects.load(addons.shipped()[name], spec, {})),
    ]


@functools.cache
def with_all_options() -> list[Any]:
    return shipped({}, OTHER_OPTIONS)


def test_the_cases_cover_every_option_and_every_source_of_pods() -> None:
    described = {name: set(addon.description.options) for name, addon in addons.shipped().items()}
    assert {name: set(options) for name, options in OTHER_OPTIONS.items()} == described
    templates, package = installation.TEMPLATES, Path(kubeboot.__file__).parent
    sources = {
        str(path.relative_to(top))
        for top, pattern in ((templates, "*.j2"), (package, "*.py"))
        for path in top.rglob(pattern)
        if re.search(r'^ *containers:$|"containers": \[\{', path.read_text(), re.MULTILINE)
    }
    assert sources == {
        *(f"addons/{name}/objects.yaml.j2" for name in described),
        *(addon.template for addon in own_pods.ADDONS),
        "verify/pod.yaml.j2",
        "config/reference.py",  # It only shows the example of a patch.
        "components/cluster/grant_limits.py",  # Its pod is only a dry run.
        "static-pods/pod.yaml.j2",  # A static pod has no account.
        "operations/os/container_check.py",  # It has kube-system/default, as haproxy does.
    }


@pytest.mark.parametrize("settings", CLUSTERS, ids=["default", "hardened"])
def test_with_the_default_options_workers_have_only_the_allowed_rights(settings: dict[str, Any]) -> None:
    assert forbidden(shipped(settings, {name: {} for name in OTHER_OPTIONS})) == []


def test_the_stores_passwords_add_only_their_own_rights() -> None:
    found = shipped({"networkPolicies": {"enforced": False}}, {"victoria-logs": {}, "victoria-metrics": {}})
    assert set(forbidden(found)) == allowed(WITH_PASSWORDS)


def test_with_all_options_workers_have_exactly_the_allowed_rights() -> None:
    assert forbidden(with_all_options()) == []
    assert allowed() <= rights.of_workers(with_all_options())


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))])
def test_no_mixture_of_options_adds_a_right(seed: int) -> None:
    chance = random.Random(seed)  # noqa: S311
    options = {
        name: {option: value for option, value in others.items() if chance.random() < 0.5}
        for name, others in OTHER_OPTIONS.items()
    }
    assert forbidden(shipped(chance.choice(CLUSTERS), options)) == []


@pytest.mark.parametrize(("account", "resource"), [(row[0], row[2].partition(":")[0]) for row in LIMITED])
def test_an_admission_policy_limits_each_right_that_needs_one(account: str, resource: str) -> None:
    found = with_all_options()
    bindings = (obj["spec"] for obj in found if obj["kind"] == "ValidatingAdmissionPolicyBinding")
    enforced = {each["policyName"] for each in bindings if "Deny" in each["validationActions"]}
    policies = (obj for obj in found if obj["kind"] == "ValidatingAdmissionPolicy")
    assert any(
        f"system:serviceaccount:{account.replace('/', ':')}" in str(spec["matchConditions"])
        and any(resource in each["resources"] for each in spec["matchConstraints"]["resourceRules"])
        for spec in (obj["spec"] for obj in policies if obj["metadata"]["name"] in enforced)
    )


def controllers() -> Iterator[Any]:
    for obj in with_all_options():
        pod = obj.get("spec", {}).get("template", {}).get("spec", {})
        if CONTROL_PLANE in pod.get("nodeSelector", {}):
            yield obj


def test_only_controllers_that_need_power_are_kept_from_the_workers() -> None:
    for obj in controllers():
        moved = copy.deepcopy(obj)
        del moved["spec"]["template"]["spec"]["nodeSelector"]
        assert forbidden([*with_all_options(), moved]), obj["metadata"]


def test_a_controller_keeps_its_old_pod_until_the_new_one_is_ready_and_obeys_a_cordon() -> None:
    for obj in controllers():
        spec = obj["spec"]
        strategy, pod = spec.get("strategy", {}), spec["template"]["spec"]
        assert obj["kind"] == "Deployment" and strategy.get("type") != "Recreate"
        assert strategy.get("rollingUpdate", {}).get("maxUnavailable", spec.get("replicas", 1) // 4) == 0
        assert not {each.get("key", "") for each in pod["tolerations"]} & {
            "",
            "node.kubernetes.io/unschedulable",
        }


def test_the_controller_of_metallb_may_still_change_the_status_of_services() -> None:
    pod = {"serviceAccountName": "controller", "containers": []}
    found = [
        *with_all_options(),
        {"kind": "Pod", "metadata": {"name": "a", "namespace": _METALLB}, "spec": pod},
    ]
    assert Right("metallb-system/controller", "update", "services/status", EVERYWHERE) in forbidden(found)


def test_an_earlier_versions_role_of_the_speakers_is_recognized() -> None:
    [role] = (
        o for o in with_all_options() if (o["kind"], o["metadata"]["name"]) == ("ClusterRole", "metallb")
    )
    api = FakeApi()
    for more in ([], [rule("", "services/status", "update")]):
        api.put({**role, "rules": [*role["rules"], *more]})
        assert protections.speaker_changes_services(api) == bool(more)


SUBJECTS = (
    {"kind": "ServiceAccount", "name": "default", "namespace": "local-path-storage"},
    {"kind": "ServiceAccount", "name": "probe", "namespace": "verify"},
    {"kind": "User", "name": "system:serviceaccount:kube-system:coredns"},
    {"kind": "Group", "name": "system:serviceaccounts:headlamp"},
)


@pytest.mark.parametrize(("power", "subject"), [*zip((*POWERS, "view"), itertools.cycle(SUBJECTS))])
def test_the_comparison_notices_each_way_to_power(power: Any, subject: Any) -> None:
    name = power if isinstance(power, str) else "more"
    role = {"kind": "ClusterRole", "metadata": {"name": "more"}, "rules": [power]}
    binding = {
        "kind": "RoleBinding",
        "metadata": {"name": "more", "namespace": "cert-manager"},
        "roleRef": {"kind": "ClusterRole", "name": name},
        "subjects": [subject],
    }
    assert set(forbidden([*with_all_options(), role, binding])) > set(forbidden(with_all_options()))
