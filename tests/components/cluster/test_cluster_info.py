"""The objects that describe a cluster converge, and contain what a joining machine needs."""

from __future__ import annotations

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.config.spec import Argument, ClusterSpec
from kubeboot.engine.plan import Plan, predecessors
from kubeboot.engine.step import CLUSTER, Later
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.pki import tokens
from kubeboot.steps import waits
from tests.fakes.api import FakeApi
from tests.fakes.cluster import GIVEN, WHERE, made, on, run, sign

pytestmark = pytest.mark.sim


def test_every_object_converges_and_a_second_run_writes_nothing() -> None:
    api = FakeApi()
    run(made(), api)
    first = len(api.changes)
    objects = sum(step.id not in ("cluster/no-environment", "cluster/no-node-watch") for step in made())
    assert first == objects + 1  # A new cluster also records its search domains.
    run(made(), api)
    assert len(api.changes) == first


def test_each_object_waits_for_its_namespace() -> None:
    ready = waits.Await(id="control-plane/ready", title="", on="cp-1", condition=waits.NodeReady("cp-1"))
    plan = Plan("init", "", (ready, *made()), {"cp-1": "control_plane"})
    order = predecessors(plan)
    assert (CLUSTER, "cluster/namespace-kube-public") in order[CLUSTER, "cluster/info"]
    assert (CLUSTER, "cluster/namespace-kube-system") in order[CLUSTER, "cluster/kubelet-config"]
    assert (CLUSTER, "cluster/namespace-default") in order[CLUSTER, "cluster/role-kubeboot:api-servers"]
    assert all(("cp-1", "control-plane/ready") in order[CLUSTER, step.id] for step in made())


def test_cluster_info_is_deferred_until_the_ca_exists() -> None:
    info = next(step for step in made() if step.id == "cluster/info")
    assert info.check(on(FakeApi()).view, Values()) == Later("authority/ca")


def test_a_signature_in_cluster_info_is_preserved() -> None:
    api = FakeApi()
    run(made(), api)
    sign(api, GIVEN)
    run(made(), api)
    info = api.get("v1", "ConfigMap", "cluster-info", "kube-public")
    assert info is not None and tokens.SIGNATURE_PREFIX + GIVEN.id in info["data"]


def test_a_joining_machine_reads_the_published_cluster_settings() -> None:
    extra = Argument(name="audit-log-path", value="-")
    spec = ClusterSpec.model_validate(
        {"single": True, "api_server": {"extra_args": (extra,)}, "node": {"name": "only-here"}},
        by_name=True,
    )
    api = FakeApi(slice_of("10.0.0.12", "10.0.0.11"))
    run(made(spec), api)
    found = cluster.read_facts(api, b"CA")
    assert found.spec == spec.model_copy(update={"control_plane_endpoint": WHERE, "node": ClusterSpec().node})
    assert found.control_planes == (("10.0.0.11", 6443), ("10.0.0.12", 6443))
    assert found.version == "v1.37.3"
    assert yaml_text.load(found.kubelet_config) == {"kind": "KubeletConfiguration"}


def slice_of(*addresses: str) -> Object:
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "kubernetes", "namespace": "default"},
        "endpoints": [{"addresses": [address]} for address in addresses],
        "ports": [{"name": "https", "port": 6443}],
    }


def test_a_cluster_not_created_by_kubeboot_is_refused() -> None:
    with pytest.raises(errors.Unreachable) as caught:
        cluster.read_facts(FakeApi(), b"")
    assert caught.value.reason == "KB_NOT_KUBEBOOT"


@pytest.mark.parametrize("text", ["kind: Cluster\nfuture: 1", "[1]", "a: [", "port: x"])
def test_an_invalid_kubeboot_config_is_an_error(text: str) -> None:
    obj = configmaps.kubeboot_config(ClusterSpec(), WHERE)
    api = FakeApi({**obj, "data": {configmaps.KUBEBOOT_KEY: text}})
    api.put(configmaps.kubelet_config({"a": 1}))
    with pytest.raises(errors.ConfigInvalid, match="cannot read ConfigMap kubeboot-config"):
        cluster.read_facts(api, b"")
