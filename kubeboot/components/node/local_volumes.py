"""Volumes that exist on only one machine. Their pods cannot start once that machine has left the cluster."""

from __future__ import annotations

import functools
from collections.abc import Sequence

from kubeboot.base.quoting import arg
from kubeboot.base.unknown import Unknown
from kubeboot.components.node import placement
from kubeboot.components.node.presence import Presence
from kubeboot.components.workloads.places import read_volume_terms
from kubeboot.engine.step import Blocked, Check, CheckOnly, Ok, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import objects

_NAME = "LocalVolumes"


class RequireNoLocalVolumes(CheckOnly):
    """No claim is bound to a volume that only this Node can mount, unless its machine is unreachable."""

    node: str
    presence: Presence = Presence()
    ignored: frozenset[str] = frozenset()
    """The preflight errors that the user ignores. `all` does not include this one."""
    needs_api: bool = True
    """False for a reset, which takes an unusable cluster apart, and then cannot delete the Node."""

    def check(self, view: View, values: Values) -> Check:
        if not self.ignored.isdisjoint((_NAME, _NAME.lower())):
            return Ok()
        read = functools.partial(claims_on, view.api, self.node)
        claims = read() if self.needs_api else objects.unless_down(view.api, read)
        if isinstance(claims, Unknown) or not (claims and self.presence.is_reachable(view, self.node)):
            return Ok()
        namespace, _, name = claims[0].partition("/")
        return Blocked(
            f"{self.node} holds local volumes that are in use ({shortened(claims)}); "
            "their pods cannot start on any other node",
            f"copy the data you need and delete the claims (`kubectl -n {arg(namespace)} delete pvc "
            f"{arg(name)}`), or leave the data on the machine with --ignore-preflight-errors={_NAME}",
            "KB_LOCAL_VOLUMES",
        )


def describe_stranded(node: str, claims: Sequence[str]) -> str:
    """Return the warning for the claims of a machine that was unreachable, or removed despite them."""
    return (
        f"the volumes of {shortened(claims)} existed only on {node}: their pods stay Pending until you "
        "delete these claims or the machine joins again"
    )


def claims_on(api: ApiView, node: str) -> Sequence[str]:
    """Return the claims (namespace/name) whose volumes no other Node can mount."""
    volumes = read_volume_terms(api)
    nodes = placement.read_nodes(api) if volumes else ()
    return [
        claim
        for claim, terms in volumes.items()
        if [each.name for each in nodes if each.satisfies(terms)] == [node]
    ]
