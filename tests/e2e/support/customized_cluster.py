"""A dual-stack kubeadm cluster with the customizations that administrators add over time."""

from __future__ import annotations

import dataclasses
import json

import yaml

from tests.bench import machines
from tests.e2e.support import (
    adoption,
    kubeadm_cluster,
)
from tests.e2e.support.adoption import edit
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import (
    apply,
    get,
    items,
    kubectl,
)
from tests.e2e.support.upgrading import (
    OLD,
)
from tests.fakes import flannel_release

DOMAIN = "lab.example"
KUBELET = "/var/lib/kubelet/config.yaml"
LATE = "worker-2"
FLANNEL = "/etc/bench/flannel.yaml"
SYSTEM = ("-n", "kube-system")
DNS_OPTIONS = {"options": [{"name": "ndots", "value": "2"}]}
RANGES = {"podSubnet": "10.244.0.0/16,fd00:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"}
NETWORK = '"Network": "10.244.0.0/16",'
FORWARD = "echo net.ipv6.conf.all.forwarding=1 | tee -a /etc/sysctl.d/k8s.conf | sysctl -q -p -"
POD = """
apiVersion: v1
kind: Pod
metadata: {name: %s}
spec:
  %s
  terminationGracePeriodSeconds: 0
  containers: [{name: web, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent, %s}]
"""
RUNTIME = "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: own}, handler: own}"
HOSTS = "    hosts {\n       192.0.2.7 printer.example\n       fallthrough\n    }\n"
EDIT_MACHINE = """set -e
cd /usr/lib/systemd/system
sed -i 's/^Restart=always/&\\nLimitNOFILE=4321\\nEnvironment=GOGC=90/' kubelet.service
sed -i 's/^ExecStart=.*EXTRA_ARGS$/& --max-pods=44/' kubelet.service.d/10-kubeadm.conf
echo 'serializeImagePulls: true' >>/var/lib/kubelet/config.yaml
systemctl daemon-reload
systemctl restart kubelet
chown -R 990:990 /var/lib/etcd-restored
"""
MOVE_DATA = """set -e
mv /etc/kubernetes/manifests/etcd.yaml /etc/kubernetes/manifests/kube-apiserver.yaml /root/
while pgrep -x etcd >/dev/null; do sleep 0.2; done
systemctl stop kubelet
for pid in $(pgrep -x kube-apiserver); do kill -9 $pid; done # without etcd, it blocks the kubelet for minutes
mkdir -m 700 /var/lib/etcd-restored && mv /var/lib/etcd/member /var/lib/etcd-restored/
sed -i 's,^      path: /var/lib/etcd$,&-restored,' /root/etcd.yaml
mv /root/etcd.yaml /root/kube-apiserver.yaml /etc/kubernetes/manifests/
"""
"""Reproduces a restore as in the Kubernetes documentation: only the volume's host path changes."""


def node(name: str) -> str:
    return f"{name}.{DOMAIN}"


def run_pod(cp: Machine, name: str, field: str, container: str = "") -> None:
    apply(cp, POD % (name, field, container))
    kubectl(cp, "wait", "--for=condition=Ready", f"pod/{name}", "--timeout=120s")


def make(lab: Lab) -> None:
    """Create the cluster with flannel's release manifest, on cp-1 and worker-1."""
    cp, first = lab["cp-1"], (lab["cp-1"], lab["worker-1"])

    def before_init() -> None:
        both = f'{NETWORK} "EnableIPv6": true, "IPv6Network": "fd00:244::/56",'
        release = flannel_release.build(cp.run("cat", FLANNEL).out.replace(NETWORK, both))
        cp.put(FLANNEL, yaml.safe_dump_all(release).encode())
        for machine in first:
            machine.run("sh", "-c", FORWARD)

    part = dataclasses.replace(lab, machines=first)
    kubeadm_cluster.make(part, OLD, before_init=before_init, settings={"networking": RANGES}, domain=DOMAIN)


def join_late_worker(lab: Lab) -> None:
    kubeadm_cluster.prepare(machines.of(lab.name)[LATE], kubeadm_cluster.read_catalog(OLD))
    lab[LATE].run("sh", "-c", FORWARD)
    lab[LATE].put("/etc/default/kubelet", b"KUBELET_EXTRA_ARGS=--max-pods=43\n")
    kubeadm_cluster.join_worker(lab, LATE, DOMAIN)


def customize(lab: Lab) -> None:
    """Edit the machines and the objects, and deploy a Service."""
    cp, haproxy = lab["cp-1"], kubeadm_cluster.read_catalog(OLD).image("haproxy").name
    edit(cp, "/etc/kubernetes/manifests/kube-scheduler.yaml", "Threshold: 8", "Threshold: 17")
    cp.run("sh", "-c", MOVE_DATA + EDIT_MACHINE)
    adoption.await_api_servers(cp)
    lab["worker-1"].run("tee", "-a", KUBELET, stdin=b"maxPods: 42\n")
    lab["worker-1"].run("systemctl", "restart", "kubelet")
    lab["worker-1"].run("ctr", "-n", "k8s.io", "images", "rm", haproxy)
    corefile = get(cp, *SYSTEM, "configmap/coredns")["data"]["Corefile"]
    containers = [{"name": "coredns", "resources": {"limits": {"memory": "300Mi"}}}]
    for name, patch in {
        "configmap/coredns": {"data": {"Corefile": corefile.replace("    ready\n", f"    ready\n{HOSTS}")}},
        "deploy/coredns": {
            "spec": {"template": {"spec": {"dnsConfig": DNS_OPTIONS, "containers": containers}}}
        },
        "service/kube-dns": {"spec": {"type": "NodePort"}},
        "namespace/default": {"metadata": {"labels": {"team": "shop"}}},
    }.items():
        kubectl(cp, *SYSTEM, "patch", name, "--patch", json.dumps(patch))
    apply(cp, RUNTIME)
    adoption.deploy(cp)
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)["cp-1"])


def require_kept(cp: Machine) -> None:
    """Assert that all customizations are present and working."""
    assert [each["status"]["capacity"]["pods"] for each in items(cp, "nodes")] == ["44", "42", "43"]
    unit = cp.run("systemctl", "show", "kubelet", "-pLimitNOFILE,Environment").out
    assert "LimitNOFILE=4321" in unit and "GOGC=90" in unit
    config = kubectl(cp, "get", "--raw", f"/api/v1/nodes/{node('cp-1')}/proxy/configz")
    assert '"serializeImagePulls":true' in config
    scheduler = get(cp, *SYSTEM, "pod", f"kube-scheduler-{node('cp-1')}")["spec"]["containers"][0]
    assert scheduler["livenessProbe"]["failureThreshold"] == 17
    assert "--data-dir=/var/lib/etcd-restored" in cp.run("cat", "/etc/kubernetes/manifests/etcd.yaml").out
    assert cp.run("ls", "/var/lib/etcd").out == ""
    assert get(cp, "namespace/default")["metadata"]["labels"]["team"] == "shop"
    dns = get(cp, *SYSTEM, "deployment/coredns")["spec"]["template"]["spec"]
    assert (dns["dnsConfig"], dns["containers"][0]["resources"]["limits"]["memory"]) == (DNS_OPTIONS, "300Mi")
    assert get(cp, *SYSTEM, "service/kube-dns")["spec"]["type"] == "NodePort"
    flannel = get(cp, "-n", "kube-flannel", "daemonset/kube-flannel-ds")["spec"]
    assert flannel["selector"]["matchLabels"] == {"app": "flannel", "k8s-app": "flannel"}
    assert "kubeboot.io/inputs" in flannel["template"]["metadata"]["annotations"]
    assert "flannel" not in cp.run("nft", "list", "tables").out
    for name in ("worker-1", LATE):
        run_pod(cp, name, f"nodeName: {node(name)}\n  runtimeClassName: own")
        assert "192.0.2.7" in kubectl(cp, "exec", name, "--", "nslookup", "-type=a", "printer.example.")
        kubectl(cp, "delete", "pod", name)
