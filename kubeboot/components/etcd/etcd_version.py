"""Upgrades of etcd, one member at a time, and the rollback to the previous minor version."""

from __future__ import annotations

import dataclasses
import functools

from kubeboot.base import retries, unknown, yaml_text
from kubeboot.components.control_plane.api_server_pause import Replaced
from kubeboot.components.etcd import live_database, local_member
from kubeboot.components.etcd.learner import own_member
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.config.versions import numbers
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.etcd.etcd_api import EtcdView, Member, MemberStatus
from kubeboot.steps import pod_logs


def version_of_image(image: str) -> str:
    """Return the version in an image name: `3.7.3` for `registry.k8s.io/etcd:3.7.3-0`."""
    return image.partition("@")[0].rpartition(":")[2].partition("-")[0].removeprefix("v")


def minor(version: str) -> tuple[int, ...]:
    """Return (3, 7) for `3.7.3`, or an empty tuple for an invalid version."""
    return numbers(version)[:2]


class MoveLeader(Step):
    """Moves the leadership to another member, so that restarting this one causes no election."""

    replaced: tuple[Replaced, ...]
    """The changes that restart this member. Once they are all done, the member may be the leader."""

    def check(self, view: View, values: Values) -> Check:
        if all(each.is_current(view.host) for each in self.replaced):
            return Ok()
        successor = self._successor(view)
        return Drift(f"move the etcd leadership to {successor.label}", "change") if successor else Ok()

    def apply(self, target: Target, values: Values) -> None:
        if successor := self._successor(target.view):
            target.etcd.move_leader(successor)

    def _successor(self, view: View) -> Member | None:
        """Return another healthy voting member if this machine's member is the leader."""
        etcd, members = view.etcd, view.etcd.members()
        own = local_member.identify(view.host, self.on).find_member(members)
        others = [member for member in members if member != own and not member.learner]
        if own is None or not others or not etcd.member_status(own).leads:
            return None
        healthy = retries.first(others, etcd.health_problem)
        return None if isinstance(healthy, unknown.Unknown) else healthy


@dataclasses.dataclass(frozen=True)
class MemberRuns:
    """This machine's member reports the version in its manifest and has a leader."""

    node: str
    deadline: float = 240.0
    sentence: str = "etcd to report the version in its manifest"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        manifest = local_member.find_member(view.host)
        if manifest is None:
            return "the etcd manifest does not exist yet"
        member = own_member(view, self.node)
        if member is None:
            return "etcd no longer has a member for this machine"
        status = view.etcd.member_status(member)
        if status.version != version_of_image(manifest.image):
            return f"etcd is still running version {status.version}"
        return view.etcd.health_problem(member)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("etcd",))


# Once all members run a new minor version, etcd writes data that the old one rejects, until a downgrade.


@dataclasses.dataclass(frozen=True)
class DataFitEarlierEtcd:
    """Whether the etcd of an earlier manifest would start on this machine's data.

    It would as long as one member runs the earlier minor version. Shortly after the last member has started
    with the new minor version, all members agree on it, and an earlier etcd exits immediately.
    """

    def problem(self, view: View, earlier: bytes) -> str | None:
        member = local_member.find_member(view.host)
        if member is None:
            return None
        running = version_of_image(member.image)
        before = version_of_image(str(yaml_text.load(earlier)["spec"]["containers"][0]["image"]))
        if minor(running) <= minor(before) or not self._is_final(view, member, minor(running)):
            return None
        return f"etcd stays at version {running}, because {before} can no longer start with its data"

    def _is_final(self, view: View, member: LocalMember, new: tuple[int, ...]) -> bool:
        read = unknown.attempt(lambda: _answers(view.etcd))
        answers = {} if isinstance(read, unknown.Unknown) else read
        if any(minor(status.version) < new for status in answers.values()):
            return False
        if answers:
            own_answers = local_member.identify(view.host, member.name).find_member(answers) is not None
            return own_answers or any(minor(status.storage_version) >= new for status in answers.values())
        try:
            agreed = unknown.attempt(lambda: _stored_version(view, member))
        except etcd_snapshot.InvalidDatabase:
            return True
        return isinstance(agreed, unknown.Unknown) or minor(agreed) >= new


def _stored_version(view: View, member: LocalMember) -> str:
    return live_database.read(view.host, member.database, etcd_snapshot.read_cluster_version) or ""


def running_versions(etcd: EtcdView) -> frozenset[str]:
    """Return the versions of the members that respond."""
    return frozenset(status.version for status in _answers(etcd).values())


def _answers(etcd: EtcdView) -> dict[Member, MemberStatus]:
    """Return the status of each member that responds."""
    answers = {each: unknown.attempt(functools.partial(etcd.member_status, each)) for each in etcd.members()}
    return {member: status for member, status in answers.items() if not isinstance(status, unknown.Unknown)}


@dataclasses.dataclass(frozen=True)
class StorageVersion:
    """All members store their data in a format that this minor version can read."""

    version: str
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"etcd's data to be in the format of {self.version}"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        newer = [m.label for m, status in _statuses(view.etcd) if self.is_newer(status)]
        return f"the storage version is still newer on {', '.join(newer)}" if newer else None

    def is_newer(self, status: MemberStatus) -> bool:
        """Return whether a member's storage version is a later minor version."""
        return minor(status.storage_version) > minor(self.version)

    def explain(self, view: View) -> str:
        return "see etcd's log on its machines: /var/log/pods/kube-system_etcd-*"


class DowngradeStorage(Step):
    """Downgrades etcd's storage so that the previous minor version can read it."""

    condition: StorageVersion

    def check(self, view: View, values: Values) -> Check:
        problem = self.condition.unmet_reason(view, values)
        return Drift(f"downgrade etcd's storage to {self.condition.version}", "change") if problem else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.etcd.downgrade(".".join(map(str, minor(self.condition.version))))


def _statuses(etcd: EtcdView) -> list[tuple[Member, MemberStatus]]:
    return [(member, etcd.member_status(member)) for member in etcd.members()]
