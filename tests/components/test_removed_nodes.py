"""A removed machine is denied access until it joins with a token.

tests/e2e/test_renew_credentials.py tests this with a real API server.
"""

from __future__ import annotations

import base64
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import clocks, errors
from kubeboot.components.node import leave as leave_component
from kubeboot.engine.step import CLUSTER, Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import removed_nodes
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import build, profiles
from kubeboot.plans import leave
from tests.components.credentials.test_approver_script import KEY, Cluster, Request
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.typed import type_init
from tests.fakes.typed_worlds import made_with

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("draining", [None, leave.Draining(60.0)])
def test_the_kubelet_is_refused_once_the_removal_is_certain_and_before_its_node_is_deleted(
    draining: leave.Draining | None,
) -> None:
    leaving = leave.LeavingMachine("w-1", MachineIdentity("w-1"), "192.0.2.11", b"")
    steps = {step.id: step for step in leave.plan_removal("cp-1", leaving, draining).steps}
    assert "remove/access" in steps["remove/node"].requires
    assert "remove/endpoint" in steps["remove/access"].requires


@pytest.mark.parametrize("failed_write", [1, 2, 3, 4])
def test_an_interrupted_refusal_is_completed(failed_write: int) -> None:
    api, step = FakeApi(), leave_component.RefuseKubelet(id="a/b", title="", on=CLUSTER, node="w-1")
    target = Target(FakeHost(), api)
    api.fail_at(failed_write)
    with pytest.raises(errors.Unreachable):
        step.apply(target, Values())
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()


def test_a_run_on_a_machine_readmits_only_that_machine() -> None:
    world = made_with({})
    for node in ("cp-1", "cp-2"):
        world.api.put(removed_nodes.policy(node))
    # The run restarts the kubelet. A real API server survives that, but the simulated one would not.
    with mock.patch.object(world, "_kubelet"):
        type_init(world)
    assert [node for node in ("cp-1", "cp-2") if removed_nodes.find_policy(world.api, node)] == ["cp-2"]


def test_a_token_that_may_not_read_the_policy_treats_it_as_deleted() -> None:
    api = mock.Mock()
    api.get.side_effect = api.delete.side_effect = ApiAccessDenied("forbidden", status=403)
    removed_nodes.readmit(api, "w-1")
    assert removed_nodes.find_policy(api, "w-1") is None


@pytest.mark.needs("linux", "openssl")
@pytest.mark.parametrize(
    ("removed_at", "is_admitted"),
    [("2026-03-01T09:59:59Z", True), ("2026-03-01T10:00:01Z", False), ("", False)],
)
def test_the_approver_admits_a_machine_that_used_a_token_after_its_removal(
    tmp_path: Path, removed_at: str, is_admitted: bool
) -> None:
    cluster = Cluster(tmp_path)
    (tmp_path / "policy").write_text(removed_at)
    issued = build.certificate(
        profiles.kubelet_profile("w-1"), KEY.public_key(), tls.authority(), days=1, at=clocks.utc_now()
    )
    assert (
        cluster.review(Request(), f"/joined 1 2026-03-01T10:00:00Z {base64.b64encode(issued).decode()}") == ""
    )
    deletion = f" delete validatingadmissionpolicies/{removed_nodes.PREFIX}w-1 "
    assert [deletion in call for call in cluster.calls] == ([True] if is_admitted else [])
