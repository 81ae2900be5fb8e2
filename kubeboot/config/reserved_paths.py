"""The paths on a machine that kubeboot or its components write, and that no pool may therefore have.

tests/config/test_reserved_paths.py compares the table with the files of simulated machines.
"""

from __future__ import annotations

import fnmatch
import posixpath
from collections.abc import Iterator, Mapping

from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.config import containerd
from kubeboot.config.spec import ClusterSpec

_NAMES: Mapping[str, str] = {
    "/etc": "crictl.yaml machine-id kubeboot/cluster.yaml kubeboot/lock.yaml",
    "/etc/cni/net.d": "05-cilium.conflist 10-flannel.conflist *kubeboot*",
    "/etc/modules-load.d": "*kubeboot*",
    "/etc/sysctl.d": "*kubeboot* 99-zzz-override_cilium.conf",
    "/etc/systemd": "logind.conf.d/99-kubelet.conf",
    "/etc/systemd/system": f"kubeboot-*.service kubeboot-*.timer kubeboot-*.path {containerd.UNIT} "
    "kubelet.service *.wants *.d/10-kubeboot* kubelet.service.d/10-kubeadm.conf *.d/??-adopted.conf",
    containerd.CONFIG_DIR: "config.toml kept-by-kubeboot",
    KUBERNETES_DIR: "admin.conf super-admin.conf kubelet.conf bootstrap-kubelet.conf controller-manager.conf "
    "scheduler.conf network.conf load-balancer.* resolv.conf resolv-without-wildcards.conf kubeboot-* "
    "etcd-data etcd-machine.yaml haproxy keepalived rotation restored-manifests audit/policy.yaml "
    "admission/config.yaml authentication/config.yaml",
    MANIFEST_DIR: "etcd.yaml kube-apiserver.yaml kube-controller-manager.yaml kube-scheduler.yaml "
    "haproxy.yaml keepalived.yaml",
    PKI_DIR: "ca.* sa.* apiserver.* apiserver-*-client.* front-proxy-* etcd encryption.yaml encryption-* "
    "signing-ca.* no-egress.yaml kubelet-server* scheduler* controller-manager*",
    KUBELET_DIR: "config.yaml config.json instance-config.yaml kubeadm-flags.env *kubeboot* *_state pki pods "
    "image_manager config.yaml.d/*kubeboot* config.yaml.d/20-adopted.conf "
    "config.yaml.d/30-search-domains.conf",
    "/opt/cni/bin": "bridge flannel host-local loopback portmap cilium-cni kubeboot-*",
    "/usr/local": "lib/kubeboot",
    "/usr/local/bin": f"containerd {containerd.SHIM}-runc-v2 crictl ctr kubeboot kubectl kubelet runc",
    "/var/lib": "cni containerd etcd kubeboot kubeboot-* systemd/timers",
    "/var/log": "containers kubeboot pods",
}
"""Shell patterns by directory. Each also stands for everything below it."""
_DIRECTORIES = (containerd.DROP_IN_DIR, f"{containerd.CONFIG_DIR}/certs.d", containerd.OPT_DIR,
                "/usr/libexec/kubernetes")  # fmt: skip
"""These must stay directories, but may get files."""


def find(spec: ClusterSpec, path: str) -> str | None:
    """Return the reserved path that a file at this normalized path would replace, block or lie in."""
    external = spec.etcd.external
    if external and path in (external.ca_file, external.cert_file, external.key_file):
        return None
    parts = path.split("/")
    for pattern in _patterns(spec):
        if all(map(fnmatch.fnmatchcase, parts, pattern.split("/"))):
            depth = pattern.count("/") + 1
            return "/".join(parts[:depth]) if depth <= len(parts) else posixpath.dirname(pattern)
    return next((each for each in _DIRECTORIES if f"{each}/".startswith(f"{path}/")), None)


def _patterns(spec: ClusterSpec) -> Iterator[str]:
    yield from (f"{directory}/{name}" for directory, names in _NAMES.items() for name in names.split())
    yield from (f"{containerd.CONFIG_DIR}/certs.d/{each.host}/hosts.toml" for each in spec.registries)
    configured = (spec.etcd.data_dir, spec.etcd.snapshots.directory, spec.audit.log.path)
    yield from (
        posixpath.normpath(each) for each in configured if each and each.startswith("/") and each != "/"
    )
