"""Reading a cluster's details from an etcd database, in the format that API servers write."""

from __future__ import annotations

import pytest

from kubeboot.base import protobuf
from kubeboot.kube.etcd import stored_objects
from kubeboot.kube.objects import configmaps
from kubeboot.pki import kubeconfig, pem
from kubeboot.pki.kubeconfig import Kubeconfig
from tests.fakes import stored, tls

CA, FRONT_PROXY = (tls.authority(name).certificate for name in ("kubernetes", "front-proxy-ca"))
INFO = kubeconfig.encode(Kubeconfig("", "https://192.0.2.11:8443", CA)).decode()
PREFIX = "/prod/k8s/"
VALUES = {
    "namespaces/kube-system": stored.namespace("7f3a"),
    "namespaces/default": stored.namespace("other"),
    "configmaps/kube-public/cluster-info": stored.config_map(kubeconfig=INFO),
    "configmaps/kube-system/kubeboot-config": stored.config_map(**{configmaps.KUBEBOOT_KEY: "kind: Cluster"}),
    "configmaps/kube-system/extension-apiserver-authentication": stored.config_map(
        client_ca_file="another text", requestheader_client_ca_file=FRONT_PROXY.decode()
    ),
    "minions/cp-1": stored.node("cp-1", "10.244.0.0/24"),
    "example.org/minions/bob": stored.node("bob"),
    "secrets/shop/a": b"k8s:enc:secretbox:v1:key1:...",
    "secrets/shop/b": b"k8s:enc:secretbox:v1:key1:other",
    "secrets/shop/c": b"k8s:enc:secretbox:v1:key-7:...",
    "pods/shop/a": stored.stored((1, b"x" * 300)),
}


def test_a_cluster_is_read_from_its_keys_and_values() -> None:
    found = stored_objects.read_cluster((f"{PREFIX}{key}", value) for key, value in VALUES.items())
    assert (found.prefix, found.uid, found.settings) == (PREFIX, "7f3a", "kind: Cluster")
    assert set(pem.certificates(found.authorities)) == set(pem.certificates(CA + FRONT_PROXY))
    assert {name: stored_objects.pod_range(node) for name, node in found.nodes.items()} == {
        "cp-1": "10.244.0.0/24"
    }
    assert [value.split(b":")[4] for value in found.encrypted] == [b"key1", b"key-7"]


def test_data_that_is_not_from_kubernetes_yields_an_empty_cluster() -> None:
    assert stored_objects.read_cluster([("/a/b", b"x")]) == stored_objects.StoredCluster()


def test_a_node_without_a_pod_cidr_or_stored_as_json_has_no_pod_range() -> None:
    assert stored_objects.pod_range(stored.node("a")) == stored_objects.pod_range(b'{"kind": "Node"}') == ""


@pytest.mark.parametrize("damaged", [b"\xff", b"\x0b", b"\x0a\x05abc", b"\x11\x00\x00"])
def test_an_invalid_protobuf_message_is_an_error(damaged: bytes) -> None:
    with pytest.raises(ValueError, match="protobuf"):
        protobuf.field(damaged, 1)
