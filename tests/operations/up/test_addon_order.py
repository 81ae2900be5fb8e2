"""A webhook on a broken worker does not keep `up` from repairing that worker."""

from __future__ import annotations

import copy
from typing import Any
from unittest import mock

import pytest

from kubeboot.kube.clients.http import Response
from tests.fakes.datacentre import clusters, controllers
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import DataCentre
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@pytest.fixture(scope="module")
def created() -> DataCentre:
    centre = clusters.created("cp-1 w-1").centre
    config = centre.config("cp-1 w-1")
    centre.run(f"addon enable cert-manager --config {config}").require_success()
    (store,) = set(centre.stores.values())
    node = store.get("nodes", "cp-1")
    store.put("nodes", {**node, "spec": {**node["spec"], "unschedulable": True}})
    webhook = copy.deepcopy(store.get("deployments", "cert-manager/webhook"))
    del webhook["spec"]["template"]["spec"]["nodeSelector"]  # An earlier version's pod stays on the worker.
    store.put("deployments", webhook)
    centre.wait()
    return centre


def up(centre: DataCentre, config: str) -> None:
    """Require that `up` finishes every machine, and fails only because of the old webhook."""
    result = centre.run(f"up --config {config}")
    assert "not finished" not in result.err
    assert (result.code, result.err.count("    fix: ")) == (1, 1), result.err
    assert "cert-manager keeps its old pods" in result.err


@pytest.mark.parametrize("lost", [None, "/usr/local/bin/kubelet", long("/var/lib/kubelet/config.yaml")])
def test_the_worker_is_repaired_and_then_the_addon_is_changed(created: DataCentre, lost: str | None) -> None:
    centre = created.fork()
    centre["w-1"].stop("kubelet.service")
    if lost:
        centre["w-1"].remove(lost)
    centre.wait()
    config = centre.config("cp-1 w-1", addons={"cert-manager": {"email": "ops@example.com"}})
    up(centre, config)
    (store,) = set(centre.stores.values())
    assert controllers.is_ready(store.get("nodes", "w-1"))
    assert store.get("clusterissuers", "acme")


def test_an_addon_that_sorts_before_the_others_leaves_nothing_to_do(created: DataCentre) -> None:
    centre = created.fork()
    for name in ("metrics-server", "headlamp"):
        config = centre.config("cp-1 w-1", addons={name: {}})
        up(centre, config)
    assert "kubeboot-fleet" not in centre.run(f"plan --config {config}").text


def test_a_webhook_that_refuses_built_in_objects_does_not_block_the_repair(created: DataCentre) -> None:
    centre, respond = created.fork(), ApiServer.respond
    centre["w-1"].stop("kubelet.service")
    centre.wait()

    def refuse(server: ApiServer, request: Any) -> Response:
        is_refused = request.method != "GET" and "/kube-flannel/daemonsets/" in request.path
        if is_refused and not centre["w-1"].is_active("kubelet.service"):
            return Response(500, b'{"kind": "Status", "message": "failed calling webhook"}')
        return respond(server, request)

    with mock.patch.object(ApiServer, "respond", refuse):
        up(centre, centre.config("cp-1 w-1"))
