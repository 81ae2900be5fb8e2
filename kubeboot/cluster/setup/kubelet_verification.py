"""Decides whether the API servers of an existing cluster can start to verify kubelet certificates."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.kubelet import serving
from kubeboot.config import derived
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.kube.objects.cluster import NodeInfo

_SHOWN = 5
_NOT_YET = (
    "the API server does not verify kubelets yet, because some ({}) have no certificate from the cluster "
    "CA: run `kubeboot up`, or `join` on each machine; the next `up` or `init` then turns verification on"
)
_FROM_NOW_ON = "all kubelets have certificates from the cluster CA: the API server verifies them from now on"


def decide(
    spec: ClusterSpec, host: HostView, own_node: str | None, nodes: Iterable[NodeInfo], emit: Emit
) -> ClusterSpec:
    """Turn on `apiServer.verifyKubelets` if it is unset and every kubelet can be verified.

    `host` is the control plane that changes first. Its Node, `own_node`, gets a certificate in the same run.
    """
    if spec.api_server.verify_kubelets is not None or not derived.kubelets_are_signed(spec):
        return spec
    known = tuple(nodes)
    if not known:  # no API server responds
        return spec
    others = [node for node in known if node.name != own_node]
    problems = serving.problems(host, others, host.read(f"{PKI_DIR}/ca.crt") or b"")
    if problems:
        names = ", ".join(sorted(problems)[:_SHOWN]) + (" and others" if len(problems) > _SHOWN else "")
        emit(Notice("info", _NOT_YET.format(names)))
        return spec
    emit(Notice("info", _FROM_NOW_ON))
    api_server = spec.api_server.model_copy(update={"verify_kubelets": True})
    return spec.model_copy(update={"api_server": api_server})
