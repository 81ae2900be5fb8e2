"""For each file and object that kubeboot writes, the place where a setting survives the next run."""

from __future__ import annotations

import fnmatch
import posixpath

from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.config import containerd, reserved_paths
from kubeboot.config.spec import ClusterSpec

_UNITS = "/etc/systemd/system"


def _fields(*names: str) -> str:
    quoted = " or ".join(f"`{name}`" for name in names)
    return f"set {quoted} in the cluster configuration"


_SETTINGS_FILES = (
    (containerd.CONFIG, f"put your settings into {containerd.DROP_IN_DIR}/50-local.toml"),
    (f"{containerd.CONFIG_DIR}/certs.d/*", _fields("registries")),
    (f"{KUBELET_DIR}/config.yaml*",
     f"{_fields('kubelet')}, or use /var/lib/kubelet/config.yaml.d/50-local.conf on this machine"),
    (f"{KUBELET_DIR}/kubeadm-flags.env", _fields("node.kubeletExtraArgs")),
    (f"{MANIFEST_DIR}/kube-apiserver.yaml", _fields("apiServer", "patches")),
    (f"{MANIFEST_DIR}/kube-controller-manager.yaml", _fields("controllerManager", "patches")),
    (f"{MANIFEST_DIR}/kube-scheduler.yaml", _fields("scheduler", "patches")),
    (f"{MANIFEST_DIR}/etcd.yaml", _fields("etcd", "patches")),
    (f"{KUBERNETES_DIR}/haproxy/*", _fields("loadBalancer")),
    (f"{KUBERNETES_DIR}/keepalived/*", _fields("loadBalancer")),
    (f"{KUBERNETES_DIR}/audit/*", _fields("audit.policy")),
    (f"{KUBERNETES_DIR}/admission/*", _fields("admission")),
    (f"{KUBERNETES_DIR}/authentication/*",
     f"{_fields('oidc')}, or specify your own file in `apiServer.extraArgs` and `extraVolumes`"),
    (f"{KUBERNETES_DIR}/resolv.conf", _fields("kubelet.resolvConf")),
    (f"{KUBERNETES_DIR}/resolv-*.conf", _fields("dns.wildcardDomains", "kubelet.resolvConf")),
    ("/etc/*.d/*kubeboot-pools.conf", "set `sysctls` or `modules` in the pool or host"),
    ("/etc/sysctl.d/*", "put your settings into another file in {directory}"),
    ("/etc/modules-load.d/*", "put your modules into another file in {directory}"),
    (f"{_UNITS}/kubeboot-etcd-defrag.timer", _fields("etcd.defragmentation.schedule")),
    (f"{_UNITS}/kubeboot-etcd-snapshot.timer", _fields("etcd.snapshots.schedule")),
    (f"{_UNITS}/*.d/*", "put your settings into the drop-in {directory}/50-local.conf"),
    (f"{_UNITS}/*", "put your settings into a drop-in, with `systemctl edit {name}`"),
)  # fmt: skip

_OTHERS = (
    (f"{MANIFEST_DIR}/*", _fields("loadBalancer")),
    (f"{KUBELET_DIR}/config.json", _fields("registryCredentialsFile")),
    (f"{PKI_DIR}/apiserver.*", _fields("apiServer.certSANs")),
    (f"{PKI_DIR}/etcd/server.*", _fields("etcd.serverCertSANs")),
    (f"{PKI_DIR}/etcd/peer.*", _fields("etcd.peerCertSANs")),
    (f"{KUBERNETES_DIR}/*admin.conf", f"use a copy of the file, or {_fields('controlPlaneEndpoint')}"),
    (f"{KUBERNETES_DIR}/kubeboot-config.yaml", "pass your settings to `init` or `up` with --config"),
    ("/usr/local/lib/kubeboot/etcd-defrag", _fields("etcd.defragmentation")),
    ("/usr/local/lib/kubeboot/etcd-snapshot", _fields("etcd.snapshots")),
    ("/*/bin/*", "install your version under another name, or pin it in artifacts.lockFile"),
    ("ConfigMap kube-system/coredns", _fields("dns")),
    ("Deployment kube-system/coredns", _fields("dns.replicas", "patches")),
    ("ConfigMap kube-system/kube-proxy", _fields("kubeProxy")),
    ("ConfigMap kube-system/kubelet-config", _fields("kubelet")),
    ("ConfigMap kube-system/kube*-config", "pass your settings to `init` or `up` with --config"),
    ("ConfigMap kube-public/cluster-info", _fields("controlPlaneEndpoint")),
    ("ConfigMap kube-flannel/*", _fields("networking")),
    ("*Role *", "grant further permissions with a role of your own"),
    ("*RoleBinding *", "grant further permissions with a binding of your own"),
)


def advice(subject: str, addon: str = "") -> str:
    """Return how to keep a change to a path, or to an object such as `ConfigMap kube-system/coredns`."""
    if addon:
        return f"to keep such a change, {_fields(f'addons.{addon}', 'addonTemplates')}"
    directory, name = posixpath.split(subject)
    for pattern, place in (*_SETTINGS_FILES, *_OTHERS):
        if fnmatch.fnmatchcase(subject, pattern):
            return f"to keep such a change, {place.format(directory=directory, name=arg(name))}"
    if subject.startswith("/") and not reserved_paths.find(ClusterSpec(), subject):
        return "to keep such a change, make it in the `files` of the pool or host"
    return "kubeboot has no setting for such a change"


def holds_settings(path: str) -> bool:
    """Return whether this is a configuration file, as opposed to a key, a script or an executable."""
    return any(fnmatch.fnmatchcase(path, pattern) for pattern, _ in _SETTINGS_FILES)
