"""A Service whose IPAddress object was left behind by an interrupted request."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.engine.step import Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiError, Object
from kubeboot.steps import objects
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

IP = "10.96.0.10"
SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "kube-dns", "namespace": "kube-system"},
    "spec": {"clusterIP": IP, "ports": [{"port": 53}]},
}


def address(name: str = "kube-dns") -> dict[str, Any]:
    parent = {"group": "", "resource": "services", "namespace": "kube-system", "name": name}
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {"name": IP},
        "spec": {"parentRef": parent},
    }


class Allocating(FakeApi):
    """A fake API that rejects a Service whose cluster IP is already allocated."""

    def apply(self, obj: Object) -> Object:
        if self.get(*objects.IP_ADDRESS, IP) is not None:
            raise ApiError("failed to allocate IP 10.96.0.10: provided IP is already allocated", status=422)
        return super().apply(obj)


def test_a_service_is_created() -> None:
    converges(objects.ensure_object(SERVICE, "dns", step=objects.EnsureService), FakeHost(), api=FakeApi())


def test_the_services_own_orphaned_ip_address_is_reclaimed() -> None:
    """A kill -9 interrupts the Service's creation, and the API server notices only a minute later.

    The rerun starts before that.
    """
    api, step = Allocating(address()), objects.ensure_object(SERVICE, "dns", step=objects.EnsureService)
    do = Target(FakeHost(), api)
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()
    assert api.get(*objects.IP_ADDRESS, IP) is None


@pytest.mark.parametrize("there", [(address("another"),), (address(), SERVICE), ()])
def test_other_errors_are_raised_and_nothing_is_deleted(there: tuple[Object, ...]) -> None:
    api = Allocating(*there)
    if not there:
        api.fail_at("Service kube-system/kube-dns", ApiError("spec.ports: Required value", status=422))
    with pytest.raises(ApiError):
        objects.ensure_object(SERVICE, "dns", step=objects.EnsureService).apply(
            Target(FakeHost(), api), Values()
        )
    assert [each for each in api.changes if each.op == "delete"] == []
