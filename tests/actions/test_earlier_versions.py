"""The current kubeboot can inspect, change and reset machines that an earlier version created."""

from __future__ import annotations

import datetime
from unittest import mock

import pytest

from kubeboot import render
from kubeboot.actions.doctor import examination
from kubeboot.actions.machine import artifact_source
from kubeboot.actions.status import status
from kubeboot.engine import journal
from kubeboot.engine.events import Event, StepFinished
from tests.actions.setup.test_existing_cluster import flags
from tests.fakes import commands
from tests.fakes.earlier import revive
from tests.fakes.pictures import bare, differing, essence
from tests.fakes.source import FakeSource
from tests.fakes.typed import read, type_init, type_join
from tests.fakes.world import World

pytestmark = pytest.mark.sim

LOCAL_LB = "kubeboot-local-lb"
POLICIES = "kube-network-policies"
NEW_KEYS = {
    f"/etc/kubernetes/pki/{name}.key"
    for name in (
        "controller-manager/client",
        "kubelet-server",
        "scheduler/client",
        "controller-manager/kube-controller-manager",
        "scheduler/kube-scheduler",
    )
}
WAITING = f"/etc/kubernetes/etcd-data/{revive().host.sha256('/etc/kubernetes/manifests/etcd.yaml')}.yaml"
"""etcd is not restarted for its new manifest."""
CHANGED = {
    "approver/script": "create /usr/local/lib/kubeboot/approve-certificates",
    **{
        f"approver/{name.partition('.')[0]}": f"create /usr/local/lib/kubeboot/approver-{name}"
        for name in ("common.sh", "readmit.sh", "review.sh", "rules.awk", "spread-dns.sh")
    },
    "approver/service": "start kubeboot-approver.service",
    "approver/unit": "create /etc/systemd/system/kubeboot-approver.service",
    "cluster/kubeadm-config": "change ConfigMap kube-system/kubeadm-config: data.ClusterConfiguration",
    "cluster/kubelet-config": "change ConfigMap kube-system/kubelet-config: data.kubelet, "
    "metadata.annotations",
    "cluster/kubeboot-config": "change ConfigMap kube-system/kubeboot-config: data.cluster.yaml",
    "control-plane/description": "create /etc/kubernetes/kubeboot-config.yaml",
    "control-plane/kube-apiserver": "change /etc/kubernetes/manifests/kube-apiserver.yaml",
    "control-plane/kube-controller-manager": "change /etc/kubernetes/manifests/kube-controller-manager.yaml",
    "control-plane/kube-scheduler": "change /etc/kubernetes/manifests/kube-scheduler.yaml",
    "crictl/binary": "install crictl 1.0 as /usr/local/bin/crictl",
    "crictl/config": "create /etc/crictl.yaml",
    "etcd/data-marker": "let etcd start only with the data in /var/lib/etcd-ssd",
    "dns/deployment-coredns": "change Deployment kube-system/coredns: spec.template",
    "etcd/data-path": "create /etc/systemd/system/kubeboot-etcd-data.path",
    "etcd/data-script": "create /usr/local/lib/kubeboot/etcd-data",
    "etcd/data-service": "create /etc/systemd/system/kubeboot-etcd-data.service",
    "etcd/data-watch": "start kubeboot-etcd-data.path",
    "etcd/manifest": f"write {WAITING}, which becomes etcd's manifest at its next start",
    "kubeconfig/controller-manager": "create /etc/kubernetes/pki/controller-manager/client.conf",
    "kubeconfig/scheduler": "create /etc/kubernetes/pki/scheduler/client.conf",
    "kubelet/config": "change /var/lib/kubelet/config.yaml",
    "kubelet/inputs": "change /etc/systemd/system/kubelet.service.d/10-kubeboot-inputs.conf",
    "kubelet/node-config": "change /var/lib/kubelet/config.yaml.d/10-kubeboot.conf",
    "kubelet/service": "restart kubelet.service: its inputs have changed",
    "load-balancer/backends": "change /usr/local/lib/kubeboot/backends",
    "load-balancer/backends-service": "change /etc/systemd/system/kubeboot-backends.service",
    "load-balancer/backends-timer": "change /etc/systemd/system/kubeboot-backends.timer",
    "load-balancer/config": "change /etc/kubernetes/haproxy/haproxy.base.cfg",
    f"load-balancer/configmap-{LOCAL_LB}": f"change ConfigMap kube-system/{LOCAL_LB}: data.follow.sh, "
    "data.haproxy.base.cfg",
    f"load-balancer/daemonset-{LOCAL_LB}": f"change DaemonSet kube-system/{LOCAL_LB}: spec.template, "
    "spec.updateStrategy",
    "load-balancer/manifest": "change /etc/kubernetes/manifests/haproxy.yaml",
    "load-balancer/report-reboot": "create /usr/local/lib/kubeboot/report-reboot",
    "load-balancer/servers": "change /etc/kubernetes/haproxy/haproxy.cfg",
    f"images/{POLICIES}": f"import registry.k8s.io/{POLICIES}:1.0",
    "network/configmap-kube-flannel-cfg": "change ConfigMap kube-flannel/kube-flannel-cfg: data.publish.sh",
    "network/daemonset-kube-flannel-ds": "change DaemonSet kube-flannel/kube-flannel-ds: spec.template, "
    "spec.updateStrategy",
    **{
        f"network/{kind.lower()}-kubeboot-flannel": f"create {kind} kubeboot-flannel"
        for kind in ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding")
    },
    f"network-policies/clusterrole-{POLICIES}": f"create ClusterRole {POLICIES}",
    f"network-policies/clusterrolebinding-{POLICIES}": f"create ClusterRoleBinding {POLICIES}",
    f"network-policies/daemonset-{POLICIES}": f"create DaemonSet kube-system/{POLICIES}",
    f"network-policies/serviceaccount-{POLICIES}": f"create ServiceAccount kube-system/{POLICIES}",
    "node/cni-config": "change /etc/cni/net.d/10-flannel.conflist from a link to a file",
    "node/cni-enabled": "enable kubeboot-cni-config.service",
    "node/cni-unit": "create /etc/systemd/system/kubeboot-cni-config.service",
    "node/mtu": "set the MTU of flannel.1 to 1450 (eth0 has 1500)",
    "packet-rules/script": "create /usr/local/lib/kubeboot/restore-packet-rules",
    "packet-rules/service": "start kubeboot-packet-rules.service",
    "packet-rules/unit": "create /etc/systemd/system/kubeboot-packet-rules.service",
    "defrag/script": "create /usr/local/lib/kubeboot/etcd-defrag",
    "defrag/service": "create /etc/systemd/system/kubeboot-etcd-defrag.service",
    "defrag/timer-file": "create /etc/systemd/system/kubeboot-etcd-defrag.timer",
    "defrag/timer": "start kubeboot-etcd-defrag.timer",
    "snapshots/directory": "create /var/lib/etcd-snapshots/",
    "snapshots/record": "create /var/lib/kubeboot/scheduled-snapshots",
    "snapshots/script": "create /usr/local/lib/kubeboot/etcd-snapshot",
    "snapshots/service": "create /etc/systemd/system/kubeboot-etcd-snapshot.service",
    "snapshots/timer-file": "create /etc/systemd/system/kubeboot-etcd-snapshot.timer",
    "snapshots/timer": "start kubeboot-etcd-snapshot.timer",
    "pki/controller-manager": "create /etc/kubernetes/pki/controller-manager/client.crt and its key",
    **{
        f"pki/{name}-server": f"create /etc/kubernetes/pki/{name}/kube-{name}.crt and its key"
        for name in ("controller-manager", "scheduler")
    },
    "pki/kubelet-server": "create /etc/kubernetes/pki/kubelet-server.crt and its key",
    "pki/scheduler": "create /etc/kubernetes/pki/scheduler/client.crt and its key",
    "proxy/daemonset-kube-proxy": "change DaemonSet kube-system/kube-proxy: spec.updateStrategy",
    "runtime/config": "change /etc/containerd/config.toml",
    "runtime/inputs": "change /etc/systemd/system/containerd.service.d/10-kubeboot-inputs.conf",
    "runtime/service": "restart containerd.service: its inputs have changed",
    "renewal/expiry-script": "create /usr/local/lib/kubeboot/certificate-expiry",
    "renewal/script": "create /usr/local/lib/kubeboot/renew-certificates",
    "renewal/service": "create /etc/systemd/system/kubeboot-certificates.service",
    "renewal/timer": "start kubeboot-certificates.timer",
    "renewal/timer-unit": "create /etc/systemd/system/kubeboot-certificates.timer",
}
"""Every change that the current init makes to such a machine. None touches an existing key or data."""
IDENTITY = {
    "identity/record": "create /var/lib/kubeboot/cluster-id",
    "identity/publish": "publish the cluster ID in ConfigMap kube-system/kubeboot-config",
}
VERIFIES = {"control-plane/kube-apiserver", "cluster/kubeadm-config"}
"""Steps that change because no kubelet has a self-signed certificate any more, which init determines."""


def test_init_changes_what_is_new_and_nothing_else() -> None:
    world, told = revive(), list[Event]()
    before = essence(world)
    assert type_init(world, told=told).changed == len(CHANGED | IDENTITY)
    finished = [event for event in told if isinstance(event, StepFinished) and event.state != "ok"]
    assert {event.step: event.summary for event in finished} == CHANGED | IDENTITY
    changed = differing(before, essence(world))
    assert {path for path in changed["files"] if not path.startswith(journal.STATE_DIR)} == {
        *NEW_KEYS,
        "/usr/local/bin/crictl",
        "/run/flannel/10-flannel.conflist",
        "/var/lib/etcd-ssd/member/kubeboot-marker",
        *(
            change.split()[1].rstrip(",")
            for change in CHANGED.values()
            if change.split()[1].startswith("/")
            and not change.endswith("/")
            and journal.STATE_DIR not in change
        ),
    }
    assert type_init(world).changed == 0


def test_init_keeps_the_existing_settings_and_keys() -> None:
    world = revive()
    keys = {path: file for path, file in world.host.files.items() if "/pki/" in path}
    type_init(world)
    assert keys.items() <= world.host.files.items()
    assert "--cluster-cidr=10.50.0.0/16" in flags(world, "kube-controller-manager")
    assert "--service-cluster-ip-range=10.97.0.0/16" in flags(world, "kube-apiserver")
    assert "--data-dir=/var/lib/etcd-ssd" in flags(world, "etcd")
    assert render.load(world.host.files["/var/lib/kubelet/config.yaml"].data)["maxPods"] == 60
    node = world.api.get("v1", "Node", "cp-1")
    assert node is not None and not node["spec"].get("taints") and node["metadata"]["labels"]["disk"] == "ssd"


def test_a_worker_joins_again_and_keeps_its_taint() -> None:
    world = revive("worker-1")
    before = essence(world)
    # haproxy's manifest, twelve files, three services, an image, the MTU; a timer, unless already reloaded
    assert type_join(world).changed in (19, 20)
    changed = {
        path for path in differing(before, essence(world))["files"] if not path.startswith(journal.STATE_DIR)
    }
    assert changed == {
        "/etc/cni/net.d/10-flannel.conflist",
        "/run/flannel/10-flannel.conflist",
        "/etc/systemd/system/kubeboot-cni-config.service",
        "/etc/containerd/config.toml",
        "/etc/crictl.yaml",
        "/usr/local/bin/crictl",
        "/etc/kubernetes/haproxy/haproxy.base.cfg",
        "/etc/kubernetes/haproxy/haproxy.cfg",
        "/etc/kubernetes/manifests/haproxy.yaml",
        "/etc/systemd/system/containerd.service.d/10-kubeboot-inputs.conf",
        "/etc/systemd/system/kubeboot-backends.service",
        "/etc/systemd/system/kubeboot-backends.timer",
        "/etc/systemd/system/kubeboot-packet-rules.service",
        "/usr/local/lib/kubeboot/backends",
        "/usr/local/lib/kubeboot/report-reboot",
        "/usr/local/lib/kubeboot/restore-packet-rules",
    }
    config = render.load(world.host.files["/var/lib/kubelet/config.yaml.d/10-kubeboot.conf"].data)
    assert config["registerWithTaints"] == [{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]
    assert type_join(world).changed == 0


def test_a_setting_can_be_changed_as_in_a_new_cluster() -> None:
    world = revive()
    type_init(world, "kubelet: {maxPods: 70}")
    assert render.load(world.host.files["/var/lib/kubelet/config.yaml"].data)["maxPods"] == 70


def test_status_and_doctor_work_on_a_machine_of_an_earlier_version() -> None:
    world = revive()
    shown = status.read_status(world.host, world.api, datetime.datetime.now(datetime.UTC))
    assert [(node.name, node.ready) for node in shown.nodes] == [("cp-1", True)]
    assert all(each.days_left and each.days_left > 300 for each in shown.certificates)
    with (
        mock.patch.object(examination, "LocalView", lambda: world.host),
        mock.patch.object(examination, "_api", lambda see, kubeconfig: world.api),
        mock.patch.object(artifact_source, "select", lambda *given, **more: FakeSource()),
    ):
        home = examination._read_machine(read("").spec, world.host, "/etc/kubernetes/admin.conf")
        found = {
            finding.name
            for finding in examination._drift(home, lambda _: pytest.fail("a check was postponed"))
        }
    assert home.spec.networking.pod_subnet == "10.50.0.0/16"
    unused = {"pki/controller-manager-server", "pki/scheduler-server"}
    assert found == {f"Drift-{step}" for step in CHANGED.keys() - unused - VERIFIES}


def test_reset_restores_the_original_state_of_the_machine() -> None:
    for made in (revive, _changed):
        world = made()
        assert commands.go(commands.reset_plan(world), world).failures == ()
        assert differing(bare(World("cp-1")), bare(world)) == {}


def _changed() -> World:
    world = revive()
    type_init(world)
    return world
