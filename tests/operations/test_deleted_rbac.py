"""With ca.key on a control plane, any deleted RBAC object can be restored."""

from __future__ import annotations

import json
from collections.abc import Callable
from unittest import mock

import pytest

from kubeboot.base.paths import ADMIN_CONF, SUPER_ADMIN_CONF
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.cluster import default_rbac
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Process
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients import answers, client
from kubeboot.kube.clients.api import Object
from kubeboot.kube.clients.http import Response
from kubeboot.pki import pem
from kubeboot.plans import init
from kubeboot.steps import restarts
from kubeboot.steps.objects import EnsureObject, object_key
from tests.every import every
from tests.fakes import drift, tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.fakes.typed import type_init
from tests.fakes.typed_worlds import made_with
from tests.fakes.world import ADDRESS, World

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PKI = "/etc/kubernetes/pki"


def subject_used_by(connect: Callable[[], object]) -> str:
    """Return the subject of the certificate that the client presents."""
    with mock.patch.object(client, "connect") as connected:
        connect()
    return pem.certificates(connected.call_args.args[0].certificate)[0].subject.rfc4514_string()


def warnings_of_init(world: World) -> list[str]:
    events: list[Event] = []
    type_init(world, told=events)
    return [event.message for event in events if isinstance(event, Notice) and "admin.conf" in event.message]


def test_each_deleted_rbac_object_of_the_plan_is_reported_and_restored() -> None:
    world = made_with({})
    plan = init.plan(ClusterSpec(), NodeSettings("cp-1", ADDRESS, "control_plane"), FakeSource(), ())
    objects = {
        step.id: step.obj
        for step in plan.steps
        if isinstance(step, EnsureObject) and step.obj.get("apiVersion") == rbac.API_VERSION
    }
    plan = plan.only(lambda step: step.id in objects)
    assert len(objects) > len(rbac.objects())
    drift.rerun(world, plan)
    for step, obj in objects.items():
        assert world.api.delete(*object_key(obj))
        assert obj["metadata"]["name"] in drift.look(world, plan)[step].summary
        assert drift.rerun(world, plan).keys() == {step}


def test_repairs_use_credentials_that_need_no_rbac_object() -> None:
    host = made_with({}).host
    host.remove(SUPER_ADMIN_CONF)
    files = cluster_access.read_shared_files(host)
    assert "O=system:masters" in subject_used_by(
        lambda: cluster_access.connect_with_ca_key(files, "https://cp-1")
    )
    assert "O=system:masters" in subject_used_by(
        cluster_access.lazy_api(host, (SUPER_ADMIN_CONF, ADMIN_CONF)).resolve
    )
    assert rbac.ADMINISTRATORS in subject_used_by(cluster_access.lazy_api(host, (ADMIN_CONF,)).resolve)


@pytest.mark.parametrize("is_rotating", [False, True])
def test_admin_conf_is_used_if_the_key_of_its_issuer_is_unavailable(is_rotating: bool) -> None:
    host, other = made_with({}).host, tls.authority()
    host.remove(SUPER_ADMIN_CONF)
    host.write(f"{PKI}/ca.key", other.key if is_rotating else b"")
    if is_rotating:
        host.write(f"{PKI}/ca.crt", other.certificate + (host.read(f"{PKI}/ca.crt") or b""))
    api = cluster_access.lazy_api(host, (SUPER_ADMIN_CONF, ADMIN_CONF))
    assert rbac.ADMINISTRATORS in subject_used_by(api.resolve)


def test_replacing_the_admin_group_warns_and_does_not_recreate_super_admin_conf() -> None:
    world = World("cp-1")
    assert warnings_of_init(world) == []
    world.host.remove(SUPER_ADMIN_CONF)
    world.api.delete(rbac.API_VERSION, "ClusterRoleBinding", rbac.ADMINISTRATORS)
    (warning,) = warnings_of_init(world)
    assert "copies of admin.conf stay invalid" in warning
    assert world.host.stat(SUPER_ADMIN_CONF) is None


@pytest.mark.parametrize("user", ["kubernetes-admin", "system:node:worker-1"])
def test_only_a_refused_administrator_gets_a_hint_about_the_binding(user: str) -> None:
    body = json.dumps({"message": f'nodes is forbidden: User "{user}" cannot list resource "nodes"'})
    hint = answers.response_error("https://cp-1", Response(403, body.encode())).hint or ""
    assert (rbac.ADMINISTRATORS in hint and "kubeboot init" in hint) == (user == "kubernetes-admin")


DEFAULTS: list[Object] = [
    {
        "apiVersion": rbac.API_VERSION,
        "kind": kind,
        "metadata": {"name": name, "namespace": namespace, "labels": {default_rbac.LABEL: "rbac-defaults"}},
    }
    for kind, names in default_rbac.DEFAULTS.items()
    for namespace, _, name in (full_name.rpartition("/") for full_name in names)
]


@every("deleted", DEFAULTS, ids=object_key)
def test_a_deleted_default_rbac_object_restarts_the_api_server(deleted: Object) -> None:
    host, api, step = FakeHost(), FakeApi(*DEFAULTS), default_rbac.step("cp-1", frozenset())
    host.write(restarts.API_SERVER, b"spec: {containers: [{command: [x, --advertise-address=192.0.2.7]}]}")
    for pid in (7, 8):  # the second one is a pod with another cluster's API server
        host.process_table[pid] = Process(pid, "kube-apiserver", "", (f"--advertise-address=192.0.2.{pid}",))
    target = Target(host, api)
    api.put({**deleted, "metadata": {**deleted["metadata"], "labels": {}}})
    assert step.check(target.view, Values()) == Ok()
    api.delete(*object_key(deleted))
    check = step.check(target.view, Values())
    assert isinstance(check, Drift) and deleted["metadata"]["name"] in check.summary
    step.apply(target, Values())
    assert 7 not in host.process_table and 8 in host.process_table


def test_every_role_that_the_cluster_binds_can_be_restored() -> None:
    restorable = {(obj["kind"], obj["metadata"]["name"]) for obj in (*rbac.objects(), *DEFAULTS)}
    bound = {(obj["roleRef"]["kind"], obj["roleRef"]["name"]) for obj in rbac.objects() if "roleRef" in obj}
    assert bound <= restorable
