"""`doctor` names what waits for the cluster. The texts of refusals are those of Kubernetes' source."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.cli.output.results import format_findings
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiError, Object
from kubeboot.operations.doctor import cluster_checks, workloads
from kubeboot.preflight.model import Finding
from tests.fakes.api import FakeApi
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.healthy_cluster import a_node, api_of, well

NOW, OLD, YOUNG = 1_767_226_200.0, "2026-01-01T00:00:00Z", "2026-01-01T00:09:50Z"
ROLE = "node-role.kubernetes.io/control-plane"
QUOTA = 'pods "web-1" is forbidden: exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2'
POLICY = 'pods "web-1" is forbidden: violates PodSecurity "restricted:latest": runAsNonRoot != true'
CALL = (
    'Internal error occurred: failed calling webhook "inject.example.com": failed to call webhook: Post "x": '
)
TEMPLATE = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}}


def obj(version: str, kind: str, name: str, born: str = OLD, **fields: Any) -> dict[str, Any]:
    is_global = kind in ("Namespace", "MutatingWebhookConfiguration", "APIService") or kind.endswith(
        ("Class", "ClusterIssuer")
    )
    meta = {"name": name, "creationTimestamp": born} | ({} if is_global else {"namespace": "shop"})
    return {"apiVersion": version, "kind": kind, **fields, "metadata": meta | fields.get("metadata", {})}


def hook(born: str = OLD, resource: str = "pods", **fields: object) -> Object:
    webhook = {
        "name": "inject.example.com",
        "failurePolicy": "Fail",
        "clientConfig": {"service": {"namespace": "shop", "name": "injector"}},
        "rules": [{"apiGroups": [""], "operations": ["CREATE"], "resources": [resource]}],
    }
    kind = ("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration")
    return obj(*kind, "left", born, webhooks=[webhook | fields])


def deployment(message: str, born: str = OLD) -> Object:
    condition = {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": message}
    return obj(
        "apps/v1", "Deployment", "web", born, spec={"template": TEMPLATE}, status={"conditions": [condition]}
    )


def database(pods: int) -> tuple[Object, Object]:
    about = {"apiVersion": "apps/v1", "kind": "StatefulSet", "namespace": "shop", "name": "db"}
    return (
        obj(
            "apps/v1",
            "StatefulSet",
            "db",
            spec={"replicas": 1, "template": TEMPLATE},
            status={"replicas": pods},
        ),
        obj("v1", "Event", "db.1", involvedObject=about, reason="FailedCreate", message=QUOTA),
    )


def pod(born: str = OLD, **spec: object) -> Object:
    message = "0/1 nodes are available: 1 node(s) had untolerated taint(s)."
    status = {
        "phase": "Pending",
        "conditions": [{"type": "PodScheduled", "status": "False", "message": message}],
    }
    return obj("v1", "Pod", "web", born, metadata={"labels": {"app": "web"}}, spec=spec, status=status)


def claim(born: str = OLD, **spec: str) -> Object:
    return obj("v1", "PersistentVolumeClaim", "data", born, spec=spec, status={"phase": "Pending"})


def balanced(born: str = OLD, **spec: object) -> Object:
    return obj(
        "v1", "Service", "web", born, spec={"type": "LoadBalancer", **spec}, status={"loadBalancer": {}}
    )


INJECTOR = obj("v1", "Service", "injector", spec={"selector": {"app": "web"}})
SERVED = obj(
    "discovery.k8s.io/v1", "EndpointSlice", "injector-1",
    metadata={"labels": {"kubernetes.io/service-name": "injector"}},
    endpoints=[{"addresses": ["10.244.0.9"], "conditions": {"ready": True}}],
)  # fmt: skip
FAST = obj("storage.k8s.io/v1", "StorageClass", "fast")
WORKER = a_node("w-1", 1)
DELETE = "kubectl delete mutatingwebhookconfiguration left"


def cluster(*objects: Object) -> FakeApi:
    control_plane = a_node("cp-1", 0) | {"spec": {"taints": [{"key": ROLE, "effect": "NoSchedule"}]}}
    api = FakeApi(control_plane, obj("v1", "Namespace", "shop"), *objects)
    api.time = NOW
    return api


def examine(api: FakeApi, **addons: dict[str, Any]) -> list[Finding]:
    return list(workloads.workloads(api, {}, ClusterSpec(addons=addons)))


@pytest.mark.parametrize(("objects", "expected", "fix"), [
    ((hook(),), "error:Webhook-left", DELETE),
    ((hook(), INJECTOR), "error:Webhook-left", DELETE),
    ((hook(objectSelector={"matchLabels": {"app": "web"}}), deployment(CALL)), "error:Webhook-left", DELETE),
    ((hook(resource="configmaps"),), "warning:Webhook-left", DELETE),
    ((hook(namespaceSelector={"matchLabels": {"a": "b"}}),), "warning:Webhook-left", DELETE),
    ((deployment(QUOTA),), "warning:WorkloadRefused-shop/web", "-n shop describe resourcequota"),
    ((deployment(POLICY),), "warning:WorkloadRefused-shop/web", "namespace shop pod-security"),
    (database(0), "warning:WorkloadRefused-shop/db", "resourcequota"),
    ((pod(),), "warning:NoWorker", "kubeboot init --single"),
    ((claim(),), "warning:StorageClass-default", "addon enable local-path"),
    ((claim(), FAST), "warning:StorageClass-default", "storageclass fast"),
    ((claim(storageClassName="gp2"), FAST), "warning:StorageClass-gp2", "storageClassName fast"),
    ((balanced(),), "warning:ServicePending-shop/web", "addon enable metallb"),
])  # fmt: skip
def test_a_waiting_object_is_named_with_its_fix(objects: tuple[Object, ...], expected: str, fix: str) -> None:
    (finding,) = examine(cluster(*objects))
    assert f"{finding.level}:{finding.name}" == expected
    assert fix in finding.hint


@pytest.mark.parametrize("version", ["apps/v1?a=", "apps/v1/../..", "example.org/v1"])
def test_an_event_does_not_select_the_api_of_a_request(version: str) -> None:
    workload, event = database(0)
    forged = {**event, "involvedObject": {**event["involvedObject"], "apiVersion": version}}
    assert examine(cluster({**workload, "apiVersion": version}, forged)) == []


@pytest.mark.parametrize("objects", [
    (hook(YOUNG), deployment(QUOTA, YOUNG), pod(YOUNG), claim(YOUNG), balanced(YOUNG)),
    (hook(failurePolicy="Ignore"),),
    (hook(), INJECTOR, SERVED),
    (hook(), INJECTOR, pod(YOUNG)),
    (deployment(CALL),),  # The webhook has been deleted since the last attempt.
    (hook(), INJECTOR, SERVED, deployment(CALL)),
    database(1),
    (pod(), WORKER),
    (pod(tolerations=[{"operator": "Exists"}]),),
    (claim(storageClassName=""),),
    (claim(storageClassName="fast"), FAST),
    (balanced(loadBalancerClass="example.com/own"),),
])  # fmt: skip
def test_young_resolved_and_own_faults_are_left_alone(objects: tuple[Object, ...]) -> None:
    assert examine(cluster(*objects)) == []


def scaler(*types: str, born: str = OLD, **fields: Any) -> Object:
    spec = {"metrics": [{"type": each} for each in types]}
    return obj("autoscaling/v2", "HorizontalPodAutoscaler", "web", born, spec=spec, **fields)


def ingress(wanted: str | None, notes: dict[str, str] | None = None, **fields: Any) -> Object:
    spec, meta = {"ingressClassName": wanted}, {"annotations": notes or {}}
    return obj("networking.k8s.io/v1", "Ingress", "web", spec=spec, metadata=meta, **fields)


def unscheduled(message: str) -> Object:
    condition = {"type": "PodScheduled", "status": "False", "message": f"0/2 nodes are available: {message}"}
    return obj("v1", "Pod", "web", spec={}, status={"phase": "Pending", "conditions": [condition]})


def creating(message: str, system: str = "Debian GNU/Linux 12", **event: Any) -> tuple[Object, ...]:
    """Return a Node, a pod that is being created there, and the kubelet's Event about it."""
    node = {**WORKER, "status": {**WORKER["status"], "nodeInfo": {"osImage": system}}}
    containers = [{"name": "a", "state": {"waiting": {"reason": "ContainerCreating"}}}]
    status = {"phase": "Pending", "containerStatuses": containers}
    about = {"kind": "Pod", "namespace": "shop", "name": "web"}
    fields = {"involvedObject": about, "type": "Warning", "reason": "FailedMount", "message": message}
    waiting = obj("v1", "Pod", "web", spec={"nodeName": "w-1"}, status=status)
    return node, waiting, obj("v1", "Event", "web.1", **fields | event)


def no_helper(kind: str) -> str:
    return (
        'MountVolume.SetUp failed for volume "data" : mount failed: exit status 32\nMounting command: mount\n'
        f"Mounting arguments: -t {kind} 10.0.0.9:/data /var/lib/kubelet/pods/1/volumes/data\nOutput: mount: "
        "/var/lib/kubelet/pods/1/volumes/data: bad option; for several filesystems (e.g. nfs, cifs) you "
        "might need a /sbin/mount.<type> helper program."
    )


METRICS = obj("apiregistration.k8s.io/v1", "APIService", "v1beta1.metrics.k8s.io")
CONTOUR = obj("networking.k8s.io/v1", "IngressClass", "contour")
ISSUER = obj("cert-manager.io/v1", "ClusterIssuer", "cluster")
SIGNED = {"cert-manager.io/cluster-issuer": "cluster"}
NO_REQUEST = {"conditions": [{"type": "ScalingActive", "message": "missing request for cpu in container a"}]}
ASKED = {"annotations": {"volume.kubernetes.io/storage-provisioner": "rancher.io/local-path"}}
NO_DRIVER = "driver name {} not found in the list of registered CSI drivers"
GATEWAY = obj("gateway.networking.k8s.io/v1", "Gateway", "web", spec={"gatewayClassName": "contour"})


@pytest.mark.parametrize(("objects", "name", "said", "fix"), [
    ((scaler("Resource"),), "Autoscaler", "metrics.k8s.io", "`kubeboot addon enable metrics-server`"),
    ((scaler(),), "Autoscaler", "metrics.k8s.io", "`kubeboot addon enable metrics-server`"),
    ((scaler("External"), METRICS), "Autoscaler", "external.metrics.k8s.io", "adapter"),
    ((scaler("Resource", status=NO_REQUEST), METRICS), "Autoscaler", "no request", "resources.requests"),
    ((ingress(None),), "NoController", "no IngressClass", "`kubeboot addon enable gateway`"),
    ((ingress("nginx"), CONTOUR), "NoController", "IngressClass nginx", "ingressClassName to contour"),
    ((GATEWAY,), "NoController", "GatewayClass contour", "`kubeboot addon enable gateway`"),
    ((ingress(None, SIGNED), CONTOUR), "NoIssuer", "cluster", "`kubeboot addon enable cert-manager`"),
    ((claim(storageClassName="fast") | {"metadata": claim()["metadata"] | ASKED}, FAST), "Provisioner",
     "shop/data", "`kubeboot addon enable local-path`"),
    (creating(no_helper("nfs")), "PodWaiting", "w-1", "apt-get install --yes nfs-common` on w-1"),
    (creating(no_helper("nfs"), "Rocky Linux 9.5"), "PodWaiting", "mount.nfs", "--assumeyes nfs-utils`"),
    (creating(no_helper("nfs4"), "openSUSE Leap 15.6"), "PodWaiting", "mount.nfs", "install nfs-client`"),
    (creating(no_helper("nfs"), "Plan 9"), "PodWaiting", "mount.nfs", "nfs-common or nfs-utils"),
    (creating(no_helper("cifs")), "PodWaiting", "mount.cifs", "cifs-utils`"),
    (creating('MountVolume.WaitForAttach failed for volume "a" : executable file not found in $PATH'),
     "PodWaiting", "iscsiadm", "open-iscsi`"),
    (creating(NO_DRIVER.format("smb.csi.k8s.io")), "PodWaiting", "smb.csi.k8s.io", "describe csinode w-1"),
    (creating('no runtime for "runsc" is configured'), "PodWaiting", "handler runsc", "containerd/conf.d"),
    (creating('secret "tls" not found'), "PodWaiting", "Secret tls", "-n shop get secrets"),
    (creating("hostPath type check failed: /data is not a directory"), "PodWaiting", "hostPath", "on w-1"),
    (creating("-t nfs a:/b /c Output: mount.nfs: timed out"), "PodWaiting", "volume", "describe pod"),
    ((unscheduled("2 Insufficient nvidia.com/gpu."), WORKER), "PodWaiting", "nvidia.com/gpu", "plugin"),
    ((unscheduled("1 Insufficient memory."), WORKER), "PodWaiting", "memory", "add a worker"),
])  # fmt: skip
def test_what_an_object_lacks_is_named(objects: tuple[Object, ...], name: str, said: str, fix: str) -> None:
    (finding,) = examine(cluster(*objects))
    assert finding.name.startswith(f"{name}-") and finding.level == "warning"
    assert said in finding.message and fix in finding.hint


@pytest.mark.parametrize("objects", [
    (scaler("Resource", born=YOUNG),),
    (scaler("Resource"), METRICS),
    (ingress(None, SIGNED), CONTOUR, ISSUER),
    (ingress("own", status={"loadBalancer": {"ingress": [{"ip": "10.0.0.9"}]}}),),
    creating(no_helper("nfs"), lastTimestamp="2025-12-31T23:00:00Z"),
    creating("a", involvedObject={"kind": "Pod", "namespace": "shop", "name": "web", "uid": "former"}),
    creating(no_helper("nfs"))[::2],
])  # fmt: skip
def test_what_is_provided_or_over_is_left_alone(objects: tuple[Object, ...]) -> None:
    assert examine(cluster(*objects)) == []


@pytest.mark.parametrize("text", [no_helper("nfs") + "{}", NO_DRIVER, 'secret "{}" not found', "{}"])
@pytest.mark.parametrize("own", ["marker", "`marker`", "{marker}"])
def test_the_text_of_an_event_or_a_node_reaches_no_hint(text: str, own: str) -> None:
    (finding,) = examine(cluster(*creating(text.format(own), f"Debian {own}")))
    assert "marker" not in finding.hint and "`" not in finding.message


def test_a_webhook_that_has_pods_but_still_fails_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: Object) -> Object:
        raise ApiError(f"{CALL}x509: certificate signed by unknown authority", status=500)

    api = cluster(hook(), INJECTOR, SERVED, deployment(CALL))
    monkeypatch.setattr(api, "dry_run", refuse)
    (finding,) = examine(api)
    assert finding.level == "error" and "Deployment shop/web" in finding.message and "x509" in finding.message


def test_a_nodes_pressure_names_it_once_and_says_that_it_outlasts_its_cause() -> None:
    context = well()
    api_of(context).put(a_node("cp-1", 0, DiskPressure="True"))
    (finding,) = cluster_checks.nodes(context)
    printed = format_findings([dataclasses.replace(finding, host="cp-1")], 1)
    assert "] cp-1: DiskPressure: " in printed and "five minutes" in printed


def test_a_service_for_which_metallb_has_no_address_is_named() -> None:
    (finding,) = examine(cluster(balanced()), metallb={"addresses": ["10.0.0.200/32"]})
    assert "describe service web" in finding.hint and "--set addresses=" in finding.hint


@pytest.mark.parametrize(
    ("on_nodes", "expected"), [(False, ["ServicePending-projectcontour/envoy"]), (True, [])]
)
def test_a_gateway_on_the_nodes_addresses_needs_no_load_balancer(on_nodes: bool, expected: list[str]) -> None:
    envoy = obj(
        "v1", "Service", "envoy", metadata={"namespace": "projectcontour"}, spec={"type": "LoadBalancer"}
    )
    found = examine(
        cluster(obj("v1", "Namespace", "projectcontour"), envoy), gateway={"nodeAddresses": on_nodes}
    )
    assert [finding.name for finding in found] == expected


@pytest.mark.sim
@pytest.mark.slow
def test_init_says_that_workloads_need_a_worker_until_its_advice_is_followed() -> None:
    centre = DataCentre()
    assert "workloads need a worker" in centre.run("init", on="cp-1").require_success().text
    assert "workloads need a worker" not in centre.run("init --single", on="cp-1").require_success().text
