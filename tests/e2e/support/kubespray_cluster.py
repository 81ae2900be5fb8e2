"""A cluster with kubespray's default layout, created by kubeadm on the lab's machines.

The paths, flags and names come from kubernetes-sigs/kubespray: roles/etcd, roles/kubernetes,
roles/kubernetes-apps/ansible and roles/container-engine/containerd. Components that the lab lacks are
replaced by substitutes with the same names and addresses: haproxy for nginx, and CoreDNS for NodeLocal
DNSCache. The machines' kernel may lack IPVS, so kube-proxy uses iptables, and a `kube-ipvs0` interface is
created separately.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import yaml

from kubeboot.base import yaml_text
from kubeboot.components.cluster import addons
from kubeboot.config.spec import ClusterSpec
from tests.bench import machines
from tests.e2e.support import adoption, calico, kubeadm_cluster
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import kubectl
from tests.e2e.support.own_parts import HAPROXY, static_pod

SSL, ETCD_SSL, MANIFESTS = "/etc/kubernetes/ssl", "/etc/ssl/etcd/ssl", "/etc/kubernetes/manifests"
SERVICE_SUBNET, DNS_SERVICE, DNS_CACHE = "10.233.0.0/18", "10.233.0.3", "169.254.25.10"
OPEN_FILES = 19000
SCHEDULER_CONFIG = "/etc/kubernetes/kubescheduler-config.yaml"
LAYOUT = f"""set -e
useradd --system kube && useradd --system etcd
install -d -o kube /etc/kubernetes {MANIFESTS} /etc/cni/net.d /opt/cni/bin
mkdir {SSL} && ln -sT {SSL} /etc/kubernetes/pki
dpkg --purge kubelet >/dev/null
mv /usr/bin/kubelet /usr/bin/kubeadm /usr/bin/kubectl /usr/local/bin/
mv /usr/bin/containerd /usr/bin/containerd-shim-runc-v2 /usr/bin/ctr /usr/sbin/runc /usr/local/bin/
mv /usr/lib/systemd/system/containerd.service /etc/systemd/system/
sed -i -e s,/usr/bin/,/usr/local/bin/, -e /^LimitNOFILE/d -e '/^ExecStart=/a LimitNOFILE={OPEN_FILES}' \
  /etc/systemd/system/containerd.service
systemctl reenable --quiet containerd.service && systemctl restart containerd.service
rm /opt/cni/bin/flannel
ip link add nodelocaldns type bridge && ip address add {DNS_CACHE}/32 dev nodelocaldns
ip link add kube-ipvs0 type bridge && ip address add 10.233.63.254/32 dev kube-ipvs0
"""
KUBELET_UNIT = """[Unit]
After=containerd.service
Wants=containerd.service
[Service]
EnvironmentFile=-/etc/kubernetes/kubelet.env
ExecStart=/usr/local/bin/kubelet \\
  $KUBE_LOG_LEVEL $KUBELET_ADDRESS $KUBELET_HOSTNAME $KUBELET_ARGS $KUBELET_CLOUDPROVIDER
Restart=always
RestartSec=10s
[Install]
WantedBy=multi-user.target
"""
KUBELET_ENV = """KUBE_LOG_LEVEL="--v=2"
KUBELET_ADDRESS="--node-ip={address}"
KUBELET_HOSTNAME="--hostname-override={name}"
KUBELET_ARGS="--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \\
--config=/etc/kubernetes/kubelet-config.yaml \\
--kubeconfig=/etc/kubernetes/kubelet.conf \\
--runtime-cgroups=/system.slice/containerd.service \\
 "
KUBELET_CLOUDPROVIDER=""
PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {
        "anonymous": {"enabled": False},
        "webhook": {"enabled": True},
        "x509": {"clientCAFile": f"{SSL}/ca.crt"},
    },
    "authorization": {"mode": "Webhook"},
    "cgroupDriver": "systemd",
    "clusterDNS": [DNS_CACHE],
    "clusterDomain": "cluster.local",
    "containerLogMaxFiles": 5,
    "containerRuntimeEndpoint": "unix:///var/run/containerd/containerd.sock",
    "healthzBindAddress": "127.0.0.1",
    "healthzPort": 10248,
    "kubeReserved": {"cpu": "100m", "memory": "256Mi"},
    "kubeletCgroups": "/system.slice/kubelet.service",
    "maxParallelImagePulls": 1,
    "maxPods": 110,
    "nodeStatusUpdateFrequency": "10s",
    "podPidsLimit": -1,
    "readOnlyPort": 0,
    "rotateCertificates": True,
    "shutdownGracePeriod": "60s",
    "shutdownGracePeriodCriticalPods": "20s",
    "staticPodPath": MANIFESTS,
    # The rest is for the lab's machines.
    "evictionHard": dict.fromkeys(("nodefs.available", "imagefs.available"), "1Gi"),
    "failCgroupV1": False,
    "imageGCHighThresholdPercent": 100,
    "resolvConf": "/etc/bench-resolv.conf",
}
ETCD_PKI = f"""set -e
mkdir -p {ETCD_SSL} && cd {ETCD_SSL} && names=$1 && shift
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 300"
openssl req -x509 $key -keyout ca-key.pem -out ca.pem -subj /CN=etcd-ca
for name; do
  openssl req -x509 $key -CA ca.pem -CAkey ca-key.pem -keyout $name-key.pem -out $name.pem -subj /CN=$name \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=$names \
    -addext extendedKeyUsage=serverAuth,clientAuth
done
tar -c . | base64
"""
START_ETCD = f"""set -e
mkdir -p {ETCD_SSL} && base64 -d | tar -x -C {ETCD_SSL}
chown -R etcd {ETCD_SSL} && chmod -R 700 {ETCD_SSL}
systemctl enable --quiet --now etcd.service
"""
ETCD_UNIT = """[Service]
EnvironmentFile=/etc/etcd.env
ExecStart=/usr/local/bin/etcd
Restart=always
[Install]
WantedBy=multi-user.target
"""


def make(lab: Lab, version: str) -> None:
    """Create the cluster. etcd runs on all machines, and each API server has its own client certificate."""
    cp, *others = _control_planes(lab)

    def before_init() -> None:
        for machine in lab.machines:
            _lay_out(machine)
        _start_etcd(lab, version)
        cp.run("tee", "-a", kubeadm_cluster.CONFIG, stdin=f"clusterDNS: [{DNS_CACHE}]\n".encode())

    kubeadm_cluster.make(lab, version, before_init=before_init, settings=_settings(lab), has_flannel=False)
    for machine in others:
        manifest = f"{MANIFESTS}/kube-apiserver.yaml"
        text = machine.run("cat", manifest).out
        adoption.edit(machine, manifest, text, text.replace("node-cp-1", f"node-{machine.name}"))
    _use_local_proxies(lab, version)
    _deploy_dns(cp, version)
    calico.install(lab)
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)[cp.name])
    for name in ("kube-proxy", "nodelocaldns"):
        kubectl(cp, "-n", "kube-system", "rollout", "status", f"daemonset/{name}", "--timeout=300s")
    for machine in others:
        script = f"pgrep -f 'node-{machine.name}[.]pem' && curl -fsk https://127.0.0.1:6443/readyz"
        eventually(
            "its API server", 240, lambda m=machine, s=script: not m.run("sh", "-c", s, check=False).code
        )


def write_inventory(lab: Lab, directory: Path) -> Path:
    """Write an inventory with kubespray's groups and variables, and return its path."""
    listed = yaml.safe_load(adoption.without(lab, directory).read_text())["all"]
    hosts = {name: each for group in listed["children"].values() for name, each in group["hosts"].items()}
    groups = {
        "kube_control_plane": {"hosts": dict.fromkeys(each.name for each in _control_planes(lab))},
        "kube_node": {"hosts": dict.fromkeys(hosts)},
        "etcd": {"hosts": {name: {"etcd_member_name": name} for name in hosts}},
        "k8s_cluster": {"children": dict.fromkeys(("kube_control_plane", "kube_node"))},
        "calico_rr": {"hosts": {}},
    }
    variables = {
        "cluster_name": "cluster.local",
        "container_manager": "containerd",
        "dns_mode": "coredns",
        "enable_nodelocaldns": True,
        "etcd_deployment_type": "host",
        "kube_apiserver_port": 6443,
        "kube_cert_dir": "{{ kube_config_dir }}/ssl",
        "kube_config_dir": "/etc/kubernetes",
        "kube_network_node_prefix": 24,
        "kube_network_plugin": "calico",
        "kube_pods_subnet": calico.POD_SUBNET,
        "kube_proxy_mode": "ipvs",
        "kube_service_addresses": SERVICE_SUBNET,
        "loadbalancer_apiserver_port": 6443,
        "nodelocaldns_ip": DNS_CACHE,
    }
    (directory / "group_vars/k8s_cluster").mkdir(parents=True)
    (directory / "group_vars/k8s_cluster/k8s-cluster.yml").write_text(yaml.safe_dump(variables))
    path = directory / "hosts.yaml"
    path.write_text(yaml.safe_dump({"all": {"vars": listed["vars"], "hosts": hosts, "children": groups}}))
    return path


def _control_planes(lab: Lab) -> list[Machine]:
    return [machine for machine in lab.machines if machine.role == "control_plane"]


def _lay_out(machine: Machine) -> None:
    machine.run("sh", "-c", LAYOUT)
    scheduler = {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": "/etc/kubernetes/scheduler.conf"},
    }
    for path, text in {
        "/etc/systemd/system/kubelet.service": KUBELET_UNIT,
        "/etc/kubernetes/kubelet.env": KUBELET_ENV.format(name=machine.name, address=machine.address),
        "/etc/kubernetes/kubelet-config.yaml": yaml_text.dump({**KUBELET, "address": machine.address}),
        SCHEDULER_CONFIG: yaml_text.dump(scheduler),
    }.items():
        machine.put(path, text.encode())
    machine.run("systemctl", "enable", "--quiet", "kubelet.service")


def _start_etcd(lab: Lab, version: str) -> None:
    names = (f"{kind}-{each.name}" for each in lab.machines for kind in ("member", "node"))
    addresses = ",".join(f"IP:{each.address}" for each in lab.machines)
    archive = lab["cp-1"].run("sh", "-c", ETCD_PKI, "sh", addresses, *names).out.encode()
    for machine in lab.machines:
        own, url = f"{ETCD_SSL}/member-{machine.name}", f"https://{machine.address}"
        tls = {
            "TRUSTED_CA_FILE": f"{ETCD_SSL}/ca.pem",
            "CERT_FILE": f"{own}.pem",
            "KEY_FILE": f"{own}-key.pem",
        }
        variables = {
            "NAME": machine.name,
            "DATA_DIR": "/var/lib/etcd",
            "ELECTION_TIMEOUT": "5000",
            "HEARTBEAT_INTERVAL": "250",
            "CLIENT_CERT_AUTH": "true",
            "INITIAL_CLUSTER": ",".join(f"{each.name}=https://{each.address}:2380" for each in lab.machines),
            **dict.fromkeys(("LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS"), f"{url}:2379"),
            **dict.fromkeys(("LISTEN_PEER_URLS", "INITIAL_ADVERTISE_PEER_URLS"), f"{url}:2380"),
            **{f"{side}{name}": path for side in ("", "PEER_") for name, path in tls.items()},
        }
        machine.put("/etc/etcd.env", "".join(f"ETCD_{k}={v}\n" for k, v in variables.items()).encode())
        machine.put("/etc/systemd/system/etcd.service", ETCD_UNIT.encode())
        program = machines.executable("etcd", version).read_bytes()
        machines.of(lab.name)[machine.name].run("install", "/dev/stdin", "/usr/local/bin/etcd", stdin=program)
        machine.run("sh", "-c", START_ETCD, stdin=archive)


def _component(flags: str, **volumes: str) -> dict[str, Any]:
    pairs = (flag.split("=") for flag in f"bind-address=:: profiling=False {flags}".split())
    return {
        "extraArgs": [{"name": name, "value": value} for name, value in pairs],
        "extraVolumes": [
            {"name": name.replace("_", "-"), "hostPath": path, "mountPath": path, "readOnly": True}
            for name, path in volumes.items()
        ],
    }


def _settings(lab: Lab) -> dict[str, Any]:
    planes = _control_planes(lab)
    files = {"caFile": "ca", "certFile": "node-cp-1", "keyFile": "node-cp-1-key"}
    etcd = {field: f"{ETCD_SSL}/{name}.pem" for field, name in files.items()}
    endpoints = [f"https://{each.address}:2379" for each in lab.machines]
    server = _component(
        f"anonymous-auth=True authorization-mode=Node,RBAC apiserver-count={len(planes)} event-ttl=1h0m0s "
        "endpoint-reconciler-type=lease enable-aggregator-routing=False storage-backend=etcd3 "
        f"service-cluster-ip-range={SERVICE_SUBNET} service-node-port-range=30000-32767 "
        "kubelet-preferred-address-types=InternalDNS,InternalIP,Hostname,ExternalDNS,ExternalIP",
        usr_share_ca_certificates="/usr/share/ca-certificates",
    )
    names = ["localhost", "127.0.0.1", "lb-apiserver.kubernetes.local", *(each.address for each in planes)]
    return {
        "clusterName": "cluster.local",
        "certificatesDir": SSL,
        "controlPlaneEndpoint": f"{planes[0].address}:6443",
        "dns": {"disabled": True},
        "networking": {"podSubnet": calico.POD_SUBNET, "serviceSubnet": SERVICE_SUBNET},
        "etcd": {"local": None, "external": {"endpoints": endpoints, **etcd}},
        "apiServer": {**server, "certSANs": names},
        "controllerManager": _component(
            "allocate-node-cidrs=false configure-cloud-routes=false terminated-pod-gc-threshold=12500"
        ),
        "scheduler": _component(f"config={SCHEDULER_CONFIG}", kubescheduler_config=SCHEDULER_CONFIG),
    }


def _use_local_proxies(lab: Lab, version: str) -> None:
    """Route the API traffic of workers, including kube-proxy, through the static pod nginx-proxy."""
    cp, image = lab["cp-1"], kubeadm_cluster.read_catalog(version).image("haproxy").name
    endpoint = f"{cp.address}:6443"
    servers = "\n".join(f"  server {each.name} {each.address}:6443" for each in _control_planes(lab))
    pod = static_pod("nginx-proxy", image, "/etc/nginx/nginx.conf", "/usr/local/etc/haproxy/haproxy.cfg")
    for worker in (machine for machine in lab.machines if machine.role == "worker"):
        worker.put("/etc/nginx/nginx.conf", (HAPROXY % servers).replace("*:8443", "127.0.0.1:6443").encode())
        worker.put(f"{MANIFESTS}/nginx-proxy.yml", pod.encode())
        adoption.edit(worker, "/etc/kubernetes/kubelet.conf", endpoint, "localhost:6443")
        worker.run("systemctl", "restart", "kubelet.service")
    text = kubectl(cp, "-n", "kube-system", "get", "configmap", "kube-proxy", "-o", "yaml")
    text = text.replace(endpoint, "127.0.0.1:6443").replace('hostnameOverride: ""', "hostnameOverride: cp-1")
    kubectl(cp, "replace", "-f", "-", stdin=text.encode())
    kubectl(cp, "-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-proxy", "--wait=false")


def _deploy_dns(cp: Machine, version: str) -> None:
    """Deploy CoreDNS behind the Service `coredns`, and a DNS cache on each Node for the pods to query."""
    image = kubeadm_cluster.read_catalog(version).image("coredns").name
    addon = next(addon for addon in addons.ADDONS if addon.image == "coredns")
    objects = json.loads(json.dumps(addon.objects(ClusterSpec(), image)))
    service = next(obj for obj in objects if obj["kind"] == "Service")
    service["metadata"]["name"], service["spec"]["clusterIP"] = "coredns", DNS_SERVICE
    metadata, labels = {"name": "nodelocaldns", "namespace": "kube-system"}, {"k8s-app": "node-local-dns"}
    corefile = f".:53 {{\n bind {DNS_CACHE}\n cache 30\n forward . {DNS_SERVICE} {{\n  force_tcp\n }}\n}}\n"
    pod = yaml_text.load(static_pod("node-cache", image, "", "/conf", args=["-conf", "/conf/Corefile"]))[
        "spec"
    ]
    pod["volumes"] = [{"name": "config", "configMap": {"name": "nodelocaldns"}}]
    pod["tolerations"] = [{"operator": "Exists"}]
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    objects += [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"Corefile": corefile}},
        {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata, "spec": spec},
    ]
    kubectl(
        cp,
        "taint",
        "nodes",
        "-l",
        "node-role.kubernetes.io/control-plane",
        "node-role.kubernetes.io/control-plane-",
    )
    kubectl(cp, "apply", "-f", "-", stdin="".join(map(json.dumps, objects)).encode())
