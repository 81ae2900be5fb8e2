"""Adopt a kubeadm cluster with user-managed haproxy, keepalived, etcd, pod network and static pod.

These tests run in order on the same machines.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kubeboot import render
from tests.bench import machines
from tests.e2e.support import adoption, kubeadm_cluster
from tests.e2e.support.adoption import Event, without_failed_requests
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import kubectl, versions
from tests.e2e.support.power import power
from tests.e2e.support.traffic import using
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot
from tests.e2e.test_other_pod_network import BRIDGE, PLUGINS

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, etcd=1),
]

PLANES = ("cp-1", "cp-2", "cp-3")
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
NEWER_COREDNS = "CoreDNSUnsupportedPlugins,CoreDNSMigration"
"""The lab has a CoreDNS version that kubeadm does not know yet."""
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
    return render.dump({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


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


def make_cluster(lab: Lab) -> None:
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

    files = {field: f"/etc/kubernetes/pki/own-etcd/{file}" for field, file in CLIENT.items()}
    settings = {
        "controlPlaneEndpoint": f"{virtual_address(lab)}:8443",
        "networking": {"podSubnet": None},
        "etcd": {"local": None, "external": {"endpoints": [f"https://{etcd.address}:2379"], **files}},
    }
    kubeadm_cluster.make(lab, OLD, before_init=before_init, settings=settings, has_flannel=False)
    script = "trap exit TERM; while :; do sleep 1; done"
    reader = static_pod(
        "reader",
        "httpd:2.4-alpine",
        "/etc/kubernetes/admin.conf",
        "/admin.conf",
        command=["sh", "-c", script],
    )
    write(lab["cp-2"], f"{MANIFESTS}/reader.yaml", reader)
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)["cp-1"])
    adoption.deploy(lab["cp-1"])


@pytest.fixture(scope="module")
def hosts(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the cluster and return its inventory, which excludes the etcd machine."""
    make_cluster(lab)
    return adoption.without(lab, tmp_path_factory.mktemp("inventory"), "etcd-1")


@pytest.fixture(scope="module")
def external(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Return the options that the finding recommends."""
    path = tmp_path_factory.mktemp("config") / "cluster.yaml"
    return ("--config", adoption.write_config(path, loadBalancer={"mode": "external"}))


def own_files(lab: Lab) -> set[str]:
    return {line for line in adoption.files(lab) if line.endswith((*OWN, "haproxy.cfg", "10-own.conflist"))}


def test_conflicting_static_pod_names_and_port_block_the_adoption(lab: Lab, hosts: Path) -> None:
    before = adoption.files(lab)
    refused = kubeboot(lab, "adopt", inventory=hosts, code=3).err
    for text in ("haproxy.yaml", "keepalived.yaml", "8443", "loadBalancer: {mode: external}"):
        assert text in refused
    assert adoption.files(lab) == before


def test_a_partial_adoption_is_rolled_back(
    lab: Lab, cp: Machine, hosts: Path, external: tuple[str, ...], tmp_path: Path
) -> None:
    def is_at_the_third(event: Event) -> bool:
        return (event.get("stage"), event.get("machine")) == ("replacing the API server", "cp-3")

    before = adoption.files(lab)
    with without_failed_requests(lab["worker-1"]):
        assert not adoption.adopt_until(lab, is_at_the_third, *external, inventory=hosts, home=tmp_path)
        kubeboot(lab, "adopt", "--undo", inventory=hosts)
    assert adoption.files(lab) ^ before == set()
    assert cp.run("sh", "-c", "readlink /proc/$(pgrep -x kubelet)/exe").out == "/usr/bin/kubelet\n"
    cp.run("kubeadm", "certs", "check-expiration")
    cp.run("kubeadm", "upgrade", "plan", OLD, f"--ignore-preflight-errors={NEWER_COREDNS}")


def test_the_virtual_ip_responds_throughout_the_adoption(
    lab: Lab, cp: Machine, hosts: Path, external: tuple[str, ...]
) -> None:
    before, started = own_files(lab), adoption.started(cp)
    with without_failed_requests(lab["worker-1"]), using(cp, "api", virtual_address(lab), "8443") as api:
        kubeboot(lab, "adopt", *external, inventory=hosts)
    print(f"API: {len(api.good)} writes, {len(api.failed)} failed, longest gap {api.gap:.1f} s")
    assert len(api.good) > 100 and api.gap < 5
    assert (own_files(lab), adoption.started(cp)) == (before, started)
    adoption.require_nothing_left(lab, *RANGES, inventory=hosts)


def test_a_static_pod_that_mounts_admin_conf_gets_the_renewed_one(lab: Lab, hosts: Path) -> None:
    machine, pod = lab["cp-2"], ("-n", "kube-system", "exec", "reader-cp-2", "--", "cat", "/admin.conf")
    machine.run("kubeboot", "certs", "renew")
    renewed = machine.run("cat", "/etc/kubernetes/admin.conf").out
    assert kubectl(machine, *pod) != renewed
    machine.run("systemctl", "start", "kubeboot-certificates.service")
    asked = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", *pod)
    eventually("its restart", 120, lambda: machine.run(*asked, check=False).out == renewed)


def test_the_user_managed_pod_network_survives_a_reboot_and_an_upgrade(
    lab: Lab, cp: Machine, hosts: Path
) -> None:
    before, worker = own_files(lab), lab["worker-1"]
    for verb in ("stop", "start"):
        power(lab, worker, verb)
    worker.host.close()
    kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    assert set(versions(lab).values()) == {NEW} and own_files(lab) == before
    assert not any(
        "podCIDR" in each["spec"] for each in json.loads(kubectl(cp, "get", "nodes", "-o", "json"))["items"]
    )
    assert "flannel" not in kubectl(cp, "get", "all,configmaps,clusterroles,namespaces", "-A", "-o", "name")
    assert "KUBE-SVC-" in worker.run("iptables-save", "-t", "nat").out
    assert worker.run("find", "/etc", "/opt/cni", "/run", "/sys/class/net", "-iname", "*flannel*").out == ""
    url = f"http://{worker.address}:{adoption.WEB_PORT}"
    eventually("the Service", 120, lambda: "It works" in cp.run("curl", "-sm2", url, check=False).out)
    await_health(cp, worker)
