"""Whether a running pod could be created and started again. The refusals are those of kube-apiserver 1.37."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kubeboot.components.workloads import replicas
from kubeboot.kube.clients import answers
from kubeboot.kube.clients.api import ApiAccessDenied, Object
from kubeboot.kube.clients.cached import CONCURRENT_READS
from kubeboot.kube.clients.http import Response
from kubeboot.preflight import replacements
from kubeboot.preflight.model import Finding
from tests.fakes.api import FakeApi
from tests.preflight.cluster import claiming, controller, edited, owned_by, pod

DOWN = (
    'Internal error occurred: failed calling webhook "images.example.org": failed to call webhook: Post '
    '"https://web.default.svc:443/?timeout=10s": dial tcp 10.96.0.9:443: connect: connection refused'
)
DENIED = 'admission webhook "images.example.org" denied the request'
FORBIDDEN = 'pods "a-dry-run" is forbidden: '
QUOTA = "exceeded quota: small, requested: pods=1,requests.memory=1Gi, used: pods=2,requests.memory=1Gi"
MAIN = {"name": "main", "image": "httpd"}


class Admitting(FakeApi):
    """An API server that records dry runs, and refuses them if it has a status for that."""

    def __init__(self, status: int = 0, message: str = "") -> None:
        super().__init__()
        self.refusal = Response(status, json.dumps({"kind": "Status", "message": message}).encode())
        self.tried: list[Object] = []

    def dry_run(self, obj: Object) -> Object:
        self.tried.append(obj)
        if self.refusal.status:
            raise answers.response_error("https://192.0.2.11:6443", self.refusal)
        return super().dry_run(obj)


def findings(api: FakeApi, *objects: Any) -> list[Finding]:
    for each in objects:
        api.put(each)
    return list(replacements.find_obstacles(api, api.list("v1", "Pod", keep=replicas.replica_of)))


def tried(*objects: Any) -> list[Object]:
    api = Admitting()
    findings(api, *objects)
    return api.tried


@pytest.mark.parametrize(
    ("status", "prefix", "reason"),
    [
        (403, FORBIDDEN, 'violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)'),
        (422, FORBIDDEN, "ValidatingAdmissionPolicy 'limits' with binding 'all' denied request: set limits"),
        (400, "", f"{DENIED}: no latest images"),
        (400, "", f"{DENIED} without explanation"),
        (403, FORBIDDEN, "maximum memory usage per Container is 512Mi, but limit is 1Gi"),
        (403, FORBIDDEN, "failed quota: small: must specify limits.cpu for: main"),
        (403, FORBIDDEN, f"{QUOTA}, limited: pods=2,requests.memory=900Mi"),
        (403, FORBIDDEN, 'error looking up service account default/web: serviceaccount "web" not found'),
        (403, FORBIDDEN, "no PriorityClass with name high was found"),
        (403, FORBIDDEN, 'pod rejected: RuntimeClass "gvisor" not found'),
        (422, 'Pod "a-dry-run" is invalid: ', 'spec.containers[0].resources.requests: Invalid value: "1Gi": '
         "must be less than or equal to memory limit of 512Mi"),
    ],
)  # fmt: skip
def test_a_denial_is_reported_in_the_words_of_kubernetes(status: int, prefix: str, reason: str) -> None:
    (finding,) = findings(Admitting(status, prefix + reason), pod("a"))
    assert (finding.name, finding.level) == ("PodDenied", "error")
    assert "ReplicaSet default/x" in finding.message and finding.message.endswith(f": {reason}")


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (403, f"{FORBIDDEN}{QUOTA}, limited: pods=2,requests.memory=1Gi"),
        (403, f"{FORBIDDEN}{QUOTA}, limited: pods=2,requests.memory=1500Mi"),
        (403, f"{FORBIDDEN}status unknown for quota: small, resources: pods"),
        (403, f"{DENIED}: exceeded quota: team, used: 3, limited: 3"),
        (403, f"{FORBIDDEN}unable to create new content in namespace default because it is being terminated"),
        (403, f"{FORBIDDEN}not yet ready to handle request"),
        (403, f'{FORBIDDEN}User "ann" cannot patch resource "pods" in API group "" in the namespace "a"'),
        (400, 'admission webhook "images.example.org" does not support dry run'),
        (422, 'Pod "a-dry-run" is invalid: spec.containers[1].name: Duplicate value: "sidecar"'),
    ],
)  # fmt: skip
def test_a_refusal_that_concerns_only_the_dry_run_is_no_finding(status: int, message: str) -> None:
    assert findings(Admitting(status, message), pod("a")) == []


def test_workloads_with_the_same_obstacle_share_a_finding() -> None:
    (finding,) = findings(Admitting(400, f"{DENIED}: no"), pod("a"), pod("b", owner="StatefulSet"))
    assert "ReplicaSet default/x, StatefulSet default/x" in finding.message


def test_a_webhook_that_is_down_is_not_asked_for_every_controller() -> None:
    """Each request may take 30 seconds."""
    api = Admitting(500, DOWN)
    (finding,) = findings(api, *(pod(f"p-{number}", owner=f"Kind{number}") for number in range(100)))
    assert finding.name == "WebhookDown" and finding.message.endswith("connection refused")
    assert len(api.tried) <= CONCURRENT_READS


def test_one_ready_and_lasting_pod_of_each_controller_is_tried() -> None:
    others = (
        pod("bare", owner=""),
        pod("job", owner="Job", restartPolicy="Never"),
        pod("broken", owner="Cluster", ready=False),
    )
    ordinals = (pod(f"x-{number}", owner="StatefulSet") for number in (2, 10))
    names = {each["metadata"]["name"] for each in tried(pod("a"), *ordinals, *others)}
    assert names == {"a-dry-run", "x-10-dry-run"}


@pytest.mark.parametrize("kind", ["ReplicaSet", "StatefulSet", "DaemonSet"])
def test_the_new_pod_comes_from_the_template_and_has_nothing_that_was_injected(kind: str) -> None:
    live = pod("a", owner=kind, containers=[MAIN, {"name": "sidecar"}], priority=0)
    template = {"metadata": {"annotations": {"inject": "yes"}}, "spec": {"containers": [MAIN]}}
    (new,) = tried(
        edited(live, metadata={"annotations": {"injected": "yes"}}), controller(kind, template=template)
    )
    assert {key: value for key, value in new["spec"].items() if value} == {"containers": [MAIN]}
    assert new["metadata"] == {
        "name": "a-dry-run",
        "namespace": "default",
        "labels": {"app": "web"},
        "annotations": {"inject": "yes"},
        "ownerReferences": [owned_by(kind)],
    }


@pytest.mark.parametrize(("partition", "image"), [(0, "new"), (1, "httpd")])
def test_a_statefulsets_pod_keeps_its_claims_and_below_a_partition_its_revision(
    partition: int, image: str
) -> None:
    owner = controller(
        "StatefulSet",
        template={"spec": {"containers": [{**MAIN, "image": "new"}]}},
        volumeClaimTemplates=[{"metadata": {"name": "data"}}],
        updateStrategy={"type": "RollingUpdate", "rollingUpdate": {"partition": partition}},
    )
    (new,) = tried(pod("x-0", owner="StatefulSet", containers=[MAIN], volumes=claiming("data-x-0")), owner)
    assert (new["spec"]["containers"][0]["image"], new["spec"]["volumes"]) == (image, claiming("data-x-0"))


def test_an_operators_pod_is_copied_without_what_the_cluster_has_added() -> None:
    """Admission refuses a priority or an overhead that differs from what it computes now."""
    added = {
        "ephemeralContainers": [{"name": "debug"}],
        "priority": 0,
        "preemptionPolicy": "PreemptLowerPriority",
        "overhead": {"cpu": "250m"},
    }
    (new,) = tried(pod("a", owner="Cluster", containers=[MAIN], **added), controller("Cluster", template="t"))
    assert new["spec"] == {"containers": [MAIN]}
    assert not {"uid", "resourceVersion"} & set(new["metadata"]) and "status" not in new


def test_a_repeated_key_is_sent_once_because_a_server_side_apply_would_fail_before_admission() -> None:
    env = [{"name": "A", "value": value} for value in "12"]
    ports = [{"containerPort": 53, "protocol": protocol} for protocol in ("TCP", "UDP", "UDP")]
    (new,) = tried(pod("a", containers=[{**MAIN, "env": env, "ports": ports}]))
    assert new["spec"]["containers"] == [{**MAIN, "env": env[1:], "ports": ports[:2]}]


def stored(kind: str, **fields: Any) -> Any:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": "c", "namespace": "default"}, **fields}


def mounting(**source: Any) -> Any:
    container = {**MAIN, "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    return pod("a", containers=[container], volumes=[{"name": "v", **source}])


def reading(**source: Any) -> Any:
    return pod("a", containers=[{**MAIN, "env": [{"name": "A", "valueFrom": source}]}])


CLAIM = {"persistentVolumeClaim": {"claimName": "c"}}
DELETED = {"deletionTimestamp": "2026-11-20T00:00:00Z"}
KEY = {"name": "c", "key": "k"}


@pytest.mark.parametrize(
    ("objects", "problem"),
    [
        ((mounting(configMap={"name": "c"}),), "ConfigMap default/c does not exist"),
        ((mounting(configMap={"name": "c"}), stored("ConfigMap")), ""),
        ((mounting(configMap={"name": "c", "optional": True}),), ""),
        ((mounting(secret={"secretName": "c"}), stored("ConfigMap")), "Secret default/c does not exist"),
        ((mounting(secret={"secretName": "c", "items": [{"key": "k"}]}), stored("Secret")), "has no key k"),
        ((mounting(projected={"sources": [{"secret": {"name": "c"}}]}),), "Secret default/c does not exist"),
        ((mounting(csi={"driver": "d", "volumeAttributes": {"secret": "c"}}),), ""),
        ((pod("a", containers=[MAIN], volumes=[{"name": "unused", "secret": {"secretName": "c"}}]),), ""),
        ((mounting(**CLAIM), stored("PersistentVolumeClaim")), ""),
        ((mounting(**CLAIM), edited(stored("PersistentVolumeClaim"), metadata=DELETED)), "has been deleted"),
        ((reading(secretKeyRef=KEY), stored("Secret", data={"k": ""})), ""),
        ((reading(secretKeyRef=KEY), stored("Secret", data={"other": ""})), "Secret default/c has no key k"),
        ((reading(configMapKeyRef={**KEY, "optional": True}), stored("ConfigMap")), ""),
        ((pod("a", initContainers=[{"envFrom": [{"secretRef": {"name": "c"}}]}]),), "does not exist"),
    ],
)
def test_what_the_kubelet_needs_for_a_new_pod_must_exist(objects: tuple[Any, ...], problem: str) -> None:
    found = findings(Admitting(), *objects)
    assert [each.name for each in found] == (["PodCannotStart"] if problem else [])
    assert all(problem in each.message for each in found)


def test_a_secret_that_the_user_may_not_read_is_not_missing() -> None:
    class Private(Admitting):
        def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
            if kind == "Secret":
                raise ApiAccessDenied("forbidden", status=403)
            return super().get(api_version, kind, name, namespace)

    assert findings(Private(), reading(secretKeyRef=KEY)) == []


def test_a_secret_that_a_webhook_creates_only_for_a_real_pod_is_not_missing() -> None:
    class Injecting(FakeApi):
        def dry_run(self, obj: Object) -> Object:
            return {**obj, "spec": mounting(secret={"secretName": "for-a-dry-run"})["spec"]}

    assert findings(Injecting(), pod("a", containers=[MAIN])) == []


@pytest.mark.parametrize(
    ("policy", "revision", "broken", "reason", "level"),
    [
        ("OrderedReady", "old", "x-0", "CrashLoopBackOff", "error"),
        ("OrderedReady", "old", "x-0", "ContainerCreating", "warning"),
        ("OrderedReady", "old", "x-10", "CrashLoopBackOff", ""),
        ("Parallel", "old", "x-0", "CrashLoopBackOff", ""),
        ("Parallel", "new", "x-0", "CrashLoopBackOff", ""),
        ("Parallel", "new", "x-10", "ImagePullBackOff", "error"),
        ("Parallel", "new", "x-10", "ContainerCreating", "warning"),
    ],
)
def test_a_statefulsets_pod_cannot_start_behind_a_broken_one_or_with_a_broken_revision(
    policy: str, revision: str, broken: str, reason: str, level: str
) -> None:
    owner = controller("StatefulSet", replicas=11, podManagementPolicy=policy)
    owner["status"] = {"readyReplicas": 1, "currentRevision": "old", "updateRevision": revision}
    status = {"containerStatuses": [{"name": "main", "state": {"waiting": {"reason": reason}}}]}
    labels = {"labels": {"controller-revision-hash": revision if broken == "x-10" else "old"}}
    other = edited(pod(broken, owner="StatefulSet", ready=False), status=status, metadata=labels)
    own = edited(pod("x-2", owner="StatefulSet"), metadata={"labels": {"controller-revision-hash": "old"}})
    found = findings(Admitting(), owner, other, own)
    assert [(each.name, each.level) for each in found] == ([("PodCannotStart", level)] if level else [])
    assert all(broken in each.message and reason in each.message for each in found)
