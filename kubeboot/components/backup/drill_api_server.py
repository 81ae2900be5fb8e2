"""The API server of a restore drill. It listens on the loopback address, and can reach only its own etcd."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.base import yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import control_plane_pods, static_pod
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod, Volume
from kubeboot.components.etcd import external_etcd, member_wait
from kubeboot.config.derived import ENCRYPTION_CONFIG
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiError, ApiUnavailable
from kubeboot.pki import addresses
from kubeboot.steps import files, waits

NAME = "kube-apiserver"
ADDRESS, PORT = "127.0.0.1", 6443
SERVER = addresses.url(ADDRESS, PORT)
EGRESS_CONFIG = f"{PKI_DIR}/no-egress.yaml"

_STORAGE_FLAGS = frozenset(
    {"etcd-prefix", "storage-media-type", "feature-gates", "runtime-config", "emulated-version",
     "emulation-forward-compatible", "runtime-config-emulation-forward-compatible",
     "min-compatibility-version", "service-cluster-ip-range", "service-node-port-range"}
)  # fmt: skip
"""The flags that determine how stored objects are read. Any other flag might name another machine."""
_OWN_FLAGS = (
    ("advertise-address", ADDRESS),
    ("bind-address", ADDRESS),
    ("secure-port", str(PORT)),
    ("endpoint-reconciler-type", "none"),
    ("egress-selector-config-file", EGRESS_CONFIG),
    # An unreachable webhook would reject the objects that the API server writes when it starts.
    ("disable-admission-plugins", "MutatingAdmissionWebhook,ValidatingAdmissionWebhook"),
    # Without the cache, every request reads from etcd and decrypts the values.
    ("watch-cache", "false"),
    ("anonymous-auth", "false"),
    ("authorization-mode", "RBAC"),
    ("client-ca-file", f"{PKI_DIR}/ca.crt"),
    ("service-account-issuer", SERVER),
    ("service-account-key-file", f"{PKI_DIR}/sa.pub"),
    ("service-account-signing-key-file", f"{PKI_DIR}/sa.key"),
    ("tls-cert-file", f"{PKI_DIR}/apiserver.crt"),
    ("tls-private-key-file", f"{PKI_DIR}/apiserver.key"),
)


def storage_flags(original: ClusterSpec) -> control_plane_pods.Flags:
    """Return the flags that a drill takes from the original API servers, including those from patches."""
    pod = control_plane_pods.api_server_pod(original, NodeSettings("drill", ADDRESS, "control_plane"), "")
    manifest = yaml_text.load(static_pod.with_patches(pod, original).render(""))
    container = next(each for each in manifest["spec"]["containers"] if each["name"] == NAME)
    flags = static_pod.parse_flags((*container["command"], *container.get("args", ())))
    return tuple((name, value) for name, value in flags if name in _STORAGE_FLAGS)


def kms_sockets(encryption: bytes) -> tuple[str, ...]:
    """Return the socket files of the KMS plugins in an EncryptionConfiguration."""
    sections = (yaml_text.load(encryption) or {}).get("resources", ())
    plugins = (each["kms"] for section in sections for each in section["providers"] if each.get("kms"))
    paths = (plugin["endpoint"].removeprefix("unix://") for plugin in plugins)
    return tuple(dict.fromkeys(path for path in paths if not path.startswith("/@")))


def steps(original: ClusterSpec, encryption: bytes, node: NodeSettings, image: str) -> tuple[Step, ...]:
    """Return the steps that start the API server. `encryption` is the original's configuration, if any."""
    written = [_file(node, "egress", "Block the API server's outgoing connections", EGRESS_CONFIG, _egress())]
    flags = (*_OWN_FLAGS, *external_etcd.flags(external_etcd.api_server_etcd(ClusterSpec(), node)))
    if encryption:
        title = "Install the backup's encryption keys"
        written.append(_file(node, "encryption", title, ENCRYPTION_CONFIG, encryption))
        flags += (("encryption-provider-config", ENCRYPTION_CONFIG),)
    sockets = (
        Volume(f"kms-{number}", path, path, read_only=False, kind="Socket")
        for number, path in enumerate(kms_sockets(encryption))
    )
    pod = StaticPod(
        NAME,
        image,
        (NAME, *(f"--{name}={value}" for name, value in (*flags, *storage_flags(original)))),
        port=0,
        probes=(),
        volumes=(Volume("k8s-certs", PKI_DIR, PKI_DIR), *sockets),
        requests=(("cpu", "250m"),),
        inputs=tuple(step.path for step in written),
        capabilities=("NET_BIND_SERVICE",),
    )
    manifest = EnsureStaticPod(
        id=control_plane_pods.API_SERVER,
        title=f"Write the {NAME} static pod manifest",
        on=node.name,
        requires=frozenset({"pki/", member_wait.READY, *(step.id for step in written)}),
        pod=pod,
    )
    serves = waits.Await(
        id="drill/serves",
        title="Wait for the API server to serve the restored data",
        on=node.name,
        requires=frozenset({manifest.id, "kubeconfig/"}),
        condition=_ServesData(node.name, was_stopped=True),
    )
    return (*written, manifest, serves)


def ready_step(node: str) -> Step:
    """Return the wait for readiness, which an API server never reaches if it cannot decrypt a Secret."""
    # The mirror pod of this name, if there is one, comes from the backup.
    condition = control_plane_pods.ApiServerReady(node, was_stopped=True)
    return waits.Await(id="drill/ready", title="Wait for the API server", on=node, condition=condition)


def _egress() -> bytes:
    """Send the connections to webhooks, aggregated APIs and kubelets to a proxy that does not exist."""

    def selection(name: str) -> Mapping[str, object]:
        transport = {"uds": {"udsName": "/a-restore-drill-has-no-network-access"}}
        return {"name": name, "connection": {"proxyProtocol": "HTTPConnect", "transport": transport}}

    config = {
        "apiVersion": "apiserver.k8s.io/v1beta1",
        "kind": "EgressSelectorConfiguration",
        "egressSelections": [selection("cluster"), selection("controlplane")],
    }
    return yaml_text.dump(config).encode()


def _file(node: NodeSettings, name: str, title: str, path: str, data: bytes) -> files.EnsureFile:
    return files.EnsureFile(
        id=f"drill/{name}", title=title, on=node.name, path=path, data=data, mode=0o600, secret=True
    )


@dataclasses.dataclass(frozen=True)
class _ServesData(control_plane_pods.ApiServerReady):
    sentence: str = "the API server to serve the restored data"

    def lacks(self, view: View, values: Values) -> str | None:
        try:
            namespace = view.api.get("v1", "Namespace", KUBE_SYSTEM)
        except (ApiUnavailable, ApiError) as error:
            return error.message
        return None if namespace else f"Namespace {KUBE_SYSTEM} does not exist"
