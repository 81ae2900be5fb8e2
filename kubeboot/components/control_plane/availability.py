"""What stopping an etcd member or an API server means for the cluster, and when it is refused."""

from __future__ import annotations

import dataclasses
from typing import ClassVar

from kubeboot.base import errors, unknown
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import local_member
from kubeboot.engine.step import Blocked, Drift, View
from kubeboot.kube.objects import cluster
from kubeboot.steps import restarts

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
        if view.host.stat(local_member.manifest_path(local_member.ETCD)) is None:
            return drift  # Nothing is stopped, and a health check would wait for this very member.
        members = unknown.attempt(view.etcd.members)
        if isinstance(members, unknown.Unknown):
            return self._assess_unread(view, drift, members.error)
        voters = [member for member in members if not member.learner]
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

    def _assess_unread(self, view: View, drift: Drift, error: errors.KubebootError) -> Drift | Blocked:
        """Allow the repair of an etcd that is unusable, as it is without a quorum or valid certificates."""
        if not api_server_pause.static_pod_pids(view.host, api_server_pause.ETCD):
            return drift
        unchecked = f"its quorum could not be checked: {error.message}"
        if error.is_temporary and _is_working(view):
            hint = (
                "etcd is working; check that this machine can reach its port 2379, and run the command again"
            )
            return Blocked(f"etcd on {self.node} is not restarted, because {unchecked}", hint, error.reason)
        warning = f"etcd on {self.node} restarts, and {unchecked}"
        return dataclasses.replace(drift, warning=warning, outage=warning)


def _is_working(view: View) -> bool:
    """Return whether the member's metrics port or the API shows that etcd has a quorum."""
    member = local_member.find_member(view.host)
    if member is not None and local_member.readiness_problem(view.host, member.address) is None:
        return True
    return view.api.readiness_problem() is None


@dataclasses.dataclass(frozen=True)
class RestartApiServer:
    """Restarts a machine's API server."""

    address: str
    can_refuse: ClassVar[bool] = False

    def assess(self, view: View, drift: Drift, *, dry_run: bool) -> Drift:
        if restarts.read_api_server(view.host) is None or view.api.readiness_problem():
            return drift  # it serves no requests now either
        has_others = any(address != self.address for address, _ in cluster.control_planes(view.api))
        return drift if has_others else dataclasses.replace(drift, outage=_OUTAGE.format(ONLY_API_SERVER))
