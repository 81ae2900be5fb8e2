"""The steps that prepare an adopted machine before its kubelet is replaced.

They keep the kubelet's custom settings, sign its first serving certificate, free haproxy's port, and install
a guard script for kubeadm.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import clocks, errors, templating, yaml_text
from kubeboot.base.paths import KUBELET_PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.credentials import certificates
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.kubelet.certificate import SERVER_LINK
from kubeboot.components.kubelet.config import LOCAL_LB
from kubeboot.components.load_balancer import haproxy_kubeadm_nodes
from kubeboot.config import derived
from kubeboot.config.node import RESOLVED_RESOLV_CONF, NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView
from kubeboot.pki import build, pem, profiles
from kubeboot.preflight.model import Finding
from kubeboot.steps import files

KUBEADM_GUARD = "/usr/local/sbin/kubeadm"
_FIRST_CERTIFICATE = f"{KUBELET_PKI_DIR}/kubelet-server-kubeboot.pem"
_KIND = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}
_HEADER = (
    "# What this machine's kubelet had beyond the cluster's settings when it was adopted. Yours to change.\n"
)


def without_derived(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return a KubeletConfiguration without the fields that kubeadm and kubeboot detect on each machine."""
    is_resolved = fields.get("resolvConf") == RESOLVED_RESOLV_CONF
    names = {"containerRuntimeEndpoint", *(("resolvConf",) if is_resolved else ())}
    return {name: value for name, value in fields.items() if name not in names}


@dataclasses.dataclass(frozen=True)
class KeptKubelet:
    """The kubelet settings that are specific to one machine."""

    settings: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """Fields of its configuration; None removes a shared one."""
    unit: str = dataclasses.field(default="", repr=False)
    """The text of a drop-in for its unit."""


def file_steps(host: str, kubelet: KeptKubelet, *, has_kubeadm: bool) -> tuple[Step, ...]:
    """Return the steps that write the kubelet's drop-ins and the guard for kubeadm, where needed."""
    settings = (
        "adopt/kubelet-settings",
        "Keep the kubelet's custom settings",
        kubelet_service.ADOPTED_CONFIG,
        _HEADER + yaml_text.dump({**_KIND, **kubelet.settings}),
        0o600,
    )
    guard = (
        "adopt/kubeadm",
        "Install a kubeadm guard that lists the equivalent kubeboot commands",
        KUBEADM_GUARD,
        templating.template("adoption/kubeadm.sh"),
        0o755,
    )
    unit = files.EnsureFile(
        id="adopt/kubelet-unit",
        title="Keep the settings of the kubelet's unit",
        on=host,
        requires=frozenset({"trees/"}),
        path=kubelet_service.ADOPTED_UNIT,
        data=(_HEADER + kubelet.unit).encode(),
        mode=0o600,
        secret=True,
        configures=kubelet_service.RUNS,
    )
    rows = (*((settings,) if kubelet.settings else ()), *((guard,) if has_kubeadm else ()))
    return (*files.file_steps(host, rows), *((unit,) if kubelet.unit else ()))


def find_refusal(spec: ClusterSpec, node: NodeSettings) -> Finding | None:
    """Return why the CA must not sign a worker's first serving certificate."""
    if not (node.refused_names and derived.kubelets_are_signed(spec)):
        return None
    return Finding(
        "WorkerCertificate",
        f"its kubelet cannot get a serving certificate: {'; '.join(why for _, why in node.refused_names)}",
        "find out why it reports that, and list it with its real name and `address` (with Ansible, `ip`), or "
        "leave it out; if the API servers' certificate really names it, set "
        "`kubelet: {serverTLSBootstrap: false}` in --config FILE",
    )


def worker_steps(spec: ClusterSpec, node: NodeSettings, authority: build.KeyPair) -> tuple[Step, ...]:
    """Return the steps that let a worker's new kubelet serve logs immediately and start haproxy."""
    if refused := find_refusal(spec, node):  # A resumed adoption has not run the checks.
        message = f"{node.name}: {refused.message}"
        raise errors.PreflightFailed(message, hint=refused.hint, reason="KB_ADOPTION")
    row = next(row for row in profiles.CERTIFICATES if row.name == "kubelet-server")
    certificate = EnsureServingCertificate(
        id="adopt/serving-certificate",
        title="Sign the kubelet's first serving certificate",
        on=node.name,
        requires=frozenset({"trees/"}),
        profile=dataclasses.replace(
            row.profile(certificates.site(spec, node)), organizations=("system:nodes",)
        ),
        authority=authority,
        days=spec.certificates.validity_days,
    )
    port = StopHaproxyPod(
        id="adopt/haproxy-pod",
        title="Stop the haproxy pod for nodes that joined with kubeadm",
        on=node.name,
        settle=_HaproxyPodStopped(node.name),
    )
    is_signed = derived.kubelets_are_signed(spec)
    return (*((certificate,) if is_signed else ()), *((port,) if node.runs_haproxy else ()))


class EnsureServingCertificate(Step):
    """Ensures that the kubelet has a serving certificate, so it can respond before its CSR is approved."""

    profile: profiles.Profile
    authority: build.KeyPair = dataclasses.field(repr=False)
    days: int

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.stat(SERVER_LINK) else Drift(f"create {SERVER_LINK}")

    def undo(self, view: View) -> Sequence[Undo]:
        return (*files.undo_path(view, _FIRST_CERTIFICATE), *files.undo_path(view, SERVER_LINK))

    def apply(self, target: Target, values: Values) -> None:
        key = build.new_key("ECDSA-P256")
        signed = build.certificate(
            self.profile, key.public_key(), self.authority, days=self.days, at=clocks.utc_now()
        )
        target.host.write(_FIRST_CERTIFICATE, signed + pem.encode_key(key), certificates.KEY_MODE)
        target.host.symlink(SERVER_LINK, _FIRST_CERTIFICATE)


def has_haproxy_pod(api: ApiView, node: str) -> bool:
    """Return whether the haproxy DaemonSet runs on the Node, as it does where kubeadm joined later."""
    labels = f"k8s-app={haproxy_kubeadm_nodes.NAME}"
    return bool(api.list("v1", "Pod", haproxy_kubeadm_nodes.NAMESPACE, labels, f"spec.nodeName={node}"))


class StopHaproxyPod(Step):
    """Stops the haproxy DaemonSet's pod before the kubelet needs the static pod, which has the same ports."""

    def check(self, view: View, values: Values) -> Check:
        return Drift("stop the haproxy pod", "remove") if has_haproxy_pod(view.api, self.on) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.api.patch_merge("v1", "Node", self.on, {"metadata": {"labels": dict((LOCAL_LB,))}})


@dataclasses.dataclass(frozen=True)
class _HaproxyPodStopped:
    node: str
    deadline: float = 180.0
    sentence: str = f"the pod of DaemonSet {haproxy_kubeadm_nodes.NAME} to terminate"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return "the pod still exists" if has_haproxy_pod(view.api, self.node) else None

    def explain(self, view: View) -> str:
        return f"see `kubectl get pods -n kube-system --field-selector spec.nodeName={arg(self.node)}`"
