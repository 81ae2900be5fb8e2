"""A machine in a cluster that kubeboot did not create is identified, and commands refuse to change it."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.kubelet.kubeconfig import PATH as KUBELET_CONF
from kubeboot.engine import journal
from kubeboot.host.model import Process
from kubeboot.steps.restarts import API_SERVER
from tests.fakes.datacentre import earlier
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

MANIFEST = b"""apiVersion: v1
kind: Pod
metadata:
  annotations:
    kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint: 192.0.2.11:6443
spec:
  containers:
  - command: [kube-apiserver, --advertise-address=192.0.2.11]
    image: registry.k8s.io/kube-apiserver:v1.36.8
"""
KUBELET = Process(7, "kubelet")


def kubeadms(*, control_plane: bool = True, runs: bool = True) -> FakeHost:
    """Return a machine in the state after `kubeadm init` or `kubeadm join`."""
    host = FakeHost("cp-1")
    host.write(KUBELET_CONF, b"apiVersion: v1\nkind: Config\n")
    host.write("/var/lib/kubelet/kubeadm-flags.env", b'KUBELET_KUBEADM_ARGS=""\n')
    if control_plane:
        host.write(API_SERVER, MANIFEST)
    if runs:
        host.process_table[KUBELET.pid] = KUBELET
    host.changes.clear()
    return host


@pytest.mark.parametrize(
    ("host", "said"),
    [
        (kubeadms(), "a control plane of a cluster created by kubeadm (v1.36.8)"),
        (kubeadms(control_plane=False), "a worker of a cluster created by kubeadm"),
        (FakeHost(), None),
    ],
    ids=["control plane", "worker", "new machine"],
)
def test_the_description_names_the_role_of_a_kubeadm_machine(host: FakeHost, said: str | None) -> None:
    found = foreign_cluster.find(host)
    assert (str(found) if found else None) == said


def test_a_machine_of_an_earlier_kubeboot_is_not_foreign_even_without_its_journal() -> None:
    for name in ("cp-1", "w-1"):
        host = earlier.revived(earlier.V0_1)[name]
        assert foreign_cluster.find(host) is None
        host.files.pop(journal.PATH, None)
        assert foreign_cluster.find(host) is None


def test_a_machine_stays_foreign_after_certs_renew_but_not_after_a_started_init() -> None:
    host = kubeadms()
    host.write(journal.PATH, b'{"run": "certs-renew"}\n')
    assert foreign_cluster.find(host) is not None
    host.write(journal.PATH, b'{"run": "certs-renew"}\n{"run": "init"}\n')
    assert foreign_cluster.find(host) is None


@pytest.mark.parametrize("runs", [True, False])
def test_the_hint_never_suggests_dismantling_a_running_cluster(runs: bool) -> None:
    host = kubeadms(runs=runs)
    with pytest.raises(
        errors.Occupied, match=r"cp-1 is a control plane of .* kubeadm .*nothing was changed"
    ) as told:
        foreign_cluster.require_none(host, "cp-1")
    hint = str(told.value.hint)
    assert told.value.reason == "KB_NOT_KUBEBOOT" and "reset" not in hint
    assert "`kubeboot adopt`" in hint
    assert ("if that cluster no longer exists, run `mv /etc/kubernetes" in hint) is not runs
    assert host.changes == []
