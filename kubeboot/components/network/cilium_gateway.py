"""Cilium's operator looks for the kinds of the Gateway API only when it starts."""

from __future__ import annotations

from kubeboot.base import unknown
from kubeboot.config import addons, cilium, cilium_notes, derived
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.versions import numbers
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import served_kinds
from kubeboot.steps.objects import ApiStep

_GROUP = "gateway.networking.k8s.io"
_API = f"{_GROUP}/v1"
_REQUIRED = frozenset(
    ("BackendTLSPolicy", "GRPCRoute", "Gateway", "GatewayClass", "HTTPRoute", "ReferenceGrant", "TLSRoute")
)
_REQUIRED_SINCE = (1, 20)
_OPTIONAL = frozenset(("ListenerSet", "TCPRoute", "UDPRoute"))
"""Both lists are from Cilium's operator/pkg/gateway-api/helpers/schemes.go."""


def steps(spec: ClusterSpec, group: str) -> tuple[Step, ...]:
    """Return the step for values with the Gateway API. It follows the addons that may define its kinds."""
    rendering = cilium.rendering(spec)
    if rendering is None or not derived.value_at(rendering.values, "gatewayAPI.enabled"):
        return ()
    others = (each for each in addons.enabled(spec) if each.name != cilium.NAME and _GROUP in each.template)
    step = RestartOperator(
        id=f"{group}.operator/gateway-api",  # Outside the group, for which a new Node waits.
        title="Let Cilium's operator find the Gateway API",
        on=CLUSTER,
        requires=frozenset({f"{group}/recorded"}),
        after=frozenset(f"{group.removesuffix(cilium.NAME)}{each.name}/" for each in others),
        required=_REQUIRED if numbers(rendering.version)[:2] >= _REQUIRED_SINCE else frozenset(),
        is_absent=(cilium_notes.read(spec).apis or {}).get(f"{_API}/GatewayClass") is False,
    )
    return (step,)


class RestartOperator(ApiStep):
    """Restarts the operator, which carries no traffic, for a kind that it may not have found."""

    required: frozenset[str]
    is_absent: bool
    """The Gateway API is known to be gone. A discovery that omits a kind does not prove that."""

    def _check(self, view: View) -> Check:
        operator = view.api.get("apps/v1", "Deployment", cilium.OPERATOR, cilium.NAMESPACE)
        served = unknown.attempt(lambda: _served(view.api))
        if isinstance(served, unknown.Unknown):
            return Ok(f"whether Cilium's operator has found the Gateway API is unknown: {served.why}")
        warning = ""
        if served and (missing := ", ".join(sorted(self.required - served))):
            warning = (
                f"Cilium serves no Gateway, because the cluster lacks {missing} of {_API}; install the"
                " CustomResourceDefinitions that Cilium's documentation lists, and run `kubeboot up`"
            )
        path = ("spec", "template", "metadata", "annotations", cilium.GATEWAY_KINDS)
        found = set(str(derived.value_at(operator, path) or "").split())
        if operator is None or served == found or (served < found and not self.is_absent):
            return Ok(warning)
        return Drift(f"restart {cilium.OPERATOR} for the Gateway API's kinds", "change", warning=warning)

    def apply(self, target: Target, values: Values) -> None:
        annotations = {cilium.GATEWAY_KINDS: " ".join(sorted(_served(target.api)))}
        patch = {"spec": {"template": {"metadata": {"annotations": annotations}}}}
        target.api.patch_merge("apps/v1", "Deployment", cilium.OPERATOR, patch, cilium.NAMESPACE)


def _served(api: ApiView) -> frozenset[str]:
    return served_kinds.read(api, _API) & (_REQUIRED | _OPTIONAL)
