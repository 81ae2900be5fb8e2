"""Random edits of a kubeadm cluster. Each can read its own effect back, without kubeboot's comparison."""

from __future__ import annotations

import dataclasses
import functools
import random
from collections.abc import Callable
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.node import kernel
from kubeboot.config.patches import json_patch
from tests.fakes.api import copied
from tests.fakes.kubeadm_site import COMPONENTS, DROP_IN, UNIT, KubeadmSite

Path = tuple[Any, ...]
"""A path of field names. In a list, a name selects the item with that name."""


@dataclasses.dataclass(frozen=True)
class Edit:
    """One edit. If adoption changes the value that `read` returns, a plan line must contain all `words`."""

    words: tuple[str, ...]
    read: Callable[[], object]


_CONTAINER: dict[Path, object] = {
    ("livenessProbe",): {"exec": {"command": ["true"]}, "periodSeconds": 7},
    ("livenessProbe", "failureThreshold"): 17,
    ("readinessProbe", "timeoutSeconds"): 9,
    ("startupProbe", "failureThreshold"): 60,
    ("imagePullPolicy",): "Always",
    ("image",): "registry.example/own:v1",
    ("resources", "limits", "memory"): "3Gi",
    ("securityContext",): {"privileged": True, "runAsGroup": 5},
    ("lifecycle", "preStop"): {"sleep": {"seconds": 5}},
    ("ports",): [{"containerPort": 7000, "name": "debug"}],
    ("env", "GOGC"): {"name": "GOGC", "value": "50"},
    ("workingDir",): "/srv",
}
_POD: dict[Path, object] = {
    ("metadata", "labels", "team"): "platform",
    ("metadata", "annotations", "prometheus.io/scrape"): "true",
    ("spec", "priorityClassName"): "own",
    ("spec", "securityContext", "seccompProfile", "type"): "Unconfined",
    ("spec", "dnsConfig"): {"searches": ["corp.example"]},
    ("spec", "hostAliases"): [{"ip": "192.0.2.7", "hostnames": ["oidc"]}],
    ("spec", "tolerations"): [{"key": "own", "operator": "Exists"}],
    ("spec", "nodeSelector", "pool"): "infra",
    ("spec", "containers", "sidecar"): {"name": "sidecar", "image": "sidecar"},
}
_WORKLOADS = (
    ("Deployment", "coredns"),
    ("Deployment", "coredns"),
    ("DaemonSet", "kube-proxy"),
    ("DaemonSet", "kube-flannel-ds"),
)
_OBJECTS: tuple[tuple[str, str, Path, object], ...] = (
    ("Namespace", "default", ("metadata", "labels", "istio-injection"), "enabled"),
    ("Namespace", "kube-flannel", ("metadata", "labels", "pod-security.kubernetes.io/warn"), "baseline"),
    ("ServiceAccount", "coredns", ("imagePullSecrets",), [{"name": "mirror"}]),
    ("Service", "kube-dns", ("spec", "type"), "LoadBalancer"),
    ("Service", "kube-dns", ("spec", "selector", "k8s-app"), "own-dns"),
    ("Service", "kube-dns", ("metadata", "annotations", "prometheus.io/scrape"), "false"),
    ("ConfigMap", "coredns", ("data", "zone.db"), "records"),
    ("ClusterRole", "system:coredns", ("rules",), [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]),
    ("ClusterRoleBinding", "kubeadm:get-nodes", ("subjects",), [{"kind": "Group", "name": "own"}]),
    ("Deployment", "coredns", ("spec", "strategy"), {"type": "Recreate"}),
    ("Deployment", "coredns", ("metadata", "annotations", "owner"), "platform"),
    ("Node", "cp-1", ("metadata", "labels", "node.kubernetes.io/exclude-from-external-load-balancers"), None),
    ("Node", "cp-1", ("spec", "taints"), None),
    ("Node", "w-1", ("spec", "taints"), [{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]),
    ("Node", "w-1", ("metadata", "labels", "rack"), "7"),
)
_KUBELET: dict[Path, object] = {
    ("maxPods",): 42,
    ("serializeImagePulls",): True,
    ("serverTLSBootstrap",): False,
    ("syncFrequency",): "30s",
    ("readOnlyPort",): 10255,
    ("registryPullQPS",): 0,
    ("resolvConf",): "",
    ("enforceNodeAllocatable",): [],
    ("clusterDNS",): ["169.254.20.10"],
    ("makeIPTablesUtilChains",): False,
    ("authentication", "anonymous", "enabled"): True,
    ("evictionHard",): {"memory.available": "1Gi"},
    ("featureGates", "KubeletCrashLoopBackOffMax"): False,
}
_PROXY: dict[Path, object] = {
    ("mode",): "ipvs",
    ("oomScoreAdj",): 0,
    ("bindAddress",): "192.0.2.1",
    ("metricsBindAddress",): "0.0.0.0:10249",
    ("healthzBindAddress",): "127.0.0.1:10256",
    ("iptables", "masqueradeAll"): True,
    ("iptables", "masqueradeBit"): 0,
    ("clusterCIDR",): "",
}
_FLAGS = (
    "--max-pods=43",
    "--v=3",
    "--eviction-hard=nodefs.available<5%",
    "--system-reserved=cpu=1,memory=1Gi",
)
_UNIT_LINES = (
    "LimitNOFILE=4321",
    "RestartSec=3",
    "ExecStartPre=/sbin/swapoff -a",
    "Environment=HTTPS_PROXY=proxy",
)


def _child(parent: Any, name: Any) -> Any:
    if isinstance(parent, list):
        return next((item for item in parent if item.get("name") == name), None)
    return (parent or {}).get(name)


def get(document: Any, path: Path) -> Any:
    return functools.reduce(_child, path, document)


def put(document: Any, path: Path, value: object) -> None:
    """Set the field at `path`. A value of None removes the field."""
    for name in path[:-1]:
        if _child(document, name) is None:
            document[name] = [] if name == "env" else {}
        document = _child(document, name)
    if isinstance(document, list):
        document[:] = [*(item for item in document if item["name"] != path[-1]), copied(value)]
    elif value is None:
        document.pop(path[-1], None)
    else:
        document[path[-1]] = copied(value)


def manifest_path(component: str) -> str:
    return f"/etc/kubernetes/manifests/{component}.yaml"


def read_manifest(site: KubeadmSite, component: str) -> Any:
    return yaml_text.load(site.text("cp-1", manifest_path(component)))


def read_kubelet(site: KubeadmSite, machine: str) -> Any:
    """Return the kubelet's configuration merged with its drop-ins."""
    names = sorted(site.hosts[machine].listdir(kubelet_service.CONFIG_DIR))
    paths = (kubelet_service.CONFIG, *(f"{kubelet_service.CONFIG_DIR}/{name}" for name in names))
    return functools.reduce(json_patch.merge, (yaml_text.load(site.text(machine, path)) for path in paths))


def _edit_pod(pod: Any, draw: random.Random) -> tuple[str, Callable[[Any], object]]:
    """Edit the pod at random. Return a keyword for the edit and a function that reads it from a pod."""
    container = pod["spec"]["containers"][0]
    main = ("spec", "containers", container["name"])
    kind = draw.choice(("pod", "container", "container", "removal", "volume", "flag"))
    if kind == "flag":
        words = container.get("args") or container["command"]
        removable = [word for word in words if word.startswith(("--leader", "--enable", "--ip-m", "--snap"))]
        flag = draw.choice((*removable, "--log-level=warn" if main[2] == "etcd" else "--v=4"))
        words.remove(flag) if flag in words else words.append(flag)
        return flag.partition("=")[0], lambda now: flag in str(get(now, main))
    if kind == "volume":
        name = f"own-{draw.randrange(1000)}"
        options = draw.choice(({}, {"subPath": "part"}, {"mountPropagation": "HostToContainer"}))
        source = draw.choice(({"emptyDir": {}}, {"hostPath": {"path": f"/srv/{name}", "type": "Directory"}}))
        container["volumeMounts"].append({"name": name, "mountPath": f"/{name}", **options})
        pod["spec"]["volumes"].append({"name": name, **source})
        return name, lambda now: (
            get(now, (*main, "volumeMounts", name)),
            get(now, ("spec", "volumes", name)),
        )
    path, value = draw.choice(list((_POD if kind == "pod" else _CONTAINER).items()))
    if kind == "removal":
        path, value = (draw.choice(("livenessProbe", "readinessProbe", "resources")),), None
    whole = path if kind == "pod" else (*main, *path)
    put(pod, whole, value)
    return path[-1], lambda now: get(now, whole)


def static_pod(site: KubeadmSite, draw: random.Random) -> Edit:
    component = draw.choice(COMPONENTS)
    with site.editing_file("cp-1", manifest_path(component)) as pod:
        word, read = _edit_pod(pod, draw)
    return Edit((component, word), lambda: read(read_manifest(site, component)))


def workload(site: KubeadmSite, draw: random.Random) -> Edit:
    kind, name = draw.choice(_WORKLOADS)
    with site.editing(kind, name) as obj:
        word, read = _edit_pod(obj["spec"]["template"], draw)
    return Edit((name, word), lambda: read(site.find(kind, name)["spec"]["template"]))


def selector(site: KubeadmSite, draw: random.Random) -> Edit:
    kind, name = draw.choice(_WORKLOADS)
    with site.editing(kind, name) as obj:
        for labels in (("selector", "matchLabels"), ("template", "metadata", "labels")):
            put(obj, ("spec", *labels, "instance"), "own")
    return Edit((name, "selector"), lambda: site.find(kind, name)["spec"]["selector"])


def api_object(site: KubeadmSite, draw: random.Random) -> Edit:
    kind, name, path, value = draw.choice(_OBJECTS)
    with site.editing(kind, name) as obj:
        put(obj, path, value)
    return Edit((name, path[-1]), lambda: get(site.find(kind, name), path))


def proxy_field(site: KubeadmSite, draw: random.Random) -> Edit:
    path, value = draw.choice(list(_PROXY.items()))
    with site.editing("ConfigMap", "kube-proxy") as obj:
        config = yaml_text.load(obj["data"]["config.conf"])
        put(config, path, value)
        obj["data"]["config.conf"] = yaml_text.dump(config)
    return Edit(
        path, lambda: get(yaml_text.load(site.find("ConfigMap", "kube-proxy")["data"]["config.conf"]), path)
    )


def kubelet_field(site: KubeadmSite, draw: random.Random) -> Edit:
    machine, (path, value) = draw.choice(list(site.hosts)), draw.choice(list(_KUBELET.items()))
    with site.editing_file(machine, kubelet_service.CONFIG) as config:
        put(config, path, value)
    return Edit((machine, *path), lambda: get(read_kubelet(site, machine), path))


def kubelet_flag(site: KubeadmSite, draw: random.Random) -> Edit:
    machine, flag = draw.choice(list(site.hosts)), draw.choice(_FLAGS)
    path = draw.choice((DROP_IN, kubelet_service.FLAGS, *kubelet_service.ENVIRONMENT_FILES))
    text = site.text(machine, path) or 'KUBELET_EXTRA_ARGS=""\n'
    if path == DROP_IN:
        site.write(
            machine, path, text.replace(" $KUBELET_EXTRA", f" {flag.replace('%', '%%')} $KUBELET_EXTRA")
        )
    else:
        site.write(machine, path, text.replace('="', f'="{flag} '))
    return Edit((machine, flag.partition("=")[0]), lambda: flag in site.kubelet_command(machine))


def unit_line(site: KubeadmSite, draw: random.Random) -> Edit:
    machine, line = draw.choice(list(site.hosts)), draw.choice(_UNIT_LINES)
    path = draw.choice((UNIT, DROP_IN, "/etc/systemd/system/kubelet.service.d/20-own.conf"))
    site.write(machine, path, f"{site.text(machine, path)}[Service]\n{line}\n")
    name, systemd = line.rpartition("=")[0], site.hosts[machine].systemd
    return Edit(
        (machine, name),
        lambda: [each for each in systemd.loaded[kubelet_service.UNIT] if each.startswith(name)][-1:],
    )


def sysctl(site: KubeadmSite, draw: random.Random) -> Edit:
    machine, key = draw.choice(list(site.hosts)), draw.choice(kernel.SETTINGS).key
    site.hosts[machine].set_sysctl(key, draw.choice(("0", "1", "99999999")))
    return Edit((machine, key), lambda: site.hosts[machine].sysctl(key))


KINDS = (
    *[static_pod] * 5,
    *[kubelet_field, api_object, workload] * 2,
    selector,
    proxy_field,
    kubelet_flag,
    unit_line,
    sysctl,
)
