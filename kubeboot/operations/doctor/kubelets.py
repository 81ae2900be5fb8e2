"""Checks of kubelet serving certificates, which logs, `exec` and metrics depend on."""

from __future__ import annotations

import datetime
from collections.abc import Iterable

from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.credentials import certificate_approver
from kubeboot.components.effective import static_pods as effective_pods
from kubeboot.components.kubelet import serving
from kubeboot.components.kubelet.config import ADDRESS
from kubeboot.config import derived
from kubeboot.kube.clients.api import if_permitted
from kubeboot.kube.objects import cluster, object_status
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.preflight.model import Finding

PATIENCE = datetime.timedelta(minutes=2)
_LOG = f"on each control plane: journalctl -u {certificate_approver.UNIT}"


def requests(context: DoctorContext) -> Iterable[Finding]:
    """Report certificate signing requests that were refused or have been pending for too long."""
    now = datetime.datetime.now(datetime.UTC) - context.status.skew
    for request in context.status.requests:
        name = f"KubeletRequest-{request.node}"
        if request.refusal:
            yield Finding(
                name,
                f"the kubelet of {request.node} was refused a serving certificate: {request.refusal}",
                f"if its address has changed: kubectl label node {arg(request.node)} {ADDRESS}-; "
                f"if the request is legitimate: kubectl certificate approve {arg(request.name)}",
                about=request.node,
            )
        elif request.created is None or now - request.created > PATIENCE:
            hint = f"{_LOG}; systemctl restart {certificate_approver.UNIT}"
            message = f"the kubelet of {request.node} is waiting for its serving certificate"
            yield Finding(name, message, hint, about=request.node)


def certificates(context: DoctorContext) -> Iterable[Finding]:
    """Report kubelets whose certificates the API server cannot verify."""
    authority = context.host.read(f"{PKI_DIR}/ca.crt")
    if not context.control_plane or authority is None or not derived.kubelets_are_signed(context.spec):
        return
    ready = {node["metadata"]["name"] for node in context.nodes if object_status.is_ready(node)}
    found = if_permitted(lambda: cluster.read_nodes(context.api)) if ready else ()
    nodes = [node for node in found if node.name in ready] if isinstance(found, tuple) else []
    problems = serving.problems(context.host, nodes, authority)
    flags = effective_pods.read_flags(context.host, "kube-apiserver") if problems else {}
    if flags.get("kubelet-certificate-authority") if flags else context.spec.api_server.verify_kubelets:
        for name, problem in sorted(problems.items()):
            yield Finding(
                f"KubeletCertificate-{name}",
                f"kubectl logs and exec fail on {name}: the API server cannot verify its kubelet: {problem}",
                f"on {name}: journalctl -u kubelet; {_LOG}",
                about=name,
            )
    elif context.spec.api_server.verify_kubelets is None and problems:
        yield Finding(
            "KubeletVerification",
            "the API server does not verify kubelets, because these have no certificate from the cluster CA: "
            f"{', '.join(sorted(problems))}",
            "run kubeboot up twice; or run kubeboot init here, join on each listed Node, and init again",
            "warning",
        )
