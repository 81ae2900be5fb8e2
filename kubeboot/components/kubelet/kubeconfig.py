"""The kubelet's kubeconfig, which refers to the certificate in its store."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.components.credentials import certificates
from kubeboot.components.kubelet import certificate
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Later, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.pki import kubeconfig, profiles
from kubeboot.pki.kubeconfig import Kubeconfig
from kubeboot.steps import files

PATH = f"{KUBERNETES_DIR}/kubelet.conf"


class EnsureKubeletKubeconfig(Step):
    """The kubelet's kubeconfig. Its certificate is in another file, so it has no secret.

    `authority` is None on a control plane, where the step pki/ca provides it. Any of `servers` is correct:
    an existing one is kept, and a new file gets the first.
    """

    node: str
    servers: tuple[str, ...]
    cluster: str
    authority: bytes | None = dataclasses.field(default=None, repr=False)

    def check(self, view: View, values: Values) -> Check:
        data = view.host.read(PATH)
        if data is None:
            return Drift(f"create {PATH}")
        wanted = self._wanted(data, values)
        if wanted is None:
            return Later("the cluster CA")
        problems = kubeconfig.file_differences(data, wanted)
        if problems:
            return Drift(f"kubelet.conf {' and '.join(problems)}", "change")
        return certificates.check_permissions(view, PATH)

    def undo(self, view: View) -> Sequence[Undo]:
        return (*certificate.undo_stop(view), *files.undo_path(view, PATH))

    def apply(self, target: Target, values: Values) -> None:
        current = target.host.read(PATH)
        wanted = self._wanted(current or b"", values)
        if wanted is None:
            raise KeyError(certificates.CA.name)
        data = kubeconfig.encode(wanted)
        if current != data:
            certificate.stop_kubelet(target)
        target.host.write(PATH, data, certificates.KEY_MODE)

    def _wanted(self, current: bytes, values: Values) -> Kubeconfig | None:
        signer = values.get(certificates.CA)
        authority = self.authority or (signer and signer.reveal().certificate)
        if not authority:
            return None
        return Kubeconfig(
            cluster=self.cluster,
            server=self._server(current),
            authority=authority,
            user=profiles.kubelet_profile(self.node).common_name,
            certificate_file=certificate.CURRENT_LINK,
            key_file=certificate.CURRENT_LINK,
        )

    def _server(self, current: bytes) -> str:
        config = kubeconfig.decode_or_none(current)
        return config.server if config and config.server in self.servers else self.servers[0]


def step(
    spec: ClusterSpec, node: NodeSettings, servers: tuple[str, ...], authority: bytes | None = None
) -> Step:
    """Return the step for kubelet.conf."""
    return EnsureKubeletKubeconfig(
        id="kubeconfig/kubelet",
        title="Write kubelet.conf",
        on=node.name,
        consumes=frozenset() if authority else frozenset({certificates.CA}),
        node=node.name,
        servers=servers,
        cluster=spec.cluster_name,
        authority=authority,
    )


def worker_step(spec: ClusterSpec, node: NodeSettings, authority: bytes) -> Step:
    """Return the step for a worker's kubelet.conf, which uses the machine's haproxy if there is one."""
    return step(spec, node, (endpoint.worker_api_url(spec),), authority)
