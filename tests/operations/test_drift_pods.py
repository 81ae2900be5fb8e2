"""A static pod that may have read a manually edited file is restarted, as the dry run announces."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.load_balancer import keepalived
from kubeboot.config import derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import Audit, ClusterSpec, LoadBalancer, VirtualIp
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from tests.fakes.drift import announced, look, rerun, rerun_until
from tests.fakes.source import FakeSource
from tests.fakes.world import World

pytestmark = pytest.mark.sim

POLICY = Audit(policy={"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]})
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane", interface="eth0")


def files_and_pod(kind: str, policy: Audit = POLICY, router: int = 7) -> Plan:
    """Return a plan with a static pod and a file that the pod reads at startup."""
    if kind == "keepalived":
        virtual = VirtualIp(address="192.0.2.100", router_id=router)
        spec = ClusterSpec(load_balancer=LoadBalancer(virtual_ip=virtual))
        found = keepalived.steps(spec, NODE, FakeSource().catalog())[:2]
    else:
        spec = ClusterSpec(audit=policy)
        found = (*control_plane_pods.api_server_file_steps(spec, NODE), api_server(spec))
    known = {step.id for step in found}
    return Plan("init", "", tuple(dataclasses.replace(s, requires=s.requires & known) for s in found), {})


def api_server(spec: ClusterSpec) -> Step:
    made = control_plane_pods.steps(spec, NODE, FakeSource().catalog())
    [step] = [s for s in made if s.id == "control-plane/kube-apiserver"]
    assert isinstance(step, EnsureStaticPod)
    return dataclasses.replace(step, pod=dataclasses.replace(step.pod, inputs=(derived.AUDIT_POLICY,)))


FILES = {"keepalived": keepalived.CONFIG, "kube-apiserver": derived.AUDIT_POLICY}


@pytest.mark.parametrize("kind", FILES)
@pytest.mark.parametrize("interruption", ["none", "before the write", "after the write"])
def test_a_pod_that_may_have_read_a_manually_edited_file_is_restarted(kind: str, interruption: str) -> None:
    world, plan = World("cp-1"), files_and_pod(kind)
    host = world.host
    config, manifest = FILES[kind], f"{MANIFEST_DIR}/{kind}.yaml"
    rerun(world, plan)
    assert look(world, plan) == {}
    good, seen = host.read(config), [host.read(manifest)]
    for text in (b"# by hand\n", b"# once more\n"):
        host.write(config, text)
        said = look(world, plan)
        assert announced(said) == {plan.steps[-1].id}
        if interruption == "before the write":
            host.fail_at(config)
            with pytest.raises(AssertionError):
                rerun(world, plan)
            host.faults.clear()
        elif interruption == "after the write":
            rerun_until(world, plan, plan.steps[-1].id)
            assert host.read(config) == good
        done = rerun(world, plan)
        assert set(done) >= {plan.steps[-1].id} and host.read(config) == good
        assert host.read(manifest) not in seen, "another manifest than ever: the kubelet cannot miss it"
        seen.append(host.read(manifest))
        assert look(world, plan) == {}


@pytest.mark.parametrize("kind", FILES)
def test_a_configuration_change_is_announced_with_the_restart_that_it_causes(kind: str) -> None:
    world = World("cp-1")
    rerun(world, files_and_pod(kind))
    other = files_and_pod(kind, Audit(policy={**POLICY.policy, "omitStages": ["RequestReceived"]}), 8)
    assert announced(look(world, other)) == {other.steps[-1].id}
    before = world.host.read(f"{MANIFEST_DIR}/{kind}.yaml")
    rerun(world, other)
    assert world.host.read(f"{MANIFEST_DIR}/{kind}.yaml") != before and look(world, other) == {}
