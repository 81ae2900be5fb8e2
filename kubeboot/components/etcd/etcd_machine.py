"""Dedicated etcd machines: their certificates and their shared settings."""

from __future__ import annotations

from kubeboot.base import clocks, yaml_text
from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR
from kubeboot.components.cluster import settings_copy
from kubeboot.components.control_plane import static_pod
from kubeboot.components.credentials import certificates, shared_certs
from kubeboot.config import etcd_access
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import PEER_PORT
from kubeboot.pki import addresses, profiles
from kubeboot.steps import files

DESCRIPTION = f"{KUBERNETES_DIR}/etcd-machine.yaml"
"""The settings last applied to this machine. Only dedicated etcd machines have this file."""
LEAVES = ("etcd-server", "etcd-peer", "etcd-healthcheck-client")


def pki_steps(spec: ClusterSpec, node: NodeSettings, invited: EtcdInvitation | None) -> tuple[Step, ...]:
    """Return the steps for the etcd CA (new, or from `etcd export`) and for this member's certificates."""
    rows = tuple(row for row in profiles.CERTIFICATES if row.name in LEAVES)
    return (_authority(spec, node, invited), *certificates.certificate_steps(spec, node, rows))


def _authority(spec: ClusterSpec, node: NodeSettings, invited: EtcdInvitation | None) -> Step:
    if invited is None:
        return certificates.authority_step(certificates.ETCD_AUTHORITY, spec, node, clocks.utc_now)
    file = certificates.ETCD_AUTHORITY.file
    ca_files = {f"{file}.crt": invited.authority, f"{file}.key": invited.key}
    return shared_certs.authority_step(node.name, certificates.ETCD_AUTHORITY, ca_files)


def description_step(spec: ClusterSpec, node: NodeSettings) -> Step:
    """Return the step that writes the shared settings."""
    return files.EnsureFile(
        id="etcd/description",
        title="Record the shared settings of etcd machines",
        on=node.name,
        path=DESCRIPTION,
        data=_dump(spec),
        mode=0o600,
        secret=True,
    )


def read_description(view: HostView) -> ClusterSpec | None:
    """Return the recorded settings, or None if they are damaged or this is not a dedicated etcd machine."""
    return settings_copy.read(view, DESCRIPTION, _parse, _dump)


def _parse(data: bytes) -> ClusterSpec:
    return etcd_access.load_shared_settings(yaml_text.load_untrusted(data), DESCRIPTION)


def _dump(spec: ClusterSpec) -> bytes:
    return yaml_text.dump(etcd_access.recorded_settings(spec)).encode()


def initial_peers(view: HostView) -> tuple[str, ...]:
    """Return the addresses of all members at the time this machine's member first started."""
    data = view.read(f"{MANIFEST_DIR}/etcd.yaml")
    command = static_pod.read_container(data).get("command", ())
    initial_cluster = next(
        (str(word).partition("=")[2] for word in command if str(word).startswith("--initial-cluster=")), ""
    )
    urls = (pair.partition("=")[2] for pair in initial_cluster.split(",") if pair)
    return tuple(addresses.split(url.split("://")[-1], PEER_PORT)[0] for url in urls)
