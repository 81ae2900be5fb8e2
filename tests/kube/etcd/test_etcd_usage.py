"""etcd's space usage is estimated from a few sampled values, accurately enough for kubeboot's advice."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

import pytest

from kubeboot.kube.etcd import etcd_usage

MIB = 1 << 20


class Store:
    """A fake etcd with these keys, which counts the value bytes that it has sent."""

    def __init__(self, sizes: Mapping[str, int], **status: int) -> None:
        self.rows = {key.encode(): size for key, size in sorted(sizes.items())}
        self.status = {name: str(number) for name, number in status.items()}
        self.sent = self.requests = 0

    def ask(self, path: str, data: Mapping[str, Any]) -> Mapping[str, Any]:
        if path == "/v3/maintenance/status":
            return self.status
        assert path == "/v3/kv/range" and data["serializable"]
        self.requests += 1
        start, end = (base64.b64decode(data[name]) for name in ("key", "range_end"))
        found = [key for key in self.rows if start <= key < end]
        rows = [{"key": base64.b64encode(key).decode()} for key in found[: data["limit"]]]
        if not data["keys_only"]:
            for key, row in zip(found, rows, strict=False):
                row["value"] = base64.b64encode(bytes(self.rows[key])).decode()
                self.sent += self.rows[key]
        return {"count": str(len(found)), "kvs": rows} if found else {}


FULL = {
    **{f"/registry/configmaps/default/big-{number}": 900_000 for number in range(50)},
    **{
        f"/registry/configmaps/{space}/kube-root-ca.crt": 1500 for space in ("default", "kube-system", "shop")
    },
    **{f"/registry/pods/kube-system/pod-{number}": 5000 for number in range(9)},
    **{f"/registry/services/{kind}/default/kubernetes": 600 for kind in ("specs", "endpoints")},
    "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com": 20_000,
    "/registry/example.com/widgets/shop/one": 800,
    "/registry/masterleases/192.0.2.11": 100,
    "/registry/health": 10,
    "/other/configmaps/default/a": 10_000_000,
}


def test_the_kind_that_uses_the_most_space_is_found_with_its_namespace() -> None:
    store = Store(FULL, dbSize=48 * MIB, dbSizeInUse=46 * MIB, dbSizeQuota=48 * MIB)
    found = etcd_usage.read(store.ask, "/registry/")
    largest = found.kinds[0]
    assert (largest.kind, largest.count, largest.namespace) == ("configmaps", 53, "default")
    assert abs(largest.size - 45_000_000) < 4_000_000
    assert {kind.kind for kind in found.kinds} == {
        "configmaps", "pods", "services/specs", "services/endpoints", "masterleases",
        "apiextensions.k8s.io/customresourcedefinitions", "example.com/widgets",
    }  # fmt: skip
    assert not found.can_be_freed
    assert store.sent < 10_000_000 and store.requests < 30


def test_history_and_old_pages_can_be_freed() -> None:
    few = {f"/registry/leases/kube-system/{number}": 500 for number in range(40)}
    store = Store(few, dbSize=2048 * MIB, dbSizeInUse=1900 * MIB)
    found = etcd_usage.read(store.ask, "/registry/")
    assert found.quota == 2048 * MIB and found.objects < MIB
    assert found.can_be_freed


def test_the_estimate_includes_namespaces_that_were_not_sampled() -> None:
    many = {f"/registry/secrets/team-{space:03}/{name}": 1000 for space in range(200) for name in "ab"}
    store = Store(many)
    (secrets,) = etcd_usage.read(store.ask, "/registry/").kinds
    assert secrets.count == 400 and abs(secrets.size - 400_000) < 20_000
    assert store.requests < 100


def test_an_empty_etcd_has_no_kinds() -> None:
    assert etcd_usage.read(Store({}, dbSize=20480).ask, "/registry/").kinds == ()


@pytest.mark.parametrize(("odd", "usual"), [(1500, 950_000), (950_000, 1500)], ids=["small", "large"])
def test_one_odd_object_that_sorts_first_does_not_distort_the_estimate(odd: int, usual: int) -> None:
    sizes = {"kube-root-ca.crt": odd, **{f"r{number}": usual for number in range(33)}}
    store = Store({f"/registry/configmaps/reports/{name}": size for name, size in sizes.items()})
    (kind,) = etcd_usage.read(store.ask, "/registry/").kinds
    assert kind.size == pytest.approx(sum(sizes.values()), rel=0.01)
