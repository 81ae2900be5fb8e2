"""The `gateway` addon on real machines: external requests by each route type, also during failures."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import socket
import ssl
import subprocess
import time

import pytest
from lablib import build, lock

from kubeboot.pki import build as pki
from kubeboot.pki import profiles
from tests.e2e.support import bare
from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import kubectl
from tests.e2e.test_etcd import power

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, addons=True),
]

SHOP = """\
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: shop}
data:
  index.html: greeted
  client: |
    #!/bin/sh
    printf 'Content-Type: text/plain\\r\\n\\r\\n%s' "$HTTP_X_FORWARDED_FOR"
  socket: |
    #!/bin/sh
    while read -r line && [ ${#line} -gt 1 ]; do :; done
    printf 'HTTP/1.1 101 Switching Protocols\\r\\nUpgrade: websocket\\r\\nConnection: Upgrade\\r\\n\\r\\n'
    exec cat
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      tolerations: [{operator: Exists, effect: NoSchedule}]
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: web
        image: docker.io/library/busybox:1.37.0
        command: [busybox, httpd, -f, -p, "8080", -h, /www]
        volumeMounts: [{name: www, mountPath: /www}]
      - name: socket
        image: docker.io/library/busybox:1.37.0
        command: [busybox, nc, -ll, -p, "8081", -e, /www/socket]
        volumeMounts: [{name: www, mountPath: /www}]
      volumes:
      - name: www
        configMap:
          name: web
          defaultMode: 0755
          items:
          - {key: index.html, path: index.html}
          - {key: client, path: cgi-bin/client}
          - {key: socket, path: socket}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: socket, port: 81, targetPort: 8081}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  ingressClassName: contour
  tls: [{hosts: [ingress.example.com], secretName: ingress}]
  rules:
  - host: ingress.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /socket, pathType: Prefix, backend: {service: {name: web, port: {number: 81}}}}
"""
"""Pods on each machine that serve a page, the client's address and a WebSocket echo."""
ROUTES = """\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{name: contour, namespace: projectcontour}]
  hostnames: [route.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
  - matches: [{path: {value: /socket}}]
    backendRefs: [{name: web, port: 81}]
---
apiVersion: projectcontour.io/v1
kind: HTTPProxy
metadata: {name: web, namespace: shop}
spec:
  virtualhost: {fqdn: proxy.example.com}
  routes: [{services: [{name: web, port: 80}]}]
"""
GRPC = """\
apiVersion: v1
kind: Pod
metadata: {name: grpc, namespace: shop, labels: {app: grpc}}
spec:
  nodeName: cp-1
  terminationGracePeriodSeconds: 0
  containers:
  - name: etcd
    image: IMAGE
    command: [etcd, --data-dir=/tmp/data, "--listen-client-urls=http://0.0.0.0:2379",
              "--advertise-client-urls=http://0.0.0.0:2379"]
---
apiVersion: v1
kind: Service
metadata: {name: grpc, namespace: shop}
spec:
  selector: {app: grpc}
  ports: [{port: 2379}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: grpc, namespace: shop}
spec:
  parentRefs: [{name: contour, namespace: projectcontour, sectionName: http}]
  rules: [{backendRefs: [{name: grpc, port: 2379}]}]
"""
"""etcd serves as the gRPC backend, because the machines already have its image."""
HOSTS = ("ingress.example.com", "route.example.com")
"""The hosts that have a certificate. Each Secret is named after the first label of its host."""


@pytest.fixture(scope="module")
def cluster(lab: Lab) -> Machine:
    """Create a cluster of one control plane and two workers, with the `hardened` profile."""
    cp = lab["cp-1"]
    cp.run("kubeboot", "init", "--profile", "hardened")
    join = cp.run("kubeboot", "token", "create", "--print-join-command").out.split()
    for worker in ("worker-1", "worker-2"):
        lab[worker].run(*join)
    return cp


@pytest.fixture(scope="module")
def authority() -> pki.KeyPair:
    return bare.authority("shop")


def give_certificate(cp: Machine, authority: pki.KeyPair, host: str) -> None:
    """Put a new certificate for this host into its Secret."""
    pair = bare.issue(authority, profiles.Profile(host, usages=profiles.SERVER, names=(host,)))
    data = {"tls.crt": pair.certificate.decode(), "tls.key": pair.key.decode()}
    meta = {"name": host.partition(".")[0], "namespace": "shop"}
    secret = {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": meta}
    kubectl(cp, "apply", "-f", "-", stdin=json.dumps({**secret, "stringData": data}).encode())


def get(place: str, host: str, path: str = "/", authority: pki.KeyPair | None = None) -> str:
    """Return the response to a request from outside the cluster. Use HTTPS if a CA is given."""
    address, _, port = place.partition(":")
    connection = http.client.HTTPConnection(address, int(port or 80), timeout=2)
    if authority:
        context = ssl.create_default_context(cadata=authority.certificate.decode())
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        connection = _Named(address, int(port or 443), host, context)
    with contextlib.closing(connection):
        connection.request("GET", path, headers={"Host": host})
        answer = connection.getresponse()
        return f"{answer.status} {answer.read().decode().strip()}"


class _Named(http.client.HTTPSConnection):
    """An HTTPS connection to an IP address, for a host name that is not in DNS."""

    def __init__(self, address: str, port: int, host: str, context: ssl.SSLContext) -> None:
        super().__init__(address, port, timeout=2, context=context)
        self._host, self._tls = host, context

    def connect(self) -> None:
        http.client.HTTPConnection.connect(self)
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=self._host)


def answers(place: str, host: str, path: str = "/", authority: pki.KeyPair | None = None) -> str:
    """Return the response as `get` does, or the error message."""
    try:
        return get(place, host, path, authority)
    except OSError as error:
        return f"{type(error).__name__}: {error}"


def echo(place: str, host: str) -> str:
    """Send a line through a WebSocket and return the reply."""
    address, _, port = place.partition(":")
    with socket.create_connection((address, int(port or 80)), timeout=5) as connection:
        lines = (
            "GET /socket HTTP/1.1",
            f"Host: {host}",
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
        )
        connection.sendall(("\r\n".join(lines) + "\r\n\r\n").encode())
        answer = connection.makefile("rb")
        status = answer.readline().decode().split()[1]
        while answer.readline().strip():
            pass
        if status != "101":
            return status
        connection.sendall(b"to and fro\n")
        return answer.readline().decode().strip()


def enable(cp: Machine, *options: str) -> tuple[str, ...]:
    """Enable the addon, and return the gateway addresses that the command prints, HTTP first."""
    done = cp.run("kubeboot", "addon", "enable", "gateway", *options, "-o", "json")
    found = json.loads(done.out.splitlines()[-1])["addresses"]
    return tuple(each.partition("://")[2] for each in found)


def test_every_kind_of_route_is_served_from_outside(cluster: Machine, authority: pki.KeyPair) -> None:
    kubectl(cluster, "apply", "-f", "-", stdin=SHOP.encode())
    for host in HOSTS:
        give_certificate(cluster, authority, host)
    places = enable(cluster, "--set", "certificates={route.example.com: shop/route}")
    assert len(places) == 6, "two ports of three Nodes"
    kubectl(cluster, "apply", "-f", "-", stdin=ROUTES.encode())
    for host in (*HOSTS, "proxy.example.com"):
        eventually(host, 30, lambda host=host: answers(places[0], host) == "200 greeted")
    for host in HOSTS:
        eventually(host, 30, lambda host=host: answers(places[1], host, "/", authority) == "200 greeted")
    again = cluster.run("kubeboot", "addon", "enable", "contour", "-o", "json").out.splitlines()[-1]
    assert json.loads(again)["changed"] == 0
    assert ill(cluster) == []


def test_websockets_and_grpc_are_proxied(cluster: Machine) -> None:
    place = enable(cluster)[0]
    for host in HOSTS:
        assert echo(place, host) == "to and fro", host
    locked = lock.load()
    kubectl(cluster, "apply", "-f", "-", stdin=GRPC.replace("IMAGE", locked.images["etcd"].name).encode())
    client = build.executables(locked, "etcdctl")["etcdctl"]

    def call(*argv: str) -> str:
        command = (client, f"--endpoints=http://{place}", "--command-timeout=2s", *argv)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    eventually("an answer by gRPC", 60, lambda: call("put", "word", "kept") == "OK")
    assert call("get", "word", "--print-value-only") == "kept"
    kubectl(cluster, "delete", "grpcroute,service,pod", "grpc", "-n", "shop")


def test_an_ingress_gets_its_certificate_from_cert_manager(cluster: Machine) -> None:
    place = enable(cluster)[1]
    cluster.run("kubeboot", "addon", "enable", "cert-manager")
    later = SHOP[SHOP.rindex("---\n") :].replace("name: web, namespace", "name: own, namespace", 1)
    later = later.replace("ingress.example.com", "own.example.com").replace(
        "secretName: ingress", "secretName: own"
    )
    kubectl(cluster, "apply", "-f", "-", stdin=later.encode())
    kubectl(cluster, "annotate", "ingress", "own", "-n", "shop", "cert-manager.io/cluster-issuer=cluster")
    path = "jsonpath={.data.ca\\.crt}"
    found = kubectl(cluster, "get", "secret", "cluster", "-n", "cert-manager", "-o", path)
    authority = pki.KeyPair(base64.b64decode(found), b"")
    eventually("HTTPS", 30, lambda: answers(place, "own.example.com", "/", authority) == "200 greeted")
    assert (
        json.loads(
            cluster.run("kubeboot", "addon", "enable", "cert-manager", "-o", "json").out.splitlines()[-1]
        )["changed"]
        == 0
    )
    assert ill(cluster) == []
    cluster.run("kubeboot", "addon", "disable", "cert-manager")
    assert answers(place, "own.example.com", "/", authority) == "200 greeted", "the certificate stays"
    kubectl(cluster, "delete", "namespace", "cert-manager")
    kubectl(cluster, "delete", "ingress", "own", "-n", "shop")
    cluster.run("kubeboot", "addon", "disable", "cert-manager")
    assert "cert-manager" not in kubectl(cluster, "get", "customresourcedefinitions,namespaces", "-o", "name")


def test_with_metallb_the_gateway_gets_an_address_and_pods_see_the_client_ip(cluster: Machine) -> None:
    network = cluster.address.rpartition(".")[0]
    cluster.run("kubeboot", "addon", "enable", "metallb", "--set", f"addresses=[{network}.200-{network}.209]")
    place = enable(cluster)[0]
    assert place.startswith(f"{network}.20")
    eventually("an answer", 30, lambda: answers(place, "route.example.com") == "200 greeted")
    assert get(place, "route.example.com", "/cgi-bin/client") == f"200 {network}.1"


def test_a_new_certificate_is_served_without_a_restart(cluster: Machine) -> None:
    place, other = enable(cluster)[1], bare.authority("another")
    for host in HOSTS:
        give_certificate(cluster, other, host)
        eventually(host, 10, lambda host=host: answers(place, host, "/", other) == "200 greeted")


def test_envoy_keeps_serving_while_contour_is_paused(cluster: Machine, lab: Lab) -> None:
    place = enable(cluster)[0]
    for machine in lab.machines:
        machine.run("pkill", "-STOP", "-f", "^contour serve")
    later = ROUTES.partition("---")[0].replace("name: web, namespace", "name: later, namespace")
    later = later.replace("route.example.com", "later.example.com")
    kubectl(cluster, "apply", "-f", "-", stdin=later.encode())
    time.sleep(3)
    assert answers(place, "route.example.com") == "200 greeted"
    assert answers(place, "later.example.com").startswith("404")
    for machine in lab.machines:
        machine.run("pkill", "-CONT", "-f", "^contour serve")
    eventually("the later route", 30, lambda: answers(place, "later.example.com") == "200 greeted")


def test_the_address_moves_when_its_machine_dies(cluster: Machine, lab: Lab) -> None:
    place = enable(cluster)[0]
    path = "jsonpath={.items[0].status.node}"
    node = kubectl(cluster, "get", "servicel2statuses", "-n", "metallb-system", "-o", path)
    power(lab, "kill", node)
    try:
        took = eventually("another Node", 60, lambda: answers(place, "route.example.com") == "200 greeted")
        print(f"the address answers {took:.0f} s after {node} has died")
    finally:
        power(lab, "start", node)
    eventually("all Nodes", 120, lambda: "NotReady" not in kubectl(cluster, "get", "nodes"))


def test_routes_outlive_the_addon(cluster: Machine) -> None:
    cluster.run("kubeboot", "addon", "disable", "gateway")
    assert kubectl(cluster, "get", "httproute", "-n", "shop", "web", "-o", "name")
    place = enable(cluster)[0]
    eventually("an answer", 30, lambda: answers(place, "route.example.com") == "200 greeted")


def test_disabling_the_addon_without_routes_removes_its_crds_and_namespace(cluster: Machine) -> None:
    kubectl(cluster, "delete", "namespace", "shop")
    cluster.run("kubeboot", "addon", "disable", "gateway")
    assert "projectcontour" not in kubectl(
        cluster, "get", "customresourcedefinitions,namespaces", "-o", "name"
    )
