"""Every wait requires the steps that it depends on, so that no run waits minutes after one has failed."""

from __future__ import annotations

import pytest

from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.plan import Plan, StepKey
from kubeboot.plans import init
from tests.fakes.source import FakeSource

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
POLICIES = "images/kube-network-policies"


def above(plan: Plan, step: str) -> set[str]:
    """Return the ids of all steps that must succeed before `step` can run."""
    needs = engine_plan.required_steps(plan)
    found: set[StepKey] = set()
    ahead = [node for node in needs if node[1] == step]
    while ahead:
        new = needs[ahead.pop()] - found
        found |= new
        ahead += new
    return {name for _, name in found}


@pytest.mark.parametrize(
    ("wait", "without"),
    [
        ("node/ready", {"images/coredns", "images/haproxy", "images/httpd", "images/kube-proxy", POLICIES}),
        (
            "network/ready",
            {"images/coredns", "images/haproxy", "images/httpd", "images/kube-proxy", POLICIES},
        ),
        ("proxy/ready", {"images/coredns", "images/flannel", "images/haproxy", "images/httpd", POLICIES}),
        ("dns/answers", {"images/haproxy", "images/httpd", POLICIES}),
    ],
)
def test_a_wait_requires_the_images_that_it_depends_on(wait: str, without: set[str]) -> None:
    plan = init.plan(ClusterSpec(), NODE, FakeSource(), ())
    images = {step.id for step in plan.steps if step.id.startswith("images/")}
    assert images - above(plan, wait) == without


def test_a_connection_lost_during_an_image_import_skips_the_long_waits() -> None:
    """The waits are skipped along with their prerequisites, so the run finishes and `up` can resume."""
    plan = init.plan(ClusterSpec(), NODE, FakeSource(), ())
    long = [step.id for step in plan.steps if step.settle is not None and step.settle.deadline > 60]
    hang = {"images/etcd", "images/kube-apiserver", "images/pause"}
    assert all(hang <= above(plan, step) for step in long if step != "etcd/ready"), long


@pytest.mark.parametrize("wait", ["control-plane/rights", "control-plane/ready", "node/registered"])
def test_steps_that_use_the_api_require_the_super_admin_kubeconfig(wait: str) -> None:
    """admin.conf is authorised later, and a client keeps the first kubeconfig that it finds."""
    assert "kubeconfig/super-admin" in above(init.plan(ClusterSpec(), NODE, FakeSource(), ()), wait)
