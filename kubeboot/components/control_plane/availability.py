"""What stopping an etcd member or an API server means for the cluster, and when it is refused."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot import errors
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import local_member
from kubeboot.engine.step import Blocked, Drift, View
from kubeboot.kube.objects import cluster

ONLY_API_SERVER = "the cluster has no other API server"
_OUTAGE = "the API is unavailable meanwhile, because {}"


def etcd_outage_cause(voters: int) -> str:
    """Return why an etcd of this size is unavailable while any one member is stopped, or "" if it is not."""
    return {1: "etcd has only one member", 2: "etcd needs both of its members for a quorum"}.get(voters, "")


@dataclasses.dataclass(frozen=True)
class StopMember:
    """Stops a machine's etcd member for a while. It is refused if the quorum depends on that member.

    With one or two members, the outage is unavoidable and is only reported. An unhealthy member can always
    be restarted, because that may be its repair.
    """

    node: str
    can_refuse: ClassVar[bool] = True

    def assess(self, view: View, drift: Drift, *, dry_run: bool) -> Drift | Blocked:
        try:
            voters = [member for member in view.etcd.members() if not member.learner]
        except errors.KubebootError as error:
            if not api_server_pause.static_pod_pids(view.host, api_server_pause.ETCD):
                return drift
            unknown = f"etcd on {self.node} restarts, and its quorum could not be checked: {error.message}"
            return dataclasses.replace(drift, warning=unknown, outage=unknown)
        own = local_member.identify(view.host, self.node).find_member(voters)
        if own is None:
            return drift
        if cause := etcd_outage_cause(len(voters)):
            return dataclasses.replace(drift, outage=_OUTAGE.format(cause))
        unhealthy = [member for member in voters if view.etcd.health_problem(member)]
        if own in unhealthy or len(voters) - len(unhealthy) - 1 > len(voters) // 2:
            return drift
        return Blocked(
            f"etcd would lose its quorum while its member on {self.node} restarts; not healthy:"
            f" {', '.join(member.label for member in unhealthy)}",
            "repair those members, or remove them with `kubeboot node remove` or `kubeboot etcd remove`;"
            " then run the same command again",
            "KB_ETCD_QUORUM",
        )


@dataclasses.dataclass(frozen=True)
class RestartApiServer:
    """Restarts a machine's API server."""

    address: str
    can_refuse: ClassVar[bool] = False

    def assess(self, view: View, drift: Drift, *, dry_run: bool) -> Drift:
        if view.api.readiness_problem():
            return drift  # it serves no requests now either
        has_others = any(address != self.address for address, _ in cluster.control_planes(view.api))
        return drift if has_others else dataclasses.replace(drift, outage=_OUTAGE.format(ONLY_API_SERVER))
