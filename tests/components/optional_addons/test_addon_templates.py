"""Values in kubeboot's own addons whose errors would appear only after days or on other machines."""

from __future__ import annotations

import re
from typing import Any

import pytest
import yaml

from kubeboot.base import errors
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object

GIB = 1 << 30
ADDRESSES = {"addresses": ["192.0.2.10-192.0.2.20"]}


def load(name: str, **options: Any) -> tuple[Object, ...]:
    given = {**(ADDRESSES if name == "metallb" else {}), **options}
    return objects.load(addons.shipped()[name], ClusterSpec(addons={name: given}), {})


def flags(name: str, workload: str, **options: Any) -> dict[str, str]:
    """Return the arguments of a workload's first container."""
    [found] = [
        obj for obj in load(name, **options) if _is_workload(obj) and obj["metadata"]["name"] == workload
    ]
    args = found["spec"]["template"]["spec"]["containers"][0]["args"]
    return dict(arg.split("=", 1) for arg in args if "=" in arg)


def _is_workload(obj: Object) -> bool:
    return obj["kind"] in objects.WORKLOADS


def test_metallbs_custom_kinds_have_upstreams_defaults() -> None:
    """The defaults are those in config/crd/bases of v0.16.2; MetalLB's code relies on them."""
    found = {
        (obj["spec"]["names"]["kind"], version["name"]): {
            name: field["default"]
            for name, field in version["schema"]["openAPIV3Schema"]["properties"]["spec"]
            .get("properties", {})
            .items()
        }
        for obj in load("metallb")
        if obj["kind"] == "CustomResourceDefinition"
        for version in obj["spec"]["versions"]
    }
    assert {key: defaults for key, defaults in found.items() if defaults} == {
        ("BGPAdvertisement", "v1beta1"): {"aggregationLength": 32, "aggregationLengthV6": 128},
        ("BGPPeer", "v1beta2"): {"disableMP": False, "dualStackAddressFamily": False, "peerPort": 179},
        ("IPAddressPool", "v1beta1"): {"autoAssign": True, "avoidBuggyIPs": False},
    }


@pytest.mark.parametrize("name", sorted(addons.shipped()))
def test_a_rolling_update_can_proceed_when_every_node_has_an_old_pod(name: str) -> None:
    """A new pod may not share a node with an old one, which terminates only if one may be unavailable."""
    for obj in load(name):
        if obj["kind"] == "Deployment" and "affinity" in obj["spec"]["template"]["spec"]:
            assert obj["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"] == 1


def test_the_log_store_stays_below_the_size_of_its_volume() -> None:
    found = flags("victoria-logs", "victoria-logs", size="10Gi")
    assert int(found["-retention.maxDiskSpaceUsageBytes"]) == 8 * GIB


@pytest.mark.parametrize("name", ["victoria-logs", "victoria-metrics"])
def test_a_store_stops_accepting_data_before_its_disk_is_full(name: str) -> None:
    """The limit is below the 10% at which the alerts fire, because they need new data to fire."""
    assert int(flags(name, name, size="10Gi")["-storage.minFreeDiskSpaceBytes"]) == GIB // 2


def test_the_disk_buffer_of_log_agents_that_run_next_to_etcd_is_limited() -> None:
    assert flags("victoria-logs", "vlagent")["-remoteWrite.maxDiskUsagePerURL"] == "1GB"


def test_envoys_requests_to_contour_are_not_counted_as_external_requests() -> None:
    """Otherwise a broken connection between the two would count as a service error and raise an alert."""
    [scrape] = (obj["data"]["scrape.yml"] for obj in load("victoria-metrics") if obj["kind"] == "ConfigMap")
    jobs = {job["job_name"]: job for job in yaml.safe_load(scrape)["scrape_configs"]}
    [rule] = jobs["annotated"]["metric_relabel_configs"]
    names = ("projectcontour_contour_8001", "projectcontour_envoy-admin_9001", "default_web_80", "")
    assert [name for name in names if not re.fullmatch(rule["regex"], name)] == ["default_web_80", ""]


def test_an_invalid_size_is_reported() -> None:
    with pytest.raises(errors.ConfigInvalid, match="`10 gigs` is not a quantity"):
        load("victoria-logs", size="10 gigs")


def gateway(kind: str, **options: Any) -> Object:
    return next(obj for obj in load("gateway", **options) if obj["kind"] == kind)


def test_envoy_has_neither_a_token_nor_contours_key() -> None:
    pod = gateway("DaemonSet")["spec"]["template"]["spec"]
    assert pod["automountServiceAccountToken"] is False
    assert [each for each in pod["volumes"] if "emptyDir" not in each] == [
        {"name": "certificates", "secret": {"secretName": "envoy-xds"}}
    ]
    bound = {subject["name"] for obj in load("gateway") for subject in obj.get("subjects", ())}
    assert pod["serviceAccountName"] not in bound


def test_contour_sends_private_keys_only_through_tls() -> None:
    [contour] = gateway("Deployment")["spec"]["template"]["spec"]["containers"]
    assert "--contour-cafile=/certs/ca.crt" in contour["args"]
    assert "--insecure" not in (*contour["command"], *contour["args"])


def test_a_certificate_gets_a_listener_and_a_reference_grant() -> None:
    given = {"*.example.org": "shop/tls", "shop.example.com": "shop/tls"}
    listeners = gateway("Gateway", certificates=given)["spec"]["listeners"]
    assert [each.get("hostname") for each in listeners] == [None, None, *given]
    assert [each["name"] for each in listeners[2:]] == ["any.example.org", "shop.example.com"]
    grants = [obj for obj in load("gateway", certificates=given) if obj["kind"] == "ReferenceGrant"]
    assert [grant["metadata"]["namespace"] for grant in grants] == ["shop"]


def test_a_secret_without_a_namespace_is_in_the_default_one() -> None:
    [*_, listener] = gateway("Gateway", certificates={"example.com": "web"})["spec"]["listeners"]
    assert listener["tls"]["certificateRefs"] == [{"namespace": "default", "name": "web"}]


def test_the_nodes_option_accepts_unquoted_label_values() -> None:
    pod = gateway("DaemonSet", nodes={"example.com/edge": True, "zone": "a"})["spec"]["template"]["spec"]
    assert pod["nodeSelector"] == {"kubernetes.io/os": "linux", "example.com/edge": "true", "zone": "a"}


def test_an_acme_issuer_is_created_only_when_an_email_address_is_given() -> None:
    def issuers(**options: str) -> dict[str, Object]:
        found = load("cert-manager", **options)
        return {obj["metadata"]["name"]: obj["spec"] for obj in found if obj["kind"] == "ClusterIssuer"}

    assert issuers().keys() == {"self-signed", "cluster"}
    acme = issuers(email="me@example.com", ingressClass="other")["acme"]["acme"]
    assert (acme["email"], acme["solvers"][0]["http01"]["ingress"]) == (
        "me@example.com",
        {"ingressClassName": "other"},
    )
