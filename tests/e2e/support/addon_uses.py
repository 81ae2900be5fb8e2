"""For each built-in addon, a workload that shows that it works on cp-1 and worker-1."""

from __future__ import annotations

import base64
import collections
import contextlib
import functools
import json
import re
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Mapping
from urllib.parse import quote

from tests.e2e.support.addons import enable, free_addresses, opened, panels
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import apply, get, items, kubectl

IMAGE = "docker.io/library/busybox:1.37.0"
STORES = {
    "victoria-logs": ("logging", 9428, "/select/logsql/query?query=*&limit=1"),
    "victoria-metrics": ("monitoring", 8428, "/api/v1/query?query=up"),
}
"""The namespace and the port of each store, and a query that finds something."""
CLAIM = """\
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
"""
POD = f"""\
apiVersion: v1
kind: Pod
metadata: {{name: user}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: user
    image: {IMAGE}
    command: [sh, -c, "cat /data/word; echo kept >/data/word; sleep 3600"]
    volumeMounts: [{{name: data, mountPath: /data}}]
  volumes:
  - name: data
    persistentVolumeClaim: {{claimName: data}}
"""
SPINNING = f"""\
apiVersion: apps/v1
kind: Deployment
metadata: {{name: spinning}}
spec:
  selector: {{matchLabels: {{app: spinning}}}}
  template:
    metadata: {{labels: {{app: spinning}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: spinning
        image: {IMAGE}
        command: [sh, -c, "while true; do :; done"]
        resources: {{requests: {{cpu: 50m}}, limits: {{cpu: 100m}}}}
"""
WEB = f"""\
apiVersion: v1
kind: Pod
metadata: {{name: web, labels: {{app: web}}}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: {IMAGE}
    command: [sh, -c, "echo greeted >/tmp/index.html; echo a line to find; busybox httpd -f -p 8080 -h /tmp"]
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec:
  type: LoadBalancer
  selector: {{app: web}}
  ports: [{{port: 80, targetPort: 8080}}]
"""


def keeps_volumes(cp: Machine) -> None:
    """Check that a volume outlives its pod and the addon."""
    apply(cp, CLAIM)
    apply(cp, POD)
    kubectl(cp, "wait", "--for=condition=Ready", "pod/user", "--timeout=60s")
    kubectl(cp, "delete", "pod", "user")
    assert "1 volumes are kept" in cp.run("kubeboot", "addon", "disable", "local-path").err
    apply(cp, POD)
    kubectl(cp, "wait", "--for=condition=Ready", "pod/user", "--timeout=60s")
    assert kubectl(cp, "logs", "user").split() == ["kept"]
    cp.run("kubeboot", "addon", "enable", "local-path")
    refused = cp.run("kubeboot", "addon", "disable", "local-path", "--delete-volumes", check=False)
    assert (refused.code, "default/user" in refused.err) == (3, True), refused.err
    kubectl(cp, "delete", "pod", "user")


def await_metrics(cp: Machine) -> None:
    """Wait for the worker's CPU usage. `kubectl top` also lists a Node that has no metrics."""
    eventually("the worker's metrics", 90, lambda: re.search(r"worker-1 +\d+m", kubectl(cp, "top", "nodes")))


def scales(cp: Machine) -> None:
    """Check that `kubectl top` reports the worker, and that an autoscaler adds pods."""
    await_metrics(cp)
    apply(cp, SPINNING)
    kubectl(cp, "autoscale", "deployment", "spinning", "--cpu=50%", "--min=1", "--max=3")
    replicas = ("get", "deployment", "spinning", "-o", "jsonpath={.spec.replicas}")
    eventually("three replicas", 180, lambda: kubectl(cp, *replicas) == "3")
    kubectl(cp, "delete", "deployment,hpa", "spinning")


def gives_addresses(cp: Machine) -> None:
    """Check that a Service gets an address that the test host can reach."""
    apply(cp, WEB)
    kubectl(cp, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s")
    path = "jsonpath={.status.loadBalancer.ingress[0].ip}"
    eventually("an address", 60, lambda: kubectl(cp, "get", "service", "web", "-o", path))
    address = kubectl(cp, "get", "service", "web", "-o", path)
    assert address.startswith(free_addresses(cp).partition("-")[0][:-1])

    def greets() -> bool:
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}", timeout=2) as answer:
            return bool(answer.read() == b"greeted\n")
        return False

    eventually("an answer", 60, greets)
    kubectl(cp, "delete", "pod,service", "web")


def reads_the_cluster(cp: Machine) -> None:
    """Check that all targets are scraped and displayed.

    Kubelets and API servers are scraped over TLS, verified against the cluster CA.
    """
    wanted = {"apiserver": 1, "kubelet": 2, "cadvisor": 2, "node-exporter": 2, "kube-state-metrics": 1}

    def are_up(answer: str) -> bool:
        found = json.loads(answer)["data"]["result"]
        up = collections.Counter(each["metric"]["job"] for each in found if each["value"][1] == "1")
        return wanted.items() <= up.items() and up.total() == len(found)

    with opened("monitoring", cp) as page:
        eventually("all parts", 180, lambda: are_up(page.get("/prometheus/api/v1/query?query=up")))
        rules = [
            rule
            for group in json.loads(page.get("/api/v1/rules"))["data"]["groups"]
            for rule in group["rules"]
        ]
        assert len(rules) >= 10 and not any(rule.get("lastError") for rule in rules)
        for panel in panels(page):
            for query in panel["expr"]:
                assert json.loads(page.get(f"/api/v1/query?query={quote(query)}"))["status"] == "success", (
                    query
                )
        page.shows("", "Machines", "worker-1")


def finds_lines(cp: Machine) -> None:
    """Check that a pod's log output can be found by a query."""
    apply(cp, WEB)
    query = quote('"a line to find"')
    with opened("logs", cp) as page:
        eventually("the line", 120, lambda: page.get(f"/select/logsql/query?query={query}"))
        found = json.loads(page.get(f"/select/logsql/query?query={query}").splitlines()[0])
        page.shows(f"#/?query={query}", "a line to find")
    assert found["kubernetes.pod_name"] == "web"
    kubectl(cp, "delete", "pod,service", "web")


def _fetch(cp: Machine, url: str) -> str:
    """Return what the pod `web` receives from a URL, which is nothing for a refused request."""
    return kubectl(cp, "exec", "web", "--", "sh", "-c", 'timeout 4 busybox wget -q -O - "$0" || true', url)


def _pod_urls(cp: Machine, name: str) -> list[str]:
    """Return a URL with data or statistics for each of a store's pods in the pod network."""
    paths = {
        **{each: f"{port}{query}" for each, (_, port, query) in STORES.items()},
        "vlagent": "9429/metrics",
        "kube-state-metrics": "8080/metrics",
        "own-rules": "8880/api/v1/rules",
    }
    pods = items(cp, "pods", "-A", f"-lkubeboot.io/addon={name},app!=node-exporter")
    running = (pod for pod in pods if "deletionTimestamp" not in pod["metadata"])
    return [f"http://{pod['status']['podIP']}:{paths[pod['metadata']['labels']['app']]}" for pod in running]


def _require_closed(cp: Machine, name: str) -> str:
    """Check that the pod `web` reads nothing from a store or its agents, and return the Service's URL."""
    namespace, port, query = STORES[name]
    url = f"http://{get(cp, 'service', '-n', namespace, name)['spec']['clusterIP']}:{port}{query}"
    urls = (url, *_pod_urls(cp, name))
    assert len(urls) >= 3 and [each for each in urls if _fetch(cp, each)] == []
    return url


@contextlib.contextmanager
def _client(cp: Machine) -> Iterator[None]:
    apply(cp, WEB.partition("---")[0])
    kubectl(cp, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s")
    yield
    kubectl(cp, "delete", "pod", "web")


def closes_stores(cp: Machine, worker: Machine, names: Iterable[str] = tuple(STORES)) -> None:
    """Check that both machines reach each store, but a pod only once its namespace is admitted."""
    with _client(cp):
        for name in names:
            namespace, port, _ = STORES[name]
            [store] = items(cp, "pods", "-n", namespace, f"-lapp={name}")
            connect = f"exec 3<>/dev/tcp/{store['status']['podIP']}/{port}"
            for machine in (cp, worker):  # One of them connects through the pod network's tunnel.
                machine.run("timeout", "5", "bash", "-c", connect)
            url = _require_closed(cp, name)
            enable(cp, name, "--set", "allowedNamespaces=default")
            eventually("the store", 30, functools.partial(_fetch, cp, url))
            enable(cp, name, "--set", "allowedNamespaces=[]")


def requires_passwords(cp: Machine) -> None:
    """Check that a pod reads a store only with the password, and only while its namespace is allowed."""
    with _client(cp):
        for name in STORES:
            enable(cp, name, "--set", "allowedNamespaces=default")
            login = get(cp, "secret", f"{name}-login")["data"]
            user, password = (base64.b64decode(login[key]).decode() for key in ("username", "password"))
            url = _require_closed(cp, name).replace("//", f"//{user}:{password}@")
            assert _fetch(cp, url)
        enable(cp, name, "--set", "allowedNamespaces=[]")
        assert not _fetch(cp, url) and f"{name}-login" not in kubectl(cp, "get", "secrets")
    store = get(cp, "deployment", "-n", "logging", "victoria-logs")
    script = store["spec"]["template"]["spec"]["containers"][1]["command"][-1].partition("while :")[0]
    in_sidecar = ("exec", "-n", "logging", "deployment/victoria-logs", "-c", "limit", "--", "sh", "-c")
    assert json.loads(kubectl(cp, *in_sidecar, f"{script}ask list"))


USES: Mapping[str, Callable[[Machine], None]] = {
    "local-path": keeps_volumes,
    "metrics-server": scales,
    "metallb": gives_addresses,
    "victoria-metrics": reads_the_cluster,
    "victoria-logs": finds_lines,
}
