"""The changes that an adoption intends, each with its reason. `adopt --dry-run` prints those that apply.

Most rules specify the value that kubeadm or flannel's manifest sets for a field. A field with any other value
was changed by the user, so no rule allows changing it.
"""

from __future__ import annotations

import re

from kubeboot.config.node import RESOLVED_RESOLV_CONF
from kubeboot.config.versions import numbers
from kubeboot.operations.adopt.comparison.differences import ADDED, Difference, Rule, always, was

PODS, ETCD = "static pod *", "static pod etcd"
COREDNS, PROXY = "Deployment kube-system/coredns", "DaemonSet kube-system/kube-proxy"
FLANNEL, FLANNEL_CONFIG = "DaemonSet kube-flannel/kube-flannel-ds", "ConfigMap kube-flannel/kube-flannel-cfg"
PROXY_CONFIG = "ConfigMap kube-system/kube-proxy"
KUBELET_FLAGS, KUBELET_CONFIG, KUBELET_UNIT = "kubelet flags", "kubelet configuration", "kubelet.service"
SYSCTLS, FILES, NODE, NEW_OBJECTS = "sysctls", "files", "Node", "new objects"
PERMISSIONS = "permissions"
"""The field that differs if a file has the right content, but another mode or owner."""

_ADDONS = f"{COREDNS}|{PROXY}|{FLANNEL}"
_LINUX = [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}]}]
_PROBE_PORTS = ("probe-port", "liveness-probe", "readiness-probe", "healthz")
_RELEASE = re.compile(r"(.+):v?(\d+\.\d+\.\d+)(?:-\d+)?")


def _is_no_older_release(image: Difference) -> bool:
    old, new = (_RELEASE.fullmatch(str(each)) for each in (image.before, image.after))
    if old is None or new is None or old[1] != new[1]:
        return False
    return numbers(old[2]) <= numbers(new[2])


def _is_same_repository(image: Difference) -> bool:
    return str(image.before).rpartition(":")[0] == str(image.after).rpartition(":")[0]


def _only_names_probe_ports(ports: Difference) -> bool:
    old, new = (each if isinstance(each, list) else [] for each in (ports.before, ports.after))
    return old == [port for port in new if port.get("name") not in _PROBE_PORTS]


def _is_no_revoked_permission(created: Difference) -> bool:
    """kubeadm's own RBAC objects are missing only if a user has deleted them, except for a recent one."""
    return "kubeadm:" not in created.field or created.field.endswith("kubeadm:apiserver-kubelet-client")


# fmt: off
CHANGES = (
    Rule("kubeboot installs the releases that it has pinned and can upgrade", f"{ETCD}|{COREDNS}|{FLANNEL}", {
        "containers.etcd.image": _is_same_repository,
        "containers.coredns.image|containers.kube-flannel.image": _is_no_older_release,
    }),
    Rule("system pods run with only the privileges that they need", f"{PODS}|{_ADDONS}", {
        "containers.kube-*.securityContext|containers.etcd.securityContext": ADDED,
        "containers.kube-proxy.securityContext.privileged": was(True),
        "containers.kube-proxy.securityContext.capabilities.add": was(["NET_ADMIN", "NET_RAW"]),
        "containers.kube-flannel.securityContext.privileged": was(False),
        "*Mounts./var/lib/kube-proxy.readOnly|*Mounts./etc/kube-flannel.readOnly": ADDED,
    }),
    Rule("system pods run with only the privileges that they need", f"{_ADDONS}|ClusterRole flannel", {
        "securityContext.seccompProfile": ADDED,
        "volumes.lib-modules|*.volumeMounts./lib/modules|rules.get pods|rules.* clustercidrs": always,
        "volumes.xtables-lock|*.volumeMounts./run/xtables.lock": lambda mount: mount.after is None,
    }),
    Rule("probes detect sooner that a pod has started", f"{PODS}|{COREDNS}", {
        "*.startupProbe.failureThreshold": was(24),
        "*.startupProbe.initialDelaySeconds|*.startupProbe.periodSeconds": was(10),
        "containers.coredns.startupProbe": ADDED,
        "containers.coredns.readinessProbe.periodSeconds": was(10),
        "containers.coredns.readinessProbe.failureThreshold": was(3),
        "containers.*.ports": _only_names_probe_ports,
        "*Probe.httpGet.port": lambda port: str(port.after).endswith(f"={port.before}"),
    }),
    Rule("pods restart when the files that they read change", f"{PODS}|{_ADDONS}", {
        "metadata.annotations.kubeboot.io/*|metadata.annotations.kubectl.kubernetes.io/restartedAt": always,
    }),
    Rule("the control plane reads renewed certificates without a restart", PODS, {
        "volumes.kubeconfig.hostPath.path|paths.--*kubeconfig":
            was("/etc/kubernetes/controller-manager.conf", "/etc/kubernetes/scheduler.conf"),
        "volumes.client-certificate|*.volumeMounts./etc/kubernetes/pki/scheduler": ADDED,
    }),
    Rule("the control plane gets the defaults of a current kubeadm, and higher client rate limits", PODS, {
        "containers.kube-controller-manager.command.--service-cluster-ip-range|*.--kube-api-*": ADDED,
        "*.--*watch-progress-notify-interval|*.--experimental-initial-corrupt-check": ADDED,
        "containers.etcd.command.--feature-gates|*.imagePullPolicy|priority": ADDED,
        "volumes.*ca-certificates|volumes.etc-pki-*|*Mounts./*/ca-certificates|*Mounts./etc/pki/*": ADDED,
        "metadata.annotations.kubeadm.kubernetes.io/*": always,
    }),
    Rule("all API servers use the first control plane's client certificate for an external etcd", PODS, {
        "*.--etcd-certfile|*.--etcd-keyfile": always,
    }),
    Rule("etcd starts only with its own data, so the flags of its first start do not matter", ETCD, {
        "volumes.etcd-data-marker|*.volumeMounts./etc/kubernetes/etcd-data/marker": ADDED,
        "*.command.--initial-cluster*|*.command.--data-dir": always,  # `paths.--data-dir` must not change
    }),
    Rule("API servers verify kubelets once all have signed certificates", f"{PODS}|{KUBELET_CONFIG}", {
        "*.--kubelet-certificate-authority|tlsCertFile|tlsPrivateKeyFile": ADDED,
        "serverTLSBootstrap": was(None, True),  # a control plane signs its kubelet's certificate itself
    }),
    Rule("kube-proxy and flannel reach the API without a Service", f"{PROXY}|{FLANNEL}|{PROXY_CONFIG}", {
        "*.env.KUBERNETES_SERVICE_*|kubeconfig.conf.server|kubeconfig.conf.tls-server-name": always,
        "volumes.node-api|*.volumeMounts./etc/kubernetes/network.conf|*.--kubeconfig-file": ADDED,
        "config.conf.clientConnection.kubeconfig": was("/var/lib/kube-proxy/kubeconfig.conf"),
    }),
    Rule("DaemonSets run on all Linux Nodes, and update a quarter at a time", f"{PROXY}|{FLANNEL}", {
        "updateStrategy.rollingUpdate.maxUnavailable": was(None, 1),
        "updateStrategy.type|nodeSelector.kubernetes.io/os|metadata.labels.k8s-app|*.imagePullPolicy": ADDED,
        "affinity.nodeAffinity.required*": was(_LINUX),
        "tolerations": was([{"operator": "Exists", "effect": "NoSchedule"}]),
    }),
    Rule("kube-proxy gets kubeboot's defaults, and its sysctls are set on the machines", PROXY_CONFIG, {
        "config.conf.conntrack|config.conf.mode|config.conf.nftables.minSyncPeriod": ADDED,
        "config.conf.nodePortAddresses|config.conf.*BindAddress": ADDED,
    }),
    Rule("flannel uses the Node's address, and pods wait for it", f"{FLANNEL}|{FLANNEL_CONFIG}", {
        "initContainers.install-cni|initContainers.install-cni-plugin|*.--iface|*.env.POD_NAME*": always,
        "volumes.cni-plugin": was("cni-plugin", "/opt/cni/bin"),
        "*.env.CONT_WHEN_CACHE_NOT_READY": was("CONT_WHEN_CACHE_NOT_READY", "false"),
        "*.command.program": was("/opt/bin/flanneld"),
        "*.command.--c|*.env.NODE_*|*.env.EVENT_QUEUE_DEPTH|*.lifecycle|*Mounts./etc/cni/net.d": ADDED,
        "volumes.*.hostPath.type|publish.sh|net-conf.json.Enable*": ADDED,
        "cni-conf.json.cniVersion": was("0.4.0", "1.0.0"),  # the machines' files keep theirs
    }),
    Rule("kubeboot's flannel has no health endpoint", FLANNEL, {
        "*.--healthz-port": was("8081"),
        "containers.kube-flannel.ports": lambda ports: "'healthz'" in str(ports.before),
        "containers.kube-flannel.*Probe": was("/healthz", "/readyz", "healthz=8081", "HTTP", 1, 3, 5, 10, 30),
    }),
    Rule("flannel's objects get the labels of a current manifest", "*flannel*", {"metadata.labels": ADDED}),
    Rule("stored settings match what is running", "ConfigMap */kubeadm-config|ConfigMap */kubelet-config", {
        "ClusterConfiguration|kubelet|metadata.annotations.kubeadm.kubernetes.io/*": always,
    }),
    Rule("machines join through the cluster's endpoint", "ConfigMap kube-public/cluster-info", {
        "kubeconfig.server": always,
    }),
    Rule("kubeboot needs its settings and permissions", NEW_OBJECTS, {"*": _is_no_revoked_permission}),
    Rule("kubeboot manages the kubelet, with a fixed Node name and address", KUBELET_FLAGS, {
        "--config|--config-dir|--bootstrap-kubeconfig|--hostname-override|--node-ip": always,
        "--container-runtime|--container-runtime-endpoint|--pod-infra-container-image": always,
        "--node-labels.kubeboot.io/*": ADDED,
        "--root-dir|--cert-dir": was("/var/lib/kubelet", "/var/lib/kubelet/pki"),
    }),
    Rule("the kubelet starts after containerd, and restarts with new settings", KUBELET_UNIT, {
        "Unit.After|Unit.Wants|Service.Type|Service.Restart*|Service.StartLimitInterval|Install": ADDED,
        "env.KUBEBOOT_INPUTS": always,
    }),
    Rule("`kubectl exec` works with cri-dockerd", KUBELET_CONFIG, {
        "featureGates.ExtendWebSocketsToKubelet": ADDED,
    }),
    Rule("a registry that hangs does not block other pulls", KUBELET_CONFIG, {
        "serializeImagePulls|maxParallelImagePulls": ADDED,
    }),
    Rule("the control plane's pods restart within seconds", KUBELET_CONFIG, {
        "syncFrequency|crashLoopBackOff": ADDED,
    }),
    Rule("these kubelet settings are derived from the machine and its Node", KUBELET_CONFIG, {
        "failCgroupV1|makeIPTablesUtilChains|registerWithTaints": ADDED,
        "resolvConf": was(None, RESOLVED_RESOLV_CONF),
        "containerRuntimeEndpoint": always,  # the same socket, perhaps in another spelling
    }),
    Rule("pods need these kernel settings, most of which the kubelet or kube-proxy would set", SYSCTLS, {
        "vm|kernel|fs.inotify|*.nf_conntrack_max": always,
        "*.ip_forward|*.forwarding|*.accept_ra|*.route_localnet": always,
        "*_timeout_established": was(None, "432000"),
        "*_timeout_close_wait": was(None, "60"),
        "net.bridge": ADDED,
    }),
    Rule("flannel's replies may use another interface than its requests", SYSCTLS, {"*.rp_filter": always}),
    Rule("kubeboot installs its executables, its services and haproxy", FILES, {
        "*": ADDED,
        "*kubeboot*|*/instance-config.yaml|/opt/cni/bin/*|/usr/local/bin/*": always,
        "runtime/cni-*|kubelet/kubectl": always,
    }),
    Rule("certificates and kubeconfigs work through haproxy, and only root reads keys and data", FILES, {
        f"pki/*|kubeconfig/*|etcd/data-dir|*.{PERMISSIONS}": always,
    }),
    Rule("labels record that a Node runs haproxy, and which addresses it has", NODE, {
        "labels.kubeboot.*": always,
        "addresses": ADDED,
    }),
)
# fmt: on
