"""An adopted cluster with its own encryption, a static pod, and components bound to the machine's address.

`tests/golden/adopted-874e1e2c.backup` is what that commit's `backup create` wrote for this cluster.
"""

from __future__ import annotations

import base64

from kubeboot.base import yaml_text
from kubeboot.components.kubelet import kubelet_service
from tests.fakes.kubeadm_site import KubeadmSite
from tests.fakes.site import ADDRESSES
from tests.operations.adopt.edits import manifest_path

PRIVATE, POLICY = "/etc/keys", "/etc/audit/policy.yaml"
KEYS = f"{PRIVATE}/encryption.yaml"
KUBE_VIP = b"""kind: Pod
metadata: {name: kube-vip, namespace: kube-system, annotations: {}, labels: {}}
spec: {volumes: [], containers: [{name: a, image: kube-vip, command: [kube-vip], volumeMounts: []}]}
"""


def encryption(provider: str, key: bytes = bytes(range(32))) -> bytes:
    keys = {"keys": [{"name": "own", "secret": base64.b64encode(key).decode()}]}
    providers = [{provider: {"name": "vault"} if provider == "kms" else keys}]
    return yaml_text.dump({"resources": [{"resources": ["secrets"], "providers": providers}]}).encode()


def adopt() -> KubeadmSite:
    site, address = KubeadmSite(), ADDRESSES["cp-1"]
    host = site.hosts["cp-1"]
    host.mkdir(PRIVATE, 0o700)
    for path, data in ((KEYS, encryption("aescbc")), (POLICY, b"{}"), (manifest_path("kube-vip"), KUBE_VIP)):
        host.write(path, data, 0o644)
    with site.editing_file("cp-1", manifest_path("kube-apiserver")) as pod:
        container = pod["spec"]["containers"][0]
        for flag, path in (("encryption-provider-config", KEYS), ("audit-policy-file", POLICY)):
            container["command"].append(f"--{flag}=/mounted/{flag}")
            container["volumeMounts"].append({"name": flag, "mountPath": f"/mounted/{flag}"})
            pod["spec"]["volumes"].append({"name": flag, "hostPath": {"path": path, "type": "File"}})
    for name, old, new in (
        ("kube-scheduler", "127.0.0.1", address),
        ("etcd", "http://127.0.0.1:2381", f"http://127.0.0.1:2381,http://{address}:2381"),
    ):
        site.write("cp-1", manifest_path(name), site.text("cp-1", manifest_path(name)).replace(old, new))
    for name in site.hosts:
        site.write(name, kubelet_service.ENVIRONMENT_FILES[0], "KUBELET_EXTRA_ARGS=--v=3")
    site.restart_kubelets()
    site.adopt()
    mirror = {"kubernetes.io/config.mirror": "a"}
    metadata = {"name": "kube-vip-cp-1", "namespace": "kube-system", "annotations": mirror}
    site.api.put({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "cp-1"}})
    return site
