"""A kubeadm cluster with a user-managed haproxy, keepalived, etcd, pod network, static pod and Docker."""

from __future__ import annotations

from kubeboot.base import yaml_text
from tests.bench import machines
from tests.e2e.support import (
    adoption,
    kubeadm_cluster,
    runtimes,
)
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import (
    ADMIN,
)
from tests.e2e.support.pod_network import BRIDGE, PLUGINS
from tests.e2e.support.upgrading import (
    OLD,
)

PLANES = ("cp-1", "cp-2")
RANGES = {name: f"10.50.{number}.0/24" for number, name in enumerate((*PLANES, "worker-1"), 1)}
MANIFESTS = "/etc/kubernetes/manifests"
OWN = ("haproxy.yaml", "keepalived.yaml", "reader.yaml")
HAPROXY = """defaults
  mode tcp
  timeout connect 1s
  timeout client 1h
  timeout server 1h
  retries 3
  option redispatch 1
listen apiserver
  bind *:8443
  option httpchk GET /readyz
  default-server check check-ssl verify none inter 1s fall 2 rise 1
%s
"""
KEEPALIVED = """vrrp_instance VI_1 {
  state BACKUP
  nopreempt
  interface %s
  virtual_router_id 51
  advert_int 3
  virtual_ipaddress {
    %s
  }
}
"""
ROUTES = """[Unit]
After=network-online.target
[Service]
Type=oneshot
%s
[Install]
WantedBy=multi-user.target
"""
ETCD_PKI = """set -e
mkdir -p /etc/own-etcd && cd /etc/own-etcd
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 300"
openssl req -x509 $key -keyout ca.key -out ca.crt -subj /CN=own-etcd
for name in server client; do
  openssl req -x509 $key -CA ca.crt -CAkey ca.key -keyout $name.key -out $name.crt -subj /CN=$name \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:$1 \
    -addext extendedKeyUsage=serverAuth,clientAuth
done
systemd-run /opt/etcd --data-dir /var/lib/etcd/own --client-cert-auth --trusted-ca-file $PWD/ca.crt \
  --cert-file $PWD/server.crt --key-file $PWD/server.key \
  --listen-client-urls https://$1:2379 --advertise-client-urls https://$1:2379
"""
CLIENT = {"caFile": "ca.crt", "certFile": "client.crt", "keyFile": "client.key"}


def virtual_address(lab: Lab) -> str:
    return lab["cp-1"].address.rpartition(".")[0] + ".100"


def write(machine: Machine, path: str, text: str) -> None:
    machine.run("install", "-D", "-m644", "/dev/stdin", path, stdin=text.encode())


def static_pod(name: str, image: str, source: str, target: str, **container: object) -> str:
    mounts = [{"name": "config", "mountPath": target, "readOnly": True}]
    spec = {
        "hostNetwork": True,
        "containers": [
            {"name": name, "image": image, "imagePullPolicy": "Never", "volumeMounts": mounts, **container}
        ],
        "volumes": [{"name": "config", "hostPath": {"path": source}}],
    }
    metadata = {"name": name, "namespace": "kube-system"}
    return yaml_text.dump({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


def install_balancer(lab: Lab, machine: Machine) -> None:
    """Install haproxy and keepalived as described in kubeadm's docs/ha-considerations.md."""
    catalog, config = kubeadm_cluster.read_catalog(OLD), "/usr/local/etc/haproxy/haproxy.cfg"
    servers = "\n".join(f"  server {name} {lab[name].address}:6443" for name in PLANES)
    write(machine, "/etc/haproxy/haproxy.cfg", HAPROXY % servers)
    pod = static_pod("haproxy", catalog.image("haproxy").name, "/etc/haproxy/haproxy.cfg", config)
    write(machine, f"{MANIFESTS}/haproxy.yaml", pod)
    link = machine.run("ip", "-o", "address", "show", "to", machine.address).out.split()[1]
    config = "/etc/keepalived/keepalived.conf"
    write(machine, config, KEEPALIVED % (link, virtual_address(lab)))
    rights = {"capabilities": {"add": ["NET_ADMIN", "NET_BROADCAST", "NET_RAW"]}}
    command = ["keepalived", "--dont-fork", "--log-console", f"--use-file={config}"]
    image = catalog.image("keepalived").name
    pod = static_pod("keepalived", image, config, config, command=command, securityContext=rights)
    write(machine, f"{MANIFESTS}/keepalived.yaml", pod)
    machine.run(
        "ctr", "-n", "k8s.io", "images", "import", "-", stdin=kubeadm_cluster.read_image("keepalived")
    )


def install_network(lab: Lab, machine: Machine) -> None:
    """Install a pod network that uses the bridge plugin and static routes."""
    write(machine, "/etc/cni/net.d/10-own.conflist", PLUGINS % (BRIDGE, RANGES[machine.name]))
    others = (name for name in RANGES if name != machine.name)
    routes = (f"ExecStart=ip route replace {RANGES[name]} via {lab[name].address}" for name in others)
    write(machine, "/etc/systemd/system/routes.service", ROUTES % "\n".join(routes))
    machine.run(
        "sh", "-c", "rm /opt/cni/bin/flannel /etc/bench/flannel.yaml; systemctl enable --now routes.service"
    )


def make(lab: Lab) -> None:
    """Create the kubeadm cluster. The static pod `reader` mounts admin.conf, as kube-vip does."""
    etcd = lab["etcd-1"]
    etcd.run("install", "/dev/stdin", "/opt/etcd", stdin=machines.executable("etcd", OLD).read_bytes())
    etcd.run("sh", "-c", ETCD_PKI, "sh", etcd.address)

    def before_init() -> None:
        for name in RANGES:
            install_network(lab, lab[name])
        for name in PLANES:
            install_balancer(lab, lab[name])
            for file in CLIENT.values():
                text = etcd.run("cat", f"/etc/own-etcd/{file}").out
                write(lab[name], f"/etc/kubernetes/pki/own-etcd/{file}", text)
        runtimes.use_docker_for_kubeadm(lab["cp-1"], OLD)
        lab["cp-1"].run("iptables", "--policy", "FORWARD", "ACCEPT")  # for the owner's pod network

    files = {field: f"/etc/kubernetes/pki/own-etcd/{file}" for field, file in CLIENT.items()}
    settings = {
        "controlPlaneEndpoint": f"{virtual_address(lab)}:8443",
        "networking": {"podSubnet": None},
        "etcd": {"local": None, "external": {"endpoints": [f"https://{etcd.address}:2379"], **files}},
    }
    kubeadm_cluster.make(lab, OLD, before_init=before_init, settings=settings, has_flannel=False)
    script = "trap exit TERM; while :; do sleep 1; done"
    reader = static_pod("reader", "httpd:2.4-alpine", ADMIN, "/admin.conf", command=["sh", "-c", script])
    write(lab["cp-2"], f"{MANIFESTS}/reader.yaml", reader)
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)["cp-1"])
    adoption.deploy(lab["cp-1"])


def own_files(lab: Lab) -> set[str]:
    return {line for line in adoption.files(lab) if line.endswith((*OWN, "haproxy.cfg", "10-own.conflist"))}
