"""Dedicated etcd machines: their certificates, their shared settings, and the wait for etcd."""

from __future__ import annotations

import dataclasses

from kubeboot import render
from kubeboot.components.control_plane import static_pod
from kubeboot.components.credentials import certificates, shared_certs
from kubeboot.components.etcd import local_member
from kubeboot.config import etcd_access
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Step, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import PEER_PORT
from kubeboot.paths import KUBERNETES_DIR, MANIFEST_DIR
from kubeboot.pki import addresses, build, profiles
from kubeboot.steps import files, pod_logs, waits

DESCRIPTION = f"{KUBERNETES_DIR}/etcd-machine.yaml"
"""The settings last applied to this machine. Only dedicated etcd machines have this file."""
READY = "etcd/ready"
LEAVES = ("etcd-server", "etcd-peer", "etcd-healthcheck-client")


def pki_steps(spec: ClusterSpec, node: NodeSettings, invited: EtcdInvitation | None) -> tuple[Step, ...]:
    """Return the steps for the etcd CA (new, or from `etcd export`) and for this member's certificates."""
    rows = tuple(row for row in profiles.CERTIFICATES if row.name in LEAVES)
    return (_authority(spec, node, invited), *certificates.certificate_steps(spec, node, rows))


def _authority(spec: ClusterSpec, node: NodeSettings, invited: EtcdInvitation | None) -> Step:
    if invited is None:
        return certificates.authority_step(certificates.ETCD_AUTHORITY, spec, node, build.utc_now)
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
        data=render.dump(etcd_access.recorded_settings(spec)).encode(),
        mode=0o600,
    )


def read_description(view: HostView) -> ClusterSpec | None:
    """Return the recorded shared settings, or None if this is not a dedicated etcd machine."""
    data = view.read(DESCRIPTION)
    return None if data is None else etcd_access.load_shared_settings(render.load(data), DESCRIPTION)


def initial_peers(view: HostView) -> tuple[str, ...]:
    """Return the addresses of all members at the time this machine's member first started."""
    data = view.read(f"{MANIFEST_DIR}/etcd.yaml")
    command = static_pod.read_container(data).get("command", ())
    initial_cluster = next(
        (str(word).partition("=")[2] for word in command if str(word).startswith("--initial-cluster=")), ""
    )
    urls = (pair.partition("=")[2] for pair in initial_cluster.split(",") if pair)
    return tuple(addresses.split(url.split("://")[-1], PEER_PORT)[0] for url in urls)


@dataclasses.dataclass(frozen=True)
class MemberReady:
    """This machine's member is ready: it can read with a quorum."""

    node: str
    address: str
    deadline: float = 240.0
    sentence: str = "etcd to respond"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if view.host.stat(local_member.manifest_path(local_member.ETCD)) is None:
            return "its manifest does not exist yet"
        return local_member.readiness_problem(view.host, self.address)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("etcd",))

    def fix_damaged_etcd(self, view: View) -> str:
        from kubeboot.components.etcd import damaged_data  # it depends on this module

        return damaged_data.fix(view.host)


def ready_step(node: NodeSettings) -> Step:
    """Return the step that waits for etcd once the kubelet is running."""
    return waits.Await(
        id=READY,
        title="Wait for etcd to respond",
        on=node.name,
        requires=frozenset({"etcd/manifest", "kubelet/service"}),
        condition=MemberReady(node.name, node.address),
        cost=2.0,
    )
