"""No personal kubeconfig but an administrator's can run a privileged pod."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from kubeboot.components.cluster import grant_limits
from kubeboot.config import security
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiAccessDenied, Object, whole
from kubeboot.kube.objects import personal_access
from kubeboot.kube.records import addon_records
from tests.fakes.datacentre.clusters import Cluster, created
from tests.fakes.datacentre.earlier import V1_4, revived

RBAC, LABEL = "rbac.authorization.k8s.io/v1", "pod-security.kubernetes.io/enforce"
PLAIN = {"containers": [{"name": "web", "image": "web"}]}
MOUNTS_HOST = {**PLAIN, "volumes": [{"name": "host", "hostPath": {"path": "/"}}]}
SAFE, LABELS, REFUSED = type(None), grant_limits.Unlabelled, grant_limits.Refusal


class Objects:
    """An API with these objects. `level` rejects the dry run of a pod."""

    def __init__(self, *objects: Object, level: str = "") -> None:
        self.objects, self.level = objects, level

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        return next((e for e in self.list(api_version, kind) if e["metadata"]["name"] == name), None)

    def list(self, api_version: str, kind: str, *where: object, keep: Any = whole) -> Any:
        return [keep(each) for each in self.objects if each["kind"] == kind]

    def dry_run(self, obj: Object) -> Object:
        if self.level:
            raise ApiAccessDenied(f'forbidden: violates PodSecurity "{self.level}:latest"', status=403)
        return obj


def thing(kind: str, name: str, labels: Object | None = None, **fields: object) -> Object:
    return {"kind": kind, "metadata": {"name": name, "labels": labels or {}}, **fields}


def verdict(
    *objects: Object, role: str = "edit", namespace: str | None = "shop", level: str = "", **settings: object
) -> type:
    kind = "Role" if any(each["kind"] == "Role" for each in objects) else "ClusterRole"
    grant = personal_access.new_grant(personal_access.Holder("al", "0" * 8), kind, role, namespace)
    api: Any = Objects(*objects, thing("Namespace", namespace or ""), level=level)
    return type(grant_limits.assess(api, security.pod_security(ClusterSpec.model_validate(settings)), grant))


@pytest.mark.parametrize(
    ("group", "resource", "verb", "in_namespace", "everywhere"),
    [
        ("", "pods", "create", LABELS, REFUSED),
        ("*", "pods", "*", LABELS, REFUSED),
        ("", "*", "create", LABELS, REFUSED),
        ("", "pods/ephemeralcontainers", "patch", LABELS, REFUSED),
        ("", "*/ephemeralcontainers", "update", LABELS, REFUSED),
        ("", "replicationcontrollers", "update", LABELS, REFUSED),
        ("apps", "*", "patch", LABELS, REFUSED),
        *(("apps", f"{each}s", "patch", LABELS, REFUSED) for each in ("deployment", "daemonset")),
        *(("apps", f"{each}sets", "create", LABELS, REFUSED) for each in ("replica", "stateful")),
        *(("batch", each, "create", LABELS, REFUSED) for each in ("jobs", "cronjobs")),
        ("*", "*", "*", REFUSED, REFUSED),
        ("", "namespaces", "patch", REFUSED, REFUSED),
        ("", "*/status", "update", REFUSED, REFUSED),
        ("*", "*", "list", SAFE, SAFE),
        ("", "pods", "delete", SAFE, SAFE),
        ("", "pods/eviction", "create", SAFE, SAFE),
        ("apps", "deployments/scale", "patch", SAFE, SAFE),
        ("example.org", "*", "*", SAFE, SAFE),
    ],
)
def test_a_role_counts_by_its_rules(
    group: str, resource: str, verb: str, in_namespace: type, everywhere: type
) -> None:
    rules = [{"nonResourceURLs": ["*"], "verbs": ["*"]}]
    rules.append({"apiGroups": [group], "resources": [resource], "verbs": [verb]})
    for kind in ("Role", "ClusterRole"):
        assert verdict(thing(kind, "own", rules=rules), role="own") is in_namespace
    assert verdict(thing("ClusterRole", "own", rules=rules), role="own", namespace=None) is everywhere


def test_only_the_right_to_change_the_own_namespace_counts() -> None:
    for name, expected in (("shop", REFUSED), ("other", SAFE)):
        rule = {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["patch"], "resourceNames": [name]}
        assert verdict(thing("Role", "own", rules=[rule]), role="own") is expected


def test_cluster_admin_is_granted_only_everywhere() -> None:
    assert (verdict(role="cluster-admin", namespace=None), verdict(role="cluster-admin")) == (SAFE, REFUSED)


def test_which_namespaces_suit_an_editor() -> None:
    for level, expected in (("baseline", SAFE), ("restricted", SAFE), ("privileged", REFUSED)):
        assert verdict(thing("Namespace", "shop", {LABEL: level})) is expected
    for name in ("kube-system", "kube-flannel"):
        assert verdict(thing("Namespace", name, {LABEL: "baseline"}), namespace=name) is REFUSED
        assert verdict(role="view", namespace=name) is SAFE
    assert verdict(thing("Namespace", "shop", {"kubeboot.io/addon": "shop", LABEL: "baseline"})) is REFUSED
    record = addon_records.Record("shop", {}, (addon_records.ObjectKey("v1", "Namespace", "shop"),))
    assert verdict(record.to_object()) is REFUSED


def test_the_admission_settings_count() -> None:
    def configured(**plugin: object) -> dict[str, Any]:
        return {"admission": {"config": {"plugins": [{"name": "PodSecurity", **plugin}]}}}

    labelled = thing("Namespace", "shop", {LABEL: "baseline"})
    off = {"extraArgs": ({"name": "disable-admission-plugins", "value": "Priority,PodSecurity"},)}
    assert verdict(profile="hardened") is LABELS
    assert verdict(labelled, apiServer=off) is REFUSED
    assert verdict(labelled, **configured(configuration={"exemptions": {"namespaces": ["shop"]}})) is REFUSED
    assert verdict(**configured(configuration={"defaults": {"enforce": "restricted"}})) is SAFE
    in_file = configured(path="/etc/pods.yaml")
    assert (verdict(**in_file), verdict(**in_file, level="restricted")) == (LABELS, SAFE)
    assert (verdict(labelled, **in_file), verdict(labelled, **in_file, level="baseline")) == (REFUSED, SAFE)


def with_pod(kind: str, spec: Object) -> Object:
    template = {"template": {"spec": spec}}
    fields = {"Pod": {"spec": spec}, "PodTemplate": template}
    fields["CronJob"] = {"spec": {"jobTemplate": {"spec": template}}}
    return thing(kind, "web", **fields.get(kind, {"spec": {**template, "replicas": 0}}))


def test_every_pod_template_must_comply_except_for_a_former_revision() -> None:
    sets = ("DaemonSet", "StatefulSet", "ReplicaSet", "ReplicationController")
    for kind in ("Pod", "PodTemplate", "Deployment", "Job", "CronJob", *sets):
        assert (verdict(with_pod(kind, PLAIN)), verdict(with_pod(kind, MOUNTS_HOST))) == (LABELS, REFUSED)
    former = with_pod("ReplicaSet", MOUNTS_HOST)
    former["metadata"]["ownerReferences"] = [{"kind": "Deployment"}]
    assert verdict(former) is LABELS


@pytest.mark.parametrize(
    "container",
    [
        {"securityContext": {"privileged": True}},
        {"securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}},
        {"securityContext": {"windowsOptions": {"hostProcess": True}}},
        {"ports": [{"hostPort": 80}]},
        {"startupProbe": {"tcpSocket": {"host": "db"}}},
        {"lifecycle": {"preStop": {"httpGet": {"host": "db"}}}},
    ],
)
def test_every_container_must_comply(container: Object) -> None:
    for field in ("containers", "initContainers", "ephemeralContainers"):
        assert verdict(with_pod("Pod", {**PLAIN, field: [container]})) is REFUSED


def test_the_annotation_for_apparmor_counts() -> None:
    pod = with_pod("Pod", PLAIN)
    for profile, expected in (("unconfined", REFUSED), ("runtime/default", LABELS), ("localhost/a", LABELS)):
        pod["metadata"]["annotations"] = {"container.apparmor.security.beta.kubernetes.io/web": profile}
        assert verdict(pod) is expected


def level_of(cluster: Cluster, namespace: str) -> Any:
    metadata = cluster.centre.cluster_of("cp-1").get("namespaces", namespace)["metadata"]
    return metadata.get("labels", {}).get(LABEL)


@pytest.mark.sim
@pytest.mark.slow
def test_issue_labels_the_namespace_and_up_restores_the_label() -> None:
    cluster, issue = created("cp-1"), "access issue al --role edit"
    refused, planned = cluster.run(issue), cluster.run(f"{issue} -n default --dry-run")
    assert (refused.code, refused.changes, planned.changes) == (4, [], [])
    assert "label the namespace default" in planned.text
    cluster.run(f"{issue} -n default").require_success()
    assert level_of(cluster, "default") == "baseline" and cluster.run("plan").code == 0

    store = cluster.centre.cluster_of("cp-1")
    namespace = copy.deepcopy(store.get("namespaces", "default"))
    del namespace["metadata"]["labels"][LABEL]
    store.put("namespaces", namespace)
    cluster.run("up").require_success()
    assert level_of(cluster, "default") == "baseline"


@pytest.mark.sim
@pytest.mark.slow
def test_up_labels_for_the_grants_of_version_1_4_or_fails_last_and_never_revokes() -> None:
    cluster = revived(V1_4)
    store, scopes = cluster.centre.cluster_of("cp-1"), {"al": "default", "bo": "agents", "cy": None}
    store.ensure("v1", "Namespace", {"name": "agents"})
    store.ensure(
        "v1", "PodTemplate", {"name": "agent", "namespace": "agents"}, template={"spec": MOUNTS_HOST}
    )
    for name, namespace in scopes.items():
        user, role = f"kubeboot:{name}:00000000", {"kind": "ClusterRole", "name": "edit"}
        metadata = {"name": user, **({"namespace": namespace} if namespace else {})}
        kind = "RoleBinding" if namespace else "ClusterRoleBinding"
        store.ensure(RBAC, kind, metadata, roleRef=role, subjects=[{"kind": "User", "name": user}])

    def run(line: str) -> Any:
        return cluster.run_on("workstation", f"{line} --config cluster.yaml")

    failed, fix = run("up"), "access revoke bo:00000000 cy:00000000"
    assert failed.code == 1 and "PodTemplate agent" in failed.err and f"kubeboot {fix}" in failed.err
    assert (level_of(cluster, "default"), level_of(cluster, "agents")) == ("baseline", None)
    run(fix).require_success()
    assert "root on a machine" not in run("up").text
    assert store.get("rolebindings", "default/kubeboot:al:00000000")
