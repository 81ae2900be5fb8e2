"""Findings about the user-managed parts of a cluster, for the plans of an adoption and an upgrade."""

from __future__ import annotations

import re
from collections.abc import Iterator

from kubeboot.base.quoting import arg
from kubeboot.config import endpoint, versions
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.preflight.model import Finding
from kubeboot.preflight.other_clusters import STATIC_PODS

MAX_PROXY_SKEW = 3
"""How many minor versions kube-proxy may be behind the API servers, per the version skew policy."""
_DNS_CACHES = ("nodelocaldns", "node-local-dns")
_LOCAL_SERVER = re.compile(r"server: (https://(?:127\.0\.0\.1|localhost|\[::1\]):(\d+))")


def find_for_adoption(api: ApiView, spec: ClusterSpec) -> Iterator[Finding]:
    """Report the parts that kubeboot can never take over."""
    if spec.etcd.external is not None:
        yield Finding(
            "ExternalEtcd",
            f"etcd at {', '.join(spec.etcd.external.endpoints)} stays unchanged and user-managed; kubeboot "
            "does not upgrade it, back it up or renew its certificates",
            "back up its data with `etcdctl snapshot save` before the adoption",
            "warning",
        )
    yield from _name_parts(list(_node_services(api)))
    yield from find_local_proxy(api, spec)


def find_for_upgrade(api: ApiView, spec: ClusterSpec, source: str, target: str) -> Iterator[Finding]:
    """Report the parts that an upgrade leaves out. `target` is the final version of the upgrade."""
    managed = {"the pod network": spec.networking.traits.is_managed, "the cluster DNS": spec.dns.managed}
    yield from _name_parts([*(name for name, is_own in managed.items() if not is_own), *_node_services(api)])
    if not spec.networking.kube_proxy:
        yield from _find_proxy_skew(api, source, target)


def _name_parts(parts: list[str]) -> Iterator[Finding]:
    if parts:
        yield Finding(
            "UnmanagedParts",
            f"kubeboot does not manage or upgrade these components: {', '.join(parts)}",
            "before each upgrade, check that they support the new version of Kubernetes",
            "warning",
        )


def _node_services(api: ApiView) -> Iterator[str]:
    yield from (
        f"DaemonSet {name}" for name in _DNS_CACHES if api.get("apps/v1", "DaemonSet", name, KUBE_SYSTEM)
    )
    names = set(api.list("v1", "Pod", KUBE_SYSTEM, keep=_static_pod_name)) - {"", *STATIC_PODS}
    yield from (f"the static pod {name}" for name in sorted(names))


def _static_pod_name(pod: Object) -> str:
    """Return the static pod's name for a mirror pod, or else an empty string."""
    if "kubernetes.io/config.mirror" not in (pod["metadata"].get("annotations") or {}):
        return ""
    return str(pod["metadata"]["name"]).removesuffix(f"-{pod['spec'].get('nodeName')}")


def _find_proxy_skew(api: ApiView, source: str, target: str) -> Iterator[Finding]:
    workload, wanted = api.get("apps/v1", "DaemonSet", "kube-proxy", KUBE_SYSTEM), versions.parse(target)
    if workload is None or wanted is None:
        return
    containers = workload["spec"]["template"]["spec"]["containers"]
    container = next((each for each in containers if each["name"] == "kube-proxy"), containers[0])
    image = re.match(r"([^@]+):v?1\.(\d+)\.", container["image"])
    command = (
        f"kubectl -n {KUBE_SYSTEM} set image daemonset/kube-proxy "
        f"{arg(container['name'])}={arg(image[1]) if image else 'IMAGE'}"
    )
    stays = f"kube-proxy is not managed by kubeboot and stays at {container['image']}"
    if image and wanted.minor - int(image[2]) > MAX_PROXY_SKEW:
        hint = f"first run: {command}:{arg(source)}"
        if not versions.is_other_minor(source, f"v1.{image[2]}.0"):
            hint = f"upgrade to 1.{int(image[2]) + MAX_PROXY_SKEW} first, then: {command}:VERSION"
        message = f"{stays}, which is more than {MAX_PROXY_SKEW} minor versions older than {target}"
        yield Finding("KubeProxyTooOld", message, hint)
    elif not image or int(image[2]) < wanted.minor:
        yield Finding("KubeProxy", stays, f"after the upgrade: {command}:{arg(target)}", "warning")


def find_local_proxy(api: ApiView, spec: ClusterSpec) -> Iterator[Finding]:
    """Report kubespray's kube-proxy, which reaches the API through a static pod that new workers lack."""
    if spec.networking.kube_proxy:
        return
    data = (api.get("v1", "ConfigMap", "kube-proxy", KUBE_SYSTEM) or {}).get("data") or {}
    server = _LOCAL_SERVER.search(data.get("kubeconfig.conf", ""))
    if server and int(server[2]) != spec.load_balancer.port:
        yield Finding(
            "KubeProxyServer",
            f"your kube-proxy reaches the API at {server[1]}, through a proxy that new workers do not get",
            f"once the cluster is adopted, set `server: {endpoint.worker_api_url(spec)}` with `kubectl -n "
            f"{KUBE_SYSTEM} edit configmap kube-proxy`",
            "warning",
        )
