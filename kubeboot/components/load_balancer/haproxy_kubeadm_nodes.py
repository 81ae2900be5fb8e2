"""haproxy on nodes that joined with `kubeadm join`, where kube-proxy and flannel need it too.

kubeboot's own nodes have a label and a static pod. On the others a DaemonSet runs haproxy, with the servers
from a ConfigMap. That has one key for each control plane, so that two which join at once do not overwrite
each other.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.base import templating
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.kubelet import config
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.pki import addresses
from kubeboot.steps import objects

NAME = "kubeboot-local-lb"
"""The name of both the DaemonSet and the ConfigMap."""
NAMESPACE = "kube-system"
SERVER = "load-balancer/foreign-server"
_CONFIG_MAP = ("v1", "ConfigMap", NAME, NAMESPACE)
_SUFFIX = ".server"
_SHARED_SETTINGS = NodeSettings(name="", address="127.0.0.1", role="worker")
"""The settings that all such nodes share."""


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step for the first control plane, where the addon's template creates the ConfigMap."""
    return server_steps(spec, node, ("control-plane/ready", f"load-balancer/configmap-{NAME}"))


def server_steps(
    spec: ClusterSpec, node: NodeSettings, requires: Iterable[StepRef] = ("control-plane/ready",)
) -> tuple[Step, ...]:
    """Return the step that adds a control plane's API server to the ConfigMap."""
    if not is_used(spec):
        return ()
    line = haproxy.server_line(addresses.join(node.address, spec.api_server.bind_port))
    step = EnsureServer(
        id=SERVER,
        title=f"Add {node.name} to the load balancer of kubeadm-joined nodes",
        on=node.name,
        requires=frozenset(requires),
        node=node.name,
        line=line,
    )
    return (step,)


def remove_server_step(prefix: str, node: str, requires: frozenset[StepRef]) -> Step:
    """Return the step that removes a control plane's API server from the ConfigMap."""
    return RemoveServer(
        id=f"{prefix}/servers",
        title=f"Remove {node} from the ConfigMap {NAME}",
        on=CLUSTER,
        requires=requires,
        node=node,
    )


def is_used(spec: ClusterSpec) -> bool:
    """Return whether kube-proxy and flannel connect to haproxy on their own node."""
    return endpoint.runs_haproxy(spec, "worker")


def values(spec: ClusterSpec) -> Mapping[str, object]:
    """Return the template's values. A changed script replaces the pods; a changed configuration does not."""
    script = ("follow.sh", templating.template("haproxy/follow.sh"))
    return {
        "workload": NAME,
        "label": config.LOCAL_LB[0],
        "files": (script, ("haproxy.base.cfg", haproxy.config(spec, _SHARED_SETTINGS))),
        "inputs": objects.config_map_digest((script,)),
        "port": spec.load_balancer.port,
        "health": haproxy.health_port(spec),
        "user": haproxy.USER,
        "pki": PKI_DIR,
    }


class EnsureServer(objects.ApiStep):
    """The ConfigMap has this control plane's server line; the other keys stay."""

    node: str
    line: str

    def _check(self, view: View) -> Check:
        if _servers(view).get(_key(self.node)) == self.line:
            return Ok()
        return Drift(f"{NAMESPACE}/{NAME}: {self.line.strip()}", "change")

    def apply(self, target: Target, values: Values) -> None:
        data = {"data": {_key(self.node): self.line}}
        if target.api.get(*_CONFIG_MAP) is None:
            meta = {"name": NAME, "namespace": NAMESPACE}
            target.api.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, **data})
        else:
            _patch_config_map(target, data)


class RemoveServer(Step):
    """The ConfigMap, if it exists, has no server line of this machine."""

    node: str

    def check(self, view: View, values: Values) -> Check:
        has_server = _key(self.node) in _servers(view)
        return Drift(f"{NAMESPACE}/{NAME}: remove {self.node}", "change") if has_server else Ok()

    def apply(self, target: Target, values: Values) -> None:
        _patch_config_map(target, {"data": {_key(self.node): None}})


def read_addresses(api: ApiView) -> dict[str, str]:
    """Return the address that each control plane has added, by its name."""
    data = (api.get(*_CONFIG_MAP) or {}).get("data") or {}
    return {
        key.removesuffix(_SUFFIX): addresses.host_of(server)
        for key, line in data.items()
        if key.endswith(_SUFFIX)
        for server in haproxy.parse_servers(line.encode())
    }


def _key(node: str) -> str:
    return f"{node}{_SUFFIX}"


def _servers(view: View) -> Mapping[str, str]:
    return (view.api.get(*_CONFIG_MAP) or {}).get("data") or {}


def _patch_config_map(target: Target, patch: Object) -> None:
    version, kind, name, namespace = _CONFIG_MAP
    target.api.patch_merge(version, kind, name, patch, namespace)
