"""What root on a worker can write into the files that kubeboot reads there."""

from __future__ import annotations

import base64
import contextlib
import functools
import json
from collections.abc import Callable, Iterable, Mapping

import yaml

from tests.fleet.discovery.intruders import Scene
from tests.fleet.discovery.printed_advice import PAYLOADS

KUBELET = "/var/lib/kubelet"
FLAGS, DROP_IN = f"{KUBELET}/kubeadm-flags.env", f"{KUBELET}/config.yaml.d/10-kubeboot.conf"
JOURNAL = "/var/lib/kubeboot/journal.jsonl"
POOLS = "/etc/kubernetes/kubeboot-pools.json"
GROUPS: Mapping[str, tuple[str, ...]] = {
    "flags": (FLAGS,),
    "configuration": (
        *(
            f"{KUBELET}/{name}"
            for name in ("config.yaml", "instance-config.yaml", "config.yaml.d/50-own.conf")
        ),
        DROP_IN,
    ),
    "credentials": ("/etc/kubernetes/kubelet.conf", f"{KUBELET}/pki/kubelet-client-current.pem"),
    "certificates": ("/etc/kubernetes/pki/ca.crt", f"{KUBELET}/pki/kubelet-server-current.pem"),
    "state": (
        JOURNAL,
        *(f"/var/lib/kubeboot/{name}" for name in ("cluster-id", "verified")),
        *(f"{KUBELET}/{name}" for name in ("cpu_manager_state", "memory_manager_state", "config.json")),
    ),
    "settings": ("/etc/kubernetes/kubeboot-config.yaml", "/etc/kubeboot/cluster.yaml", POOLS),
    "a server's files": ("/etc/kubernetes/admin.conf", "/var/lib/kubeboot/etcd-repair/note.json"),
    "network": (
        "/run/flannel/subnet.env",
        "/etc/cni/net.d/10-flannel.conflist",
        *(f"/etc/kubernetes/{n}" for n in ("haproxy/haproxy.cfg", "haproxy/haproxy.base.cfg")),
        "/etc/kubernetes/manifests/haproxy.yaml",
    ),
    "system": (
        *(f"/etc/{name}" for name in ("os-release", "hosts", "resolv.conf", "fstab", "default/kubelet")),
        *(f"/etc/{name}" for name in ("containerd/config.toml", "sysctl.d/99-kubeboot.conf", "environment")),
        "/etc/systemd/system/kubelet.service.d/50-own.conf",
        *(
            f"/proc/{name}"
            for name in ("meminfo", "cmdline", "net/ipv6_route", "net/packet", "self/mountinfo")
        ),
    ),
}
_KUBELET_FIELDS = (
    "registerWithTaints", "clusterDNS", "featureGates", "evictionHard", "kubeReserved", "reservedMemory",
    "authentication", "cpuManagerPolicy", "cpuManagerPolicyOptions", "memoryManagerPolicy", "resolvConf",
    "containerRuntimeEndpoint", "maxPods", "imageGCHighThresholdPercent", "shutdownGracePeriod",
    "staticPodPath", "tlsCertFile", "memorySwap",
)  # fmt: skip
_ENTRY_FIELDS = ("run", "step", "undo", "before", "wrote", "adopted")


def retype(value: object, data: bytes) -> bytes:
    """Give every field this value, in the file's own format."""
    if data.startswith(b'{"at"'):
        undo = {"undo": "RemovePath", "path": value}
        entries = (*({name: value} for name in _ENTRY_FIELDS), {"step": "x", "undo": [undo]})
        return data + b"".join(json.dumps(each).encode() + b"\n" for each in entries)
    document = {"kind": "KubeletConfiguration"}
    with contextlib.suppress(yaml.YAMLError, ValueError, TypeError):
        document = dict(yaml.safe_load(data))
    names = (*document, *(_KUBELET_FIELDS if document.get("kind") == "KubeletConfiguration" else ()))
    kept = {name: document[name] for name in ("apiVersion", "kind") if name in document}
    return json.dumps(dict.fromkeys(names, value) | kept).encode()


def patch_certificate(old: bytes, new: bytes, data: bytes) -> bytes:
    """Change the DER of the first certificate. Other files get the bytes at their end."""
    head, begin, rest = data.partition(b"-----BEGIN CERTIFICATE-----\n")
    body, end, tail = rest.partition(b"-----END")
    if not begin:
        return data + new
    return head + begin + base64.encodebytes(base64.b64decode(body).replace(old, new)) + end + tail


_ALIASES = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))
_partial = functools.partial
DAMAGES: Mapping[str, Callable[[bytes], bytes]] = {
    "empty": lambda data: b"",
    "cut": lambda data: data[: len(data) * 2 // 3],
    "not UTF-8": lambda data: data.replace(b"e", b"\xff") + b"\xff\0 \xfe\n" * 12,
    "a scalar": lambda data: b"7\n",
    "nested": lambda data: b"[" * 3000 + b"]" * 3000 + b"\n",
    "nested TOML": lambda data: b"a = " + b"[" * 3000 + b"]" * 3000 + b"\n",
    "aliases": lambda data: data + f"\n{_ALIASES}clusterDNS: *a60\n".encode(),
    "a cycle": lambda data: data + b"\nfeatureGates: &a {a: *a}\n",
    "huge": lambda data: b"-----BEGIN CERTIFICATE-----\n" * 20_000 + b"9" * 5000,
    "long numbers": lambda data: data.replace(b"1", b"1" * 4400, 20),
    "odd words": lambda data: (
        data.replace(b'="--', b'="--Foo_=1 -- --').replace(b"=10.", b"=x.") + b"x " * 12
    ),
    "shell syntax": _partial(retype, PAYLOADS[0]),
    "lists": _partial(retype, [[1], None]),
    "mappings": _partial(retype, {"a": {"b": 1}}),
    "numbers": _partial(retype, 7),
    "an unknown version": _partial(patch_certificate, b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x07"),
    "an unknown key type": _partial(
        patch_certificate, b"\x2a\x86\x48\xce\x3d\x02", b"\x2a\x86\x48\xce\x3d\x09"
    ),
    "an invalid name": _partial(patch_certificate, b"e", b"\xff"),
}


def damage(paths: Iterable[str], kind: str, scene: Scene) -> None:
    for path in paths:
        scene.write(path, DAMAGES[kind](scene.machine.content(path)))


CLAIMS: Mapping[str, Mapping[str, object]] = {
    "every pool": {"pools": ["storage", "all", "control-plane", "etcd"]},
    "pools with shell syntax": {"pools": PAYLOADS},
    "settings with shell syntax": {"packages": PAYLOADS, "services": PAYLOADS, "modules": PAYLOADS},
    "odd kubelet settings": {"kubelet": dict.fromkeys(_KUBELET_FIELDS, 7)},
    "a secret": {"files": [{"path": "/etc/mine", "fromEnv": "KEY"}]},
}


def claim_pools(entry: Mapping[str, object], scene: Scene) -> None:
    """Record that the user has listed the worker so, and that it has been given the pools' files."""
    files = ["/etc/mine", "/etc/all", "/etc/storage", "/etc/control-plane"]
    record = {"isListed": True, "entry": entry, "claimed": [], "files": files, "pools": {}}
    scene.write(POOLS, json.dumps(record).encode())


ACTS: Mapping[str, Callable[[Scene], None]] = {
    **{
        f"{name}: {kind}": _partial(damage, paths, kind) for name, paths in GROUPS.items() for kind in DAMAGES
    },
    **{f"claims {name}": _partial(claim_pools, entry) for name, entry in CLAIMS.items()},
}
