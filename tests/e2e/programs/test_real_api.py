"""Behaviour that fakes cannot prove: a real API server accepts the steps' objects, and they do not drift."""

from __future__ import annotations

import concurrent.futures
import contextlib
import multiprocessing
from collections.abc import Iterator

import pytest

from kubeboot.base import errors
from kubeboot.components.credentials import bootstrap_token
from kubeboot.components.node import node_registration
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import bootstrap_tokens, discovery
from kubeboot.kube.bootstrap.discovery import Discovery, discover
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.etcd import lease
from kubeboot.kube.objects import cluster, edited_fields
from kubeboot.pki import tokens
from tests.e2e.support import bare
from tests.e2e.support.bare_objects import CP, SPEC, all_objects, known, sign, where
from tests.fakes import pauses
from tests.fakes.host import FakeHost

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def server() -> Iterator[bare.Bare]:
    with bare.running() as running:
        yield running


@pytest.fixture
def api(server: bare.Bare) -> Iterator[client.Client]:
    with contextlib.closing(server.client()) as found:
        yield found


def test_every_object_is_accepted_and_shows_no_drift_afterwards(
    server: bare.Bare, api: client.Client
) -> None:
    target, vals, steps = Target(FakeHost(), api), known(server), all_objects(server)
    for step in steps:
        if step.check(target.view, vals) != Ok():
            step.apply(target, vals)
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        found = list(pool.map(lambda step: step.check(target.view, vals), steps))
    assert {step.id: check for step, check in zip(steps, found, strict=True) if check != Ok()} == {}


def test_an_external_change_is_detected_and_shown_as_a_diff(server: bare.Bare, api: client.Client) -> None:
    target, vals = Target(FakeHost(), api), known(server)
    step = next(step for step in all_objects(server) if step.id == "cluster/kubelet-config")
    step.apply(target, vals)
    api.patch_merge(
        "v1", "ConfigMap", "kubelet-config", {"data": {"kubelet": "kind: Other\n"}}, "kube-system"
    )
    found = step.check(target.view, vals)
    assert isinstance(found, Drift) and found.summary.endswith("data.kubelet")
    assert "-    kind: Other" in (found.diff or "")
    step.apply(target, vals)
    assert step.check(target.view, vals) == Ok()


def test_an_edited_field_is_reported_with_its_field_manager(
    server: bare.Bare, api: client.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    target, vals = Target(FakeHost(), api), known(server)
    steps = {step.id: step for step in all_objects(server)}
    for step in steps.values():
        step.apply(target, vals)
    edited = {
        "addon/configmap-coredns": ("v1", "ConfigMap", {"data": {"Corefile": "corp.example {}"}}),
        "addon/deployment-coredns": ("apps/v1", "Deployment", {"spec": {"replicas": 5}}),
    }
    with monkeypatch.context() as other:
        other.setattr(client, "FIELD_MANAGER", "kubectl-edit")
        for api_version, kind, patch in edited.values():
            api.patch_merge(api_version, kind, "coredns", patch, "kube-system")
    checks = {step_id: step.check(target.view, vals) for step_id, step in steps.items()}
    found = {
        name: edited_fields.describe(*check.objects)
        for name, check in checks.items()
        if isinstance(check, Drift)
    }
    assert found == {
        "addon/configmap-coredns": "data.Corefile, set by kubectl-edit",
        "addon/deployment-coredns": "spec.replicas, set by kubectl-edit",
    }
    for name in found:
        steps[name].apply(target, vals)
        assert steps[name].check(target.view, vals) == Ok()


def test_marking_a_node_keeps_the_taints_of_other_controllers(api: client.Client) -> None:
    target = Target(FakeHost(), api)
    taint = {"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}
    api.create(
        {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "cp-1"}, "spec": {"taints": [taint]}}
    )
    mark = next(step for step in node_registration.steps(SPEC, CP) if step.id == "node/mark")
    mark.apply(target, Values())
    assert mark.check(target.view, Values()) == Ok()
    live = api.get("v1", "Node", "cp-1")
    assert live is not None and taint in live["spec"]["taints"]


def test_a_machine_joins_with_the_token_that_init_created(server: bare.Bare, api: client.Client) -> None:
    target, vals = Target(FakeHost(), api), known(server)
    for step in all_objects(server):
        step.apply(target, vals)
    [step] = bootstrap_token.steps(CP)
    step.apply(target, vals)
    assert step.check(target.view, vals) == Ok()
    token = step.read(target.view, bootstrap_token.TOKEN).reveal().token
    sign(api, token)
    assert step.settle is not None and step.settle.unmet_reason(target.view, vals) is None

    joining, authority = discover(search(server, token))
    with contextlib.closing(joining):
        found = cluster.read_facts(joining, authority)
        assert found.spec.control_plane_endpoint == where(server)
        assert found.control_planes == ((bare.ADVERTISED, server.port),)
        assert found.authority == server.authority.certificate
        cluster.require_free_name(joining, "worker-1", "m")
        with pytest.raises(ApiAccessDenied, match="cannot list resource"):
            bootstrap_tokens.list_all(joining)
    refused(search(server, tokens.BootstrapToken(token.id, "0" * 16)), "KB_TOKEN_INVALID")
    refused(search(server, tokens.generate()), "KB_TOKEN_UNKNOWN")


def search(server: bare.Bare, token: tokens.BootstrapToken) -> Discovery:
    return Discovery(where(server), token, [tokens.pin(server.authority.certificate)])


def refused(found: discovery.Discovery, reason: str) -> None:
    with pytest.raises(errors.Unreachable) as caught:
        discover(found)
    assert caught.value.reason == reason


INSIDE = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "inside", "namespace": "kube-system"}}
ROUNDS = 200


def changes(machine: str, endpoint: Endpoint, rounds: int) -> int:
    """In a separate process, repeatedly acquire the lease, then create and delete a shared object.

    The API server rejects the creation if another process has the object at the same time.
    """
    with contextlib.closing(client.connect(endpoint)) as api:
        for _ in range(rounds):
            with lease.held(api, machine):
                api.create(INSIDE)
                api.delete("v1", "ConfigMap", "inside", "kube-system")
    return rounds


def test_only_one_of_two_concurrent_machines_holds_the_lease(server: bare.Bare, api: client.Client) -> None:
    spawn = multiprocessing.get_context("spawn")
    who = server.endpoint("root", "system:masters")
    with concurrent.futures.ProcessPoolExecutor(2, mp_context=spawn) as pool:
        held = [pool.submit(changes, machine, who, ROUNDS) for machine in ("cp-2", "cp-3")]
        assert [one.result() for one in held] == [ROUNDS, ROUNDS]
    found = api.get(*lease.LEASE, lease.ETCD_MEMBERSHIP, "kube-system")
    assert found is not None and not found["spec"].get("holderIdentity")


def test_the_lease_of_a_dead_machine_expires(api: client.Client) -> None:
    found = api.get(*lease.LEASE, lease.ETCD_MEMBERSHIP, "kube-system")
    assert lease._take(api, "cp-3", found)
    with (
        pytest.raises(errors.Occupied, match=r"cp-3 .* is still changing the etcd membership"),
        lease.held(api, "cp-2", lease.Wait(timeout=0.3)),
    ):
        pytest.fail("two hold the lease")
    with pauses.skipped() as clock, lease.held(api, "cp-2"):
        assert clock.seconds >= lease.DURATION
