"""Another version of etcd, one member at a time, and the way back to the minor before."""

from __future__ import annotations

import contextlib
import dataclasses

from kubeboot import errors, render
from kubeboot.components.control_plane.api_server_pause import Replaced
from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.learner import own_member
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.open_file import open_file
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.etcd.etcd_api import EtcdView, Member, MemberStatus
from kubeboot.steps import pod_logs


def version_of_image(image: str) -> str:
    """`3.7.3` of `registry.k8s.io/etcd:3.7.3-0`."""
    return image.partition("@")[0].rpartition(":")[2].partition("-")[0].removeprefix("v")


def minor(version: str) -> tuple[int, ...]:
    """(3, 7) of `3.7.3`; empty for anything that is no version."""
    parts = version.removeprefix("v").split(".")[:2]
    return tuple(map(int, parts)) if len(parts) == 2 and all(part.isdigit() for part in parts) else ()


@dataclasses.dataclass(frozen=True, kw_only=True)
class MoveLeader(Step):
    """Another member leads etcd, so that the restart of this one causes no election."""

    replaced: tuple[Replaced, ...]
    """What restarts this member. If all of it is done, the member may lead."""

    def check(self, view: View, values: Values) -> Check:
        if all(each.is_current(view.host) for each in self.replaced):
            return Ok()
        successor = self._successor(view)
        return Drift(f"let {successor.label} lead etcd", "change") if successor else Ok()

    def apply(self, target: Target, values: Values) -> None:
        if successor := self._successor(target.view):
            target.etcd.move_leader(successor)

    def _successor(self, view: View) -> Member | None:
        """A healthy voter, if this machine's member leads."""
        etcd, members = view.etcd, view.etcd.members()
        own = local_member.identify(view.host, self.on).find_member(members)
        others = [member for member in members if member != own and not member.learner]
        if own is None or not others or not etcd.member_status(own).leads:
            return None
        return next((member for member in others if etcd.health_problem(member) is None), None)


@dataclasses.dataclass(frozen=True)
class MemberRuns:
    """This machine's member answers with the version of its manifest, and has a leader."""

    node: str
    deadline: float = 240.0
    sentence: str = "etcd to answer with the version of its manifest"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        manifest = local_member.find_member(view.host)
        if manifest is None:
            return "its manifest does not exist yet"
        try:
            member = own_member(view, self.node)
            if member is None:
                return "etcd has no member for this machine any more"
            status = view.etcd.member_status(member)
        except errors.KubebootError as error:
            return error.message
        if status.version != version_of_image(manifest.image):
            return f"it still runs {status.version}"
        return view.etcd.health_problem(member)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("etcd",))


# Once all members run a new minor, etcd writes data that the old one refuses, until it is told to go back.


@dataclasses.dataclass(frozen=True)
class DataFitEarlierEtcd:
    """Whether the etcd of an earlier manifest would start on this machine's data.

    While one member has the earlier minor, it would. A moment after the last one has started with the new
    minor all members agree on that, and an earlier etcd ends at once.
    """

    def problem(self, view: View, earlier: bytes) -> str | None:
        member = local_member.find_member(view.host)
        if member is None:
            return None
        running = version_of_image(member.image)
        before = version_of_image(str(render.load(earlier)["spec"]["containers"][0]["image"]))
        if minor(running) <= minor(before) or not self._is_final(view, member, minor(running)):
            return None
        return f"etcd stays at {running}: on its data {before} would not start any more"

    def _is_final(self, view: View, member: LocalMember, new: tuple[int, ...]) -> bool:
        answers = _answers(view.etcd)
        if any(minor(status.version) < new for status in answers.values()):
            return False
        if answers:
            own_answers = local_member.identify(view.host, member.name).find_member(answers) is not None
            return own_answers or any(minor(status.storage_version) >= new for status in answers.values())
        try:
            file = open_file(view.host, member.database)
            agreed = etcd_snapshot.read_cluster_version(file, member.database) if file else ""
        except (errors.KubebootError, etcd_snapshot.InvalidDatabase):
            return True
        return minor(agreed) >= new


def running_versions(etcd: EtcdView) -> frozenset[str]:
    """The versions of the members that answer."""
    return frozenset(status.version for status in _answers(etcd).values())


def _answers(etcd: EtcdView) -> dict[Member, MemberStatus]:
    """What those members say of themselves that answer."""
    answers = {}
    with contextlib.suppress(errors.KubebootError):
        for member in etcd.members():
            with contextlib.suppress(errors.KubebootError):
                answers[member] = etcd.member_status(member)
    return answers


@dataclasses.dataclass(frozen=True)
class StorageVersion:
    """All members write data that this minor can read."""

    version: str
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"etcd's data to be in the format of {self.version}"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        newer = [m.label for m, status in _statuses(view.etcd) if self.is_newer(status)]
        return f"newer on {', '.join(newer)}" if newer else None

    def is_newer(self, status: MemberStatus) -> bool:
        """Whether a member's data is of a later minor."""
        return minor(status.storage_version) > minor(self.version)

    def explain(self, view: View) -> str:
        return "see etcd's log on its machines: /var/log/pods/kube-system_etcd-*"


@dataclasses.dataclass(frozen=True, kw_only=True)
class DowngradeStorage(Step):
    """etcd's data can be read by the minor before."""

    condition: StorageVersion

    def check(self, view: View, values: Values) -> Check:
        problem = self.condition.unmet_reason(view, values)
        return Drift(f"write etcd's data as {self.condition.version} does", "change") if problem else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.etcd.downgrade(".".join(map(str, minor(self.condition.version))))


def _statuses(etcd: EtcdView) -> list[tuple[Member, MemberStatus]]:
    return [(member, etcd.member_status(member)) for member in etcd.members()]
