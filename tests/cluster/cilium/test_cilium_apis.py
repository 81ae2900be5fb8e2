"""Cilium's chart is rendered with the cluster's APIs, and again only when one that matters changes."""

from __future__ import annotations

import dataclasses
import itertools
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.cluster.cilium.served_apis import ServedApis
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import ApiBusy, ApiError
from tests.fakes.charts import a_definition
from tests.fakes.datacentre import cilium, clusters, distance
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.cilium_chart import GATEWAY_CLASS, OPERATOR_LABELS
from tests.fakes.datacentre.clusters import SINGLE, SMALL, Cluster

pytestmark = pytest.mark.sim
GROUP = "gateway.networking.k8s.io"
GATEWAY = {"gatewayAPI": {"enabled": True}}
MONITOR = {"prometheus": {"enabled": True, "serviceMonitor": {"enabled": True}}}


def values(given: dict[str, Any], **others: object) -> dict[str, Any]:
    return {**cilium.SETTINGS, "addons": {"cilium": {"values": given}, **others}}


def created(given: dict[str, Any], machines: str = SINGLE) -> Cluster:
    cluster = clusters.created(machines, **(values(given) if given else cilium.SETTINGS))
    cluster.centre.renderings.clear()
    return cluster


def define(cluster: Cluster, kind: str, group: str, scope: str = "Cluster") -> None:
    definition: Any = a_definition(kind, group)
    definition["spec"]["scope"] = scope
    cluster.put(definition)


def pods(cluster: Cluster, labels: dict[str, str]) -> set[str]:
    found = (each["metadata"] for each in cluster.store.list("pods"))
    return {each["uid"] for each in found if labels.items() <= each.get("labels", {}).items()}


def left_out(warnings: list[str]) -> list[str]:
    return [each for each in warnings if "left out" in each and "next `kubeboot up`" in each]


@pytest.mark.slow
def test_the_same_file_creates_a_cluster_and_later_adds_what_was_left_out() -> None:
    cluster, settings = created(GATEWAY | MONITOR), values(GATEWAY | MONITOR)
    report = cluster.run("up", settings).require_success()
    assert (len(left_out(report.warnings)), report.changed, cluster.centre.renderings) == (2, set(), [])
    agents, operators = pods(cluster, {"k8s-app": "cilium"}), pods(cluster, OPERATOR_LABELS)
    define(cluster, "GatewayClass", GROUP)
    report = cluster.run("up", settings).require_success()
    assert cluster.store.get("gatewayclasses", "cilium")
    assert ["ServiceMonitor" in each for each in left_out(report.warnings)] == [True]
    assert any("serves no Gateway" in each and "TLSRoute" in each for each in report.warnings)
    restarted = pods(cluster, OPERATOR_LABELS)
    assert restarted and restarted.isdisjoint(operators)
    define(cluster, "ServiceMonitor", "monitoring.coreos.com", "Namespaced")
    assert not left_out(cluster.run_on("cp-1", "init").require_success().warnings)
    assert cluster.store.get("servicemonitors", "kube-system/cilium-agent")
    assert not cluster.run("up", settings).require_success().changed
    assert len(cluster.centre.renderings) == 2
    assert (pods(cluster, {"k8s-app": "cilium"}), pods(cluster, OPERATOR_LABELS)) == (agents, restarted)


@pytest.mark.slow
def test_an_api_that_does_not_matter_to_these_values_causes_no_rendering() -> None:
    for given, kind, group in (
        ({}, "GatewayClass", GROUP),
        (GATEWAY | MONITOR, "Certificate", "cert-manager.io"),
        (GATEWAY | MONITOR, "PodMonitor", "monitoring.coreos.com"),
    ):
        cluster = created(given)
        define(cluster, kind, group)
        assert (cluster.run("up").require_success().changed, cluster.centre.renderings) == (set(), [])


@pytest.mark.slow
def test_a_removed_api_does_not_stop_a_later_run() -> None:
    cluster = created(GATEWAY | MONITOR)
    define(cluster, "ServiceMonitor", "monitoring.coreos.com", "Namespaced")
    cluster.run("up").require_success()
    del cluster.store.tables["customresourcedefinitions"]["servicemonitors.monitoring.coreos.com"]
    cluster.store.tables["servicemonitors"].clear()
    assert len(left_out(cluster.run("up").require_success().warnings)) == 2


@pytest.mark.slow
def test_a_new_cluster_uses_the_definitions_of_another_addon() -> None:
    cluster = Cluster(DataCentre(), SINGLE)
    report = cluster.run("up", values(GATEWAY, gateway={})).require_success()
    assert cluster.store.get("gatewayclasses", "cilium") and not left_out(report.warnings)
    operator = cluster.store.get("deployments", "kube-system/cilium-operator")
    assert "HTTPRoute" in operator["spec"]["template"]["metadata"]["annotations"]["kubeboot.io/gateway-api"]
    assert not cluster.run("up").require_success().changed
    assert len(cluster.centre.renderings) == 1


@pytest.mark.slow
def test_a_restore_needs_no_chart() -> None:
    cluster = created(GATEWAY | MONITOR)
    define(cluster, "GatewayClass", GROUP)
    cluster.run("up").require_success()
    cluster.run(f"backup create ./saved.backup {PASSPHRASE}").require_success()
    cluster.centre.renderings.clear()
    cluster["cp-1"].power_off()
    restored = cluster.only("cp-2")
    restored.run(f"restore ./saved.backup {PASSPHRASE} --yes").require_success()
    assert restored.centre.cluster_of("cp-2").get("gatewayclasses", "cilium")
    assert cluster.centre.renderings == []


@pytest.mark.slow
@pytest.mark.parametrize("given", [{}, GATEWAY], ids=["default", "gateway"])
def test_a_rendering_without_stored_apis_stays_until_it_lacks_the_gateway_class(
    given: dict[str, Any],
) -> None:
    cluster = created(given)
    record = cluster.store.get("configmaps", "kube-system/kubeboot-addon-cilium")
    template = yaml_text.load(record["data"]["template"])
    assert set(template["description"]["rendering"]) == {"version", "values", "renewal"}, "as 1.4 requires"
    notes, template["objects"] = template["objects"].split("\n", 1)
    assert '"apis"' in notes
    cluster.put(record | {"data": record["data"] | {"template": yaml_text.dump(template)}})
    assert (cluster.run("up").require_success().changed, cluster.centre.renderings) == (set(), [])
    define(cluster, "GatewayClass", GROUP)
    cluster.run("up").require_success()
    assert (
        bool(cluster.store.get("gatewayclasses", "cilium")) == bool(cluster.centre.renderings) == bool(given)
    )


@pytest.mark.long
def test_the_apis_cost_a_plan_no_round_trip() -> None:
    def measure(given: dict[str, Any]) -> distance.Trips:
        centre = created(given, SMALL).centre
        return distance.measure(centre, f"plan --config {centre.config(SMALL)}")

    with_apis = measure(GATEWAY | MONITOR)
    assert with_apis.sequential <= measure({}).sequential


@pytest.mark.slow
def test_a_key_that_the_chart_lacks_is_reported_until_it_is_removed() -> None:
    cluster = created({})
    for given, is_reported in (({"enableIpv4Masquerade": True}, True), ({}, True), (None, False)):
        settings = values({"enableIpv4Masquerade": None} if given is None else given | {"devices": ["eth0"]})
        found = [
            each for each in cluster.run("up", settings).require_success().warnings if "no effect" in each
        ]
        assert ["`enableIPv4Masquerade`" in each for each in found] == [True] * is_reported
    assert len(cluster.centre.renderings) == 2


@dataclasses.dataclass
class Server:
    """Answers with the kind, without it, or with an error."""

    discovery: str
    definitions: str

    def ask(self, path: str) -> dict[str, Any]:
        assert path == f"/apis/{GROUP}/v1"
        if self.discovery in ("404", "500"):
            raise ApiError("refused", status=int(self.discovery))
        if self.discovery == "503":
            raise ApiBusy("busy")
        return {"resources": [{"kind": "GatewayClass" if self.discovery == "listed" else "Gateway"}]}

    def list(self, *_: str, keep: Any) -> list[Any]:
        if self.definitions == "503":
            raise ApiBusy("busy")
        return [keep(a_definition("GatewayClass" if self.definitions == "listed" else "Gateway", GROUP))]


def test_only_evidence_changes_an_answer() -> None:
    for discovery, definitions, before in itertools.product(
        ("listed", "omitted", "404", "500", "503"), ("listed", "omitted", "503"), (True, False, None)
    ):
        server: Any = Server(discovery, definitions)
        served = ServedApis(ClusterSpec(), server, {} if before is None else {GATEWAY_CLASS: before})
        if before is None and discovery != "listed" and definitions == "503":
            with pytest.raises(ApiBusy):
                served.among([GATEWAY_CLASS])
            continue
        is_gone = discovery in ("omitted", "404") and definitions == "omitted"
        wanted = {True: not is_gone, False: False, None: definitions == "listed"}[before]
        found = served.among([GATEWAY_CLASS])[GATEWAY_CLASS]
        assert found == (wanted or discovery == "listed"), (discovery, definitions, before)
