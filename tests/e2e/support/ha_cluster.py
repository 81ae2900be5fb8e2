"""A kubeadm cluster behind nginx, whose three cloned control planes run workloads and MetalLB."""

from __future__ import annotations

import json
from pathlib import Path

from lablib import build, lock

from kubeboot.components.node.node_registration import NO_EXTERNAL_BALANCER
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from tests.e2e.support import (
    adoption,
    image_archive,
    kubeadm_cluster,
)
from tests.e2e.support.adoption import edit
from tests.e2e.support.harness import Lab, eventually
from tests.e2e.support.kube import (
    ADMIN,
    KUBECTL,
    items,
    kubectl,
)
from tests.e2e.support.on_machine import NAMES
from tests.e2e.support.upgrading import (
    OLD,
)

API_SERVER, SCHEDULER, ETCD = (
    f"/etc/kubernetes/manifests/{name}.yaml" for name in ("kube-apiserver", "kube-scheduler", "etcd")
)
NGINX = """load_module /opt/ngx_stream_module.so;
error_log stderr;
events {}
stream {
  upstream api { %s }
  server { listen 6443; proxy_pass api; proxy_connect_timeout 1s; }
}
"""
ROLE = "node-role.kubernetes.io/control-plane"


def make(lab: Lab) -> None:
    """Create the cluster. One API server has an additional flag, and one scheduler has a memory request."""
    cp = lab["cp-1"]
    for name in NAMES[1:]:
        lab[name].put("/etc/machine-id", cp.run("cat", "/etc/machine-id").out.encode())
        lab[name].run("systemctl", "restart", "systemd-journald")
    api_server = {
        "extraArgs": [{"name": "request-timeout", "value": "70s"}],
        "extraEnvs": [{"name": "GOGC", "value": "120"}],
    }
    kubeadm_cluster.make(
        lab, OLD, settings={"controlPlaneEndpoint": _start_nginx(lab), "apiServer": api_server}
    )
    kubectl(cp, "taint", "nodes", *NAMES, f"{ROLE}-")
    kubectl(cp, "label", "nodes", *NAMES, f"{NO_EXTERNAL_BALANCER}-")
    adoption.deploy(cp)
    kubectl(cp, "create", "pdb", "web", "--selector=app=web", "--min-available=1")
    kubectl(cp, "patch", "service", "web", "--patch", "spec: {type: LoadBalancer}")
    lab["worker-1"].put(ADMIN, cp.run("cat", ADMIN).out.encode())
    edit(lab["cp-3"], SCHEDULER, "cpu: 100m", "cpu: 100m\n        memory: 99Mi")
    edit(lab["cp-2"], API_SERVER, "    - kube-apiserver\n", "    - kube-apiserver\n    - --event-ttl=2h\n")
    eventually("its new flag", 180, lambda: lab["cp-2"].run("pgrep", "-f", "[e]vent-ttl", check=False).out)
    adoption.await_api_servers(*(lab[name] for name in NAMES))


def _start_nginx(lab: Lab) -> str:
    balancer, files = lab["lb-1"], kubeadm_cluster.debian_files("nginx", "libnginx-mod-stream")
    for path in (files / "usr/sbin/nginx", files / "usr/lib/nginx/modules/ngx_stream_module.so"):
        balancer.run("install", "/dev/stdin", f"/opt/{path.name}", stdin=path.read_bytes())
    servers = " ".join(f"server {lab[name].address}:6443 fail_timeout=2s;" for name in NAMES)
    balancer.put("/opt/nginx.conf", (NGINX % servers).encode())
    balancer.run("systemd-run", "/opt/nginx", "-c", "/opt/nginx.conf", "-g", "daemon off;")
    return f"{balancer.address}:6443"


def address(lab: Lab) -> str:
    """Return the address that MetalLB announces."""
    return lab["cp-1"].address.rpartition(".")[0] + ".200"


def install_metallb(lab: Lab, directory: Path) -> None:
    """Run MetalLB on the control planes. It would stop announcing if they got the exclusion label back."""
    cp, names = lab["cp-1"], addons.shipped()["metallb"].description.images
    programs = build.executables(lock.load(addons=True), *(f"metallb-{name}" for name in names))
    for name, image in names.items():
        archive = image_archive.write(image, programs[f"metallb-{name}"], directory)
        for machine in NAMES:
            lab[machine].run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=archive)
    spec = ClusterSpec(addons={"metallb": {"addresses": [f"{address(lab)}/32"]}})
    found = json.loads(json.dumps(objects.load(addons.find(spec, "metallb"), spec, {})))
    for workload in (each for each in found if each["kind"] in ("DaemonSet", "Deployment")):
        workload["spec"]["template"]["spec"]["nodeSelector"] = {ROLE: ""}
    text = "".join(map(json.dumps, found)).replace("kubeboot", "owner").encode()
    eventually("MetalLB", 180, lambda: not cp.run(*KUBECTL, "apply", "-f", "-", stdin=text, check=False).code)
    kubectl(cp, "-n", "metallb-system", "rollout", "status", "daemonset,deployment", "--timeout=240s")


def require_kept(lab: Lab) -> None:
    """Assert that each control plane has its own address, accepts workloads, and has all settings."""
    nodes, manifests = items(lab["cp-1"], "nodes", *NAMES), adoption.manifests(lab)
    assert len({node["status"]["nodeInfo"]["machineID"] for node in nodes}) == 1
    for name, node in zip(NAMES, nodes, strict=True):
        assert node["status"]["addresses"][0]["address"] == lab[name].address
        assert NO_EXTERNAL_BALANCER not in node["metadata"]["labels"] and "taints" not in node["spec"]
        for setting in ("--event-ttl=2h", "--request-timeout=70s", "GOGC", "memory: 99Mi"):
            assert setting in manifests[name]
