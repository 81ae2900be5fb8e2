"""This machine as a member of etcd: added as a learner, started, and promoted to a voter."""

from __future__ import annotations

import contextvars
import dataclasses
import functools
from collections.abc import Iterable

from kubeboot.base import errors, read_only, unknown, waiting
from kubeboot.base.quoting import arg
from kubeboot.components.etcd import local_member, member_damage, set_aside, stored_members
from kubeboot.components.etcd.member_damage import Damage
from kubeboot.engine.step import Blocked, Check, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.values import Key, Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.etcd import etcd_api
from kubeboot.kube.etcd.etcd_api import Etcd, EtcdView, Member, retry_until_applied
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import addresses
from kubeboot.steps import pod_logs

MEMBERS: Key[tuple[Member, ...]] = Key("etcd/members")
"""The members, including this machine's."""

TURN_SECONDS = 240.0


def own_member(view: View, name: str, *addresses: str) -> Member | None:
    """Return this machine's etcd member."""
    return local_member.identify(view.host, name, addresses).find_member(view.etcd.members())


def correct_address(etcd: Etcd, member: Member, peer_url: str) -> None:
    """Update the member's peer URL, so that the other members reach it at its current address."""
    retry_until_applied(
        lambda: etcd.set_peer_url(member, peer_url),
        lambda: any(peer_url in m.peer_urls for m in etcd.members() if m.id == member.id),
    )


def _correction(member: Member, peer_url: str) -> Drift:
    return Drift(f"correct this machine's address in etcd: {member.peer_urls[0]} → {peer_url}", "change")


def removal_command(member: Member | None) -> str:
    """Return the command that removes the member of a machine that no longer exists.

    A member that has never started has no name, so its address is used instead.
    """
    name = (member.name or local_member.host_of(member.peer_urls[0])) if member else "NAME"
    return (
        f"`sudo kubeboot node remove {arg(name)}` on a control plane, "
        f"or `sudo kubeboot etcd remove {arg(name)}` on a dedicated etcd machine"
    )


def _taken_address(members: Iterable[Member], address: str, own: Member | None = None) -> Blocked | None:
    """Return Blocked if another member is registered at this address. It may only be switched off."""
    other = next((member for member in members if member != own and member.has_peer(address)), None)
    if other is None:
        return None
    where = f"; this machine, {own.label}, is registered at {', '.join(own.peer_urls)}" if own else ""
    return Blocked(
        f"the etcd member {other.label} is registered at this machine's address {address}{where}",
        hint=f"if the machine of {other.label} no longer exists, run {removal_command(other)}, then repeat "
        "this command; otherwise, give each of the two machines the address that etcd has registered for it",
        reason="KB_ETCD_ADDRESS",
    )


@dataclasses.dataclass(frozen=True)
class NoOtherLearner:
    """No other learner exists. etcd accepts only one, so another machine's must be promoted first."""

    address: str
    deadline: float = 240.0
    sentence: str = "etcd to accept this machine as a learner"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        members = view.etcd.members()
        other = self._other(members)
        is_listed = any(member.has_peer(self.address) for member in members)
        return None if other is None or is_listed else f"{other.label} is joining"

    def explain(self, view: View) -> str:
        return (
            "if that machine's join has failed, run it there again; if the machine no longer exists, remove "
            f"its member: {removal_command(self._joining(view))}"
        )

    def _joining(self, view: View) -> Member | None:
        members = unknown.attempt(view.etcd.members)
        return None if isinstance(members, unknown.Unknown) else self._other(members)

    def _other(self, members: Iterable[Member]) -> Member | None:
        return next(
            (member for member in members if member.learner and not member.has_peer(self.address)), None
        )


class AddLearner(Step):
    """etcd has a member for this machine at its current address: a new learner or the existing member."""

    address: str
    data_dir: str
    damage: Damage | None = None
    """What the run has already found. The step itself examines only a member that fails to start."""

    def check(self, view: View, values: Values) -> Check:
        members = view.etcd.members()
        member = self._identify(view.host).find_member(members)
        if member is None:
            return self._check_new(view.host, members)
        if not member.name:
            return Ok()
        batch_reads.prefetch(view.host, view.host.processes, lambda: self._has_data(view.host))
        has_data, has_moved = self._has_data(view.host), not member.has_peer(self.address)
        blocked = self._check_moved(view, members, member) if has_moved else None
        if blocked is not None:
            return blocked
        if damage := self._find_damage(view.host):
            kept = set_aside.destination(view.host, self.data_dir)
            why = f"its data is damaged, and is kept in {kept}: {damage.cause}"
            return Drift(f"replace the etcd member {self.on}: {why}", "change")
        if not has_data:
            old = f", which was at {', '.join(member.peer_urls)}" if has_moved else ""
            return Drift(f"replace the etcd member {self.on}{old}: its data is missing", "change")
        return _correction(member, self._peer_url) if has_moved else Ok()

    def _check_new(self, host: HostView, members: Iterable[Member]) -> Check:
        if host.stat(f"{self.data_dir}/member") and not self._find_damage(host):
            return Blocked(
                f"{self.data_dir} holds the data of a member that was removed from etcd",
                hint=f"run `{set_aside.COMMAND}` on {self.on}, and then run the same command again",
                reason="KB_ETCD_REMOVED",
            )
        return _taken_address(members, self.address) or Drift("add this machine to etcd as a learner")

    def _check_moved(self, view: View, members: Iterable[Member], member: Member) -> Blocked | None:
        """Return Blocked if the member belongs to another machine, or another member has its new address."""
        own = (self.address, *machine_addresses(view.host.facts()))
        identity = dataclasses.replace(self._identify(view.host), addresses=own)
        if identity.runs_elsewhere(view.etcd, member):
            return self._copied(member) if identity.member_id else self._name_taken(member)
        return _taken_address(members, self.address, member)

    def _identify(self, host: HostView) -> MachineIdentity:
        member_id = local_member.read_member_id(host, self.data_dir)
        return MachineIdentity(self.on, member_id, addresses=(self.address,))

    def _has_data(self, host: HostView) -> bool:
        return stored_members.has_data(host, self.data_dir)

    def _find_damage(self, host: HostView) -> Damage | None:
        member_id = local_member.read_member_id(host, self.data_dir)
        if member_id and self.damage and self.damage.member_id == member_id:
            return self.damage
        if member_id and not member_damage.keeps_failing(host):
            return None
        return member_damage.find(host, self.data_dir)

    def _copied(self, original: Member) -> Blocked:
        """Return the result for two machines that have the same member's data."""
        return Blocked(
            f"{self.data_dir} is a copy of the data of {original.label}, which runs at "
            f"{', '.join(original.peer_urls)}",
            hint="if this machine is the copy, run `kubeboot reset` on it, then join again",
            reason="KB_ETCD_DATA",
        )

    def _name_taken(self, namesake: Member) -> Blocked:
        return Blocked(
            f"etcd already has a healthy member named {self.on}, at {', '.join(namesake.peer_urls)}",
            hint="give this machine another name with --node-name; to replace the other machine, first run "
            f"`kubeboot node remove {arg(self.on)}` on a control plane",
            reason="KB_NODE_NAME_TAKEN",
        )

    @property
    def _peer_url(self) -> str:
        return addresses.url(self.address, etcd_api.PEER_PORT)

    def apply(self, target: Target, values: Values) -> None:
        """Add the learner. The lock is held per attempt, because another learner needs it for promotion."""
        # An attempt changes the membership, so its health checks must confirm failures as outside a wait.
        outside = contextvars.copy_context()
        waiting.until(
            lambda: outside.run(self._add, target) or waiting.NotYet("another machine is joining"),
            "etcd to accept another learner",
            TURN_SECONDS,
            hint="run the same command again when the other machines have joined",
            interval=0.2,
            report=waiting.silently,
        )

    def _add(self, target: Target) -> bool:
        with target.etcd.exclusively():
            blocked = self.check(target.view, Values())
            if isinstance(blocked, Blocked):
                raise errors.KubebootError(blocked.message, hint=blocked.hint, reason=blocked.reason)
            members = target.etcd.members()
            old = self._identify(target.host).find_member(members)
            if old is not None and not old.name:
                return True
            is_damaged = self._find_damage(target.host) is not None
            if old is not None and self._has_data(target.host) and not is_damaged:
                correct_address(target.etcd, old, self._peer_url)
                return True
            if old is not None:
                self._require_quorum(target.etcd, old)
            if is_damaged:
                set_aside.move(target.host, self.data_dir)
            elif target.host.stat(f"{self.data_dir}/member"):
                target.host.remove_tree(f"{self.data_dir}/member")
            if old is not None:
                etcd_api.remove_member(target.etcd, old)
            if target.host.stat(manifest := local_member.manifest_path(local_member.ETCD)):
                target.host.remove(manifest)  # With its flags, a former first member would found a cluster.
            if any(member.learner for member in members if member != old):
                return False
            try:
                etcd_api.retry_until_applied(
                    lambda: target.etcd.add_learner(self._peer_url),
                    lambda: any(member.has_peer(self.address) for member in target.etcd.members()),
                )
            except etcd_api.EtcdRefused as error:
                raise self._explain_refusal(target.etcd, error) from error
            return True

    def _explain_refusal(self, etcd: EtcdView, error: errors.KubebootError) -> errors.KubebootError:
        """Name the voting member that is down. etcd rejects new members then, but does not say why."""
        down = [
            member
            for member in etcd.members()
            if not member.learner and etcd.health_problem(member) is not None
        ]
        if not down:
            return error
        names = ", ".join(member.label for member in down)
        return errors.KubebootError(
            f"etcd does not accept new members while {names} is not responding",
            hint=f"start that member again, or remove it with {removal_command(down[0])}; then join again",
            reason="KB_ETCD_UNHEALTHY",
        )

    def _require_quorum(self, etcd: EtcdView, member: Member) -> None:
        problem = etcd_api.quorum_problem(etcd, member)
        if problem is not None:
            down = [m.label for m in etcd.members() if m != member and etcd.health_problem(m) is not None]
            raise errors.KubebootError(
                f"this machine's old etcd member cannot be replaced: {problem}",
                hint=f"bring back {', '.join(down) or 'the other members'}; then run the same command again",
                reason="KB_ETCD_QUORUM",
            )

    def read(self, view: View, key: Key[tuple[Member, ...]]) -> tuple[Member, ...]:
        return view.etcd.members()


# The learner's start and its promotion.

_QUORUM_READ = "/readyz?exclude=non_learner"
"""Served on the metrics port, which opens 7 s before the client port if etcd started without data (see
`prefill`)."""


def quorum_read_problem(view: View, address: str) -> str | None:
    """Return why this machine's etcd cannot read with a quorum, or None if it can."""
    problem = functools.partial(local_member.readiness_problem, view.host, address, _QUORUM_READ)
    return batch_reads.beside_batch(view.host, (address, _QUORUM_READ), problem)


@dataclasses.dataclass(frozen=True)
class LearnerStarted:
    """The learner runs: the other members know its name, and it can read with a quorum.

    etcd promotes only a learner that is in sync, but does not check that it still runs.
    """

    node: str
    address: str
    deadline: float = 240.0
    sentence: str = "etcd to run on this machine as a learner"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        find_member = functools.partial(_own_member_or_problem, view, self.node, self.address)
        if read_only.is_active():
            batch_reads.prefetch(view.host, find_member, lambda: quorum_read_problem(view, self.address))
        member = find_member()
        if isinstance(member, str):
            return member
        if not member.name:
            return f"{member.label} has not started"
        return quorum_read_problem(view, self.address)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("etcd",))


@dataclasses.dataclass(frozen=True)
class MemberServes(LearnerStarted):
    """The member serves clients."""

    sentence: str = "etcd to respond"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        member = _own_member_or_problem(view, self.node, self.address)
        return member if isinstance(member, str) else view.etcd.health_problem(member)


def _own_member_or_problem(view: View, node: str, address: str) -> Member | str:
    return own_member(view, node, address) or "etcd no longer has a member for this machine"


class PromoteLearner(Step):
    """This machine's member is a voter."""

    address: str

    def check(self, view: View, values: Values) -> Check:
        member = own_member(view, self.on, self.address)
        if member is None:
            return Later("this machine's etcd member")
        return Drift("promote the learner to a voting member") if member.learner else Ok()

    def apply(self, target: Target, values: Values) -> None:
        with target.etcd.exclusively():
            member = own_member(target.view, self.on, self.address)
            if member is not None and member.learner:
                etcd_api.retry_until_applied(lambda: target.etcd.promote(member), lambda: self._votes(target))

    def _votes(self, target: Target) -> bool:
        member = own_member(target.view, self.on, self.address)
        return member is not None and not member.learner


class CorrectAddress(Step):
    """etcd's member list has this machine's current address, even after the address has changed.

    A single member works with an outdated address, but no other member can join it.
    """

    peer_url: str

    def check(self, view: View, values: Values) -> Check:
        try:
            members = view.etcd.members()
        except etcd_api.EtcdUnavailable as error:
            return Later("etcd", error)
        member = local_member.identify(view.host, self.on).find_member(members)
        if member is None or self.peer_url in member.peer_urls:
            return Ok()
        taken = _taken_address(members, local_member.host_of(self.peer_url), member)
        return taken or _correction(member, self.peer_url)

    def apply(self, target: Target, values: Values) -> None:
        with target.etcd.exclusively():
            member = own_member(target.view, self.on)
            if member is not None:
                correct_address(target.etcd, member, self.peer_url)
