"""Each stage of a rotation of the Kubernetes CA or the etcd CA is a runnable plan."""

from __future__ import annotations

import pytest

from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.operations.certs.rotate.plans import rotation, rotation_ca, rotation_etcd
from tests.operations.certs.rotate.test_plans import PAIRS, order
from tests.plans.test_upgrade import node, whole

SPEC = ClusterSpec()


@pytest.mark.parametrize("both", [True, False])
def test_the_controller_manager_signs_with_one_certificate_after_the_files_are_written(both: bool) -> None:
    use = PAIRS["ca"].use(new=True, both=both)
    made = rotation_ca.plan_accept(whole("control_plane"), node("control_plane"), SPEC, use, None)
    found = order(made)
    assert found[0] == rotation.INSTALL
    assert found.index("pki/controller-manager") < found.index(rotation.CONTROLLER_MANAGER)
    [pod] = [
        s.pod for s in made.steps if isinstance(s, EnsureStaticPod) and s.id == rotation.CONTROLLER_MANAGER
    ]
    assert any("signing-ca.crt" in word for word in pod.command) is both
    assert ("load-balancer/manifest" in found) is not both


@pytest.mark.parametrize("role", ["control_plane", "worker"])
def test_a_machine_gets_new_credentials_before_its_kubelet_starts(role: Role) -> None:
    made = rotation_ca.plan_credentials(whole(role), node(role), PAIRS["ca"].new, SPEC)
    found = order(made)
    wanted = ["kubelet/client-certificate", "kubelet/service", "rotation/node"]
    if role == "control_plane":
        wanted.append(rotation.CONTROLLER_MANAGER)
    assert [step for step in found if step in wanted] == wanted
    assert "kubeconfig/kubelet" in found
    administrators = {"kubeconfig/admin", "kubeconfig/super-admin"}
    assert administrators & {*found} == (administrators if role == "control_plane" else set())


def test_the_api_server_is_stopped_while_etcd_restarts_with_another_ca() -> None:
    use = PAIRS["etcd-ca"].use(new=True, both=False)
    made = rotation_etcd.plan_accept(whole("control_plane"), node("control_plane"), SPEC, use)
    wanted = [
        rotation.INSTALL,
        "pki/etcd-server",
        "rotation/leader",
        "rotation/api-server-ended",
        "rotation/pods-ended",
        "etcd/manifest",
        "rotation/kubelet",
        "rotation/etcd",
        "control-plane/kube-apiserver",
        "rotation/api-server-resumed",
        "control-plane/ready",
    ]
    assert [step for step in order(made) if step in wanted] == wanted


def test_signing_with_another_ca_restarts_nothing() -> None:
    use = PAIRS["etcd-ca"].use(new=True, both=True)
    made = rotation.plan_use(whole("control_plane"), node("control_plane"), SPEC, "etcd-ca", use)
    assert {step.impact.value for step in made.steps} == {"none"}
    assert {"pki/etcd-server", "pki/etcd-peer", "pki/apiserver-etcd-client"} <= {s.id for s in made.steps}
