"""Backends and routes for the `gateway` addon, and clients outside the cluster."""

from __future__ import annotations

import base64
import http.client
import json
import socket
import ssl

from kubeboot.pki import build as pki
from kubeboot.pki import profiles
from tests.e2e.support import addons, bare
from tests.e2e.support.harness import Machine, eventually, repeatedly
from tests.e2e.support.kube import apply, get, kubectl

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
_WORKLOADS = (
    ("projectcontour", "deployment/contour-controller"),
    ("projectcontour", "daemonset/contour"),
    ("kube-system", "daemonset/gateway-addresses"),
)
HOSTS = ("ingress.example.com", "route.example.com")
"""The hosts that have a certificate. Each Secret is named after the first label of its host."""


def give_certificate(cp: Machine, authority: pki.KeyPair, host: str) -> None:
    """Put a new certificate for this host into its Secret."""
    pair = bare.issue(authority, profiles.Profile(host, usages=profiles.SERVER, names=(host,)))
    data = {"tls.crt": pair.certificate.decode(), "tls.key": pair.key.decode()}
    meta = {"name": host.partition(".")[0], "namespace": "shop"}
    secret = {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": meta}
    apply(cp, json.dumps({**secret, "stringData": data}))


def cluster_issuer(cp: Machine) -> bytes:
    """Return the certificate of cert-manager's CA, which users import into their browsers."""
    return base64.b64decode(get(cp, "secret", "cluster", "-n", "cert-manager")["data"]["ca.crt"])


def answers(place: str, host: str, path: str = "/", authority: bytes = b"") -> str:
    """Return the status and body of a response, or the error. Use HTTPS if a CA certificate is given."""
    address, _, port = place.partition(":")
    connection = http.client.HTTPConnection(address, int(port or (443 if authority else 80)), timeout=5)
    try:
        connection.connect()
        if authority:
            context = ssl.create_default_context(cadata=authority.decode())
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
        connection.request("GET", path, headers={"Host": host})
        answer = connection.getresponse()
        return f"{answer.status} {answer.read().decode().strip()}"
    except (OSError, http.client.HTTPException) as error:
        return f"{type(error).__name__}: {error}"
    finally:
        connection.close()


def await_greeting(place: str, host: str = "route.example.com", authority: bytes = b"") -> float:
    return eventually(host, 60, lambda: answers(place, host, "/", authority) == "200 greeted")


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
    return tuple(url.partition("://")[2] for url in addons.enable(cp, "gateway", *options)["addresses"])


def node_addresses(cp: Machine) -> set[str]:
    """Return the addresses that the option `nodeAddresses` has published."""
    status = get(cp, "service", "envoy-nodes", "-n", "projectcontour")["status"]
    return {each["ip"] for each in status["loadBalancer"].get("ingress", ())}


def assert_client_address_is_kept(cp: Machine, address: str) -> None:
    """Check that a pod sees this computer's address in a request to port 80 of `address`."""
    apply(cp, SHOP.replace("replicas: 3", "replicas: 1"))
    await_greeting(address, "ingress.example.com")
    with socket.create_connection((address, 80), timeout=5) as connection:
        client = connection.getsockname()[0]
    assert answers(address, "ingress.example.com", "/cgi-bin/client") == f"200 {client}"
    kubectl(cp, "delete", "namespace", "shop", "--wait=false")


def assert_rollout_is_uninterrupted(cp: Machine, address: str, host: str, authority: bytes) -> None:
    """Replace all pods of a gateway with `nodeAddresses`, and check that no request to port 443 fails."""

    def pods() -> set[str]:
        return set(kubectl(cp, "get", "pods", "-A", "-l", "kubeboot.io/addon=gateway", "-o", "name").split())

    old, responses = pods(), list[str]()
    with repeatedly(lambda: responses.append(answers(address, host, "/", authority)), 0.02):
        for namespace, name in _WORKLOADS:
            kubectl(cp, "rollout", "restart", "-n", namespace, name)
            kubectl(cp, "rollout", "status", "-n", namespace, name, "--timeout=120s")
        eventually("the old pods to end", 60, lambda: not old & pods())
    print(f"{len(responses)} requests during the gateway's rollout")
    assert responses
    assert [each for each in responses if not each.startswith("200")] == []
