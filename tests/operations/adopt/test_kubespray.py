"""kubespray's layout on in-memory machines, with kube-proxy in ipvs mode."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.etcd.external_etcd import EnsureClientFile
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import existing_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs.tasks import Task
from kubeboot.inventory.model import Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.adopt.comparison import intended, machines, static_pods
from kubeboot.operations.adopt.comparison.differences import find_rule
from kubeboot.operations.adopt.installers import certificate_directory
from tests.e2e.support.kubespray_cluster import ETCD_SSL, KUBELET, KUBELET_ENV, KUBELET_UNIT, MANIFESTS, SSL
from tests.fakes import kubeadm_site
from tests.fakes.host import FakeHost
from tests.fakes.kubeadm_site import KubeadmSite
from tests.fakes.site import ADDRESSES

pytestmark = pytest.mark.sim


def made_by_kubespray() -> KubeadmSite:
    site = KubeadmSite()
    for name, host in site.hosts.items():
        for path in (f"{MANIFESTS}/{file}" for file in host.listdir(MANIFESTS)):
            site.write(name, path, site.text(name, path).replace(PKI_DIR, SSL))
        host.remove(kubeadm_site.DROP_IN)
        site.write(name, kubelet_service.UNIT_FILE, KUBELET_UNIT.replace("\\\n", ""))
        variables = KUBELET_ENV.format(name=name, address=ADDRESSES[name])
        site.write(name, "/etc/kubernetes/kubelet.env", variables.replace("\\\n", ""))
        site.write(name, "/etc/kubernetes/kubelet-config.yaml", yaml_text.dump(KUBELET))
    with site.editing_file("cp-1", f"{MANIFESTS}/kube-controller-manager.yaml") as pod:
        [manager] = pod["spec"]["containers"]
        manager["command"] = [word.replace("=127.0.0.1", "=::") for word in manager["command"]]
        del manager["livenessProbe"]["httpGet"]["host"], manager["startupProbe"]["httpGet"]["host"]
        pod["spec"]["volumes"][-1]["hostPath"]["type"] = ""
    with site.editing("ConfigMap", "kubeadm-config") as obj:
        obj["data"]["ClusterConfiguration"] += f"certificatesDir: {SSL}\ndns: {{disabled: true}}\n"
    with site.editing("ConfigMap", "kubelet-config") as obj:
        obj["data"]["kubelet"] = obj["data"]["kubelet"].replace(PKI_DIR, SSL)
    with site.editing("ConfigMap", "kube-proxy") as obj:
        obj["data"]["config.conf"] = yaml_text.dump(
            {**yaml_text.load(obj["data"]["config.conf"]), "mode": "ipvs"}
        )
    site.restart_kubelets()
    return site


@pytest.mark.slow
def test_a_kubespray_cluster_is_adopted_and_rolled_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulated servers do not follow symlinks, so the certificate files stay where they are."""
    monkeypatch.setattr(certificate_directory, "find", lambda host: SSL)
    site = made_by_kubespray()
    before, owners = site.state(), (("Deployment", "coredns"), ("DaemonSet", "kube-proxy"))
    objects = [site.find(*each) for each in owners]
    site.adopt()
    assert [site.find(*each) for each in owners] == objects
    assert "--runtime-cgroups=/system.slice/containerd.service" in site.kubelet_command("cp-1")
    [server] = yaml_text.load(site.text("cp-1", f"{MANIFESTS}/kube-apiserver.yaml"))["spec"]["containers"]
    assert SSL not in str(server["command"]) and SSL in str(server["volumeMounts"])
    site.undo()
    assert site.state() == before


def test_cluster_api_is_refused_even_if_all_preflight_errors_are_ignored() -> None:
    site = KubeadmSite()
    with site.editing("Node", "cp-1") as node:
        node["metadata"]["annotations"] = {"cluster.x-k8s.io/machine": "cp-1"}
    with pytest.raises(errors.PreflightFailed) as raised:
        site.adopt(ignore_preflight=frozenset({"all"}))
    assert "Cluster API manages cp-1" in str(raised.value.output)


def test_control_planes_may_have_different_client_certificates_for_etcd() -> None:
    files = {"certFile": f"{ETCD_SSL}/node-cp-1.pem", "keyFile": f"{ETCD_SSL}/node-cp-1-key.pem"}
    spec = existing_cluster.from_data({"etcd": {"external": {"endpoints": ["https://a:2379"], **files}}})
    pod = control_plane_pods.api_server_pod(
        spec, NodeSettings("cp-2", "192.0.2.12", "control_plane"), "image"
    )
    same = static_pods.PodChange(pod, pod.render("").encode())
    other = dataclasses.replace(same, manifest=same.manifest.replace(b"node-cp-1", b"node-cp-2"))
    assert static_pods.read_settings(other) == static_pods.read_settings(same)
    rules = [find_rule(each, intended.CHANGES) for each in static_pods.compare(other, spec)]
    assert rules and all(rules)


def test_a_different_etcd_client_key_is_reported_without_advice_to_move_it() -> None:
    """The running API server reads the file, and would not start again without it."""
    host, path = FakeHost("cp-2"), f"{ETCD_SSL}/client-key.pem"
    host.write(path, b"the key of cp-2", 0o600)
    step = EnsureClientFile(id="pki/key", title="", on="cp-2", path=path, data=b"the key of cp-1", mode=0o600)
    entry = Machine("cp-2", frozenset({"control_plane"}), address="192.0.2.12")
    plan = Plan("adopt", "", (step,), {"cp-2": "control_plane"})
    task = Task(ConnectedMachine(entry, host, host.facts()), "cp-2", plan, NoApi())
    (difference,), _ = machines.compare_steps(task, ())
    assert find_rule(difference, intended.CHANGES) is None
    assert "first control plane" in difference.subject.fix and "mv " not in difference.subject.fix
    assert "the key of" not in repr(difference)


def test_only_paths_below_the_directory_are_renamed() -> None:
    others = f"{SSL}-old/a /host{SSL}/a {SSL}.conf"
    renamed = certificate_directory.with_usual_paths(f"--a={SSL}/a,{SSL} {others}".encode(), SSL)
    assert renamed.decode() == f"--a={PKI_DIR}/a,{PKI_DIR} {others}"


@pytest.mark.parametrize("target", [SSL, "ssl/"])
def test_the_certificate_directory_is_the_target_of_the_symlink(target: str) -> None:
    host = FakeHost()
    assert certificate_directory.find(host) is None
    host.symlink(PKI_DIR, target)
    assert certificate_directory.find(host) == SSL


def test_a_taint_that_the_inventory_lacks_is_not_removed() -> None:
    plan = KubeadmSite().preview({"node": {"taints": [{"key": "own", "effect": "NoSchedule"}]}})
    [found] = (each for each in plan.findings if each.level == "error")
    assert (found.name, found.host) == ("NodeDiffers", "cp-1") and "control-plane:NoSchedule" in found.message
