"""Joining etcd without risking its quorum: as a learner that is promoted once it is in sync.

The order is certificates → learner → etcd.yaml → a copy of the data → kubelet → promotion → the rest of the
control plane, so that the quorum never depends on an unreachable member. After an interrupted run, the next
run resumes from etcd's member list.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from kubeboot.artifacts.api import Catalog
from kubeboot.components.control_plane import availability, static_pod
from kubeboot.components.control_plane.static_pod import FIRST_START, StaticPod
from kubeboot.components.etcd import data, stacked_etcd
from kubeboot.components.etcd.learner import (
    MEMBERS,
    AddLearner,
    LearnerStarted,
    MemberServes,
    NoOtherLearner,
    PromoteLearner,
)
from kubeboot.components.etcd.prefill import CONTAINER_ID, COPIED, COPY, CopyData, DataCopied
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Impact, Later, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import PEER_PORT, Member
from kubeboot.pki import addresses
from kubeboot.steps import containers, waits

TURN, LEARNER, STARTED = "etcd/turn", "etcd/learner", "etcd/started"
PROMOTED, SERVES = "etcd/promoted", "etcd/serves"
JOINING = frozenset({TURN, LEARNER, COPY, COPIED, STARTED, PROMOTED, SERVES})
"""The steps that make a machine a member."""
_INITIAL_CLUSTER = "--initial-cluster="


class EnsureJoiningEtcd(stacked_etcd.EnsureEtcd):
    """The etcd manifest on a joining machine.

    `initial-cluster` matters only while the data directory is empty. After that it is left unchanged, because
    a membership change is no reason to restart etcd.
    """

    name: str
    peer: str

    def check(self, view: View, values: Values) -> Check:
        pod = self._pod(view.host, values)
        return Later("the etcd member list") if pod is None else self._with(pod).check(view, values)

    def apply(self, target: Target, values: Values) -> None:
        pod = self._pod(target.host, values)
        if pod is None:
            raise KeyError(MEMBERS.name)
        self._with(pod).apply(target, values)

    def is_current(self, host: HostView) -> bool:
        pod = self._pod(host, Values())
        return pod is not None and self._with(pod).is_current(host)

    def _with(self, pod: StaticPod) -> stacked_etcd.EnsureEtcd:
        return stacked_etcd.EnsureEtcd(
            id=self.id,
            title=self.title,
            on=self.on,
            pod=pod,
            data_dir=self.data_dir,
            timeout_scale=self.timeout_scale,
            keeps_timeouts=self.keeps_timeouts,
        )

    def _pod(self, host: HostView, values: Values) -> StaticPod | None:
        initial_flags = self._kept(host)
        if initial_flags is None:
            members = values.get(MEMBERS)
            if members is None and host.stat(f"{self.data_dir}/member") is None:
                return None
            cluster = self._cluster(members) if members else f"{self.name}={self.peer}"
            initial_flags = (_INITIAL_CLUSTER + cluster, "--initial-cluster-state=existing")
        command = self.pod.command
        place = next(number for number, word in enumerate(command) if word.startswith(FIRST_START))
        rest = (word for word in command[place:] if not word.startswith(FIRST_START))
        return dataclasses.replace(self.pod, command=(*command[:place], *sorted({*initial_flags}), *rest))

    def _kept(self, host: HostView) -> tuple[str, ...] | None:
        """Return the existing initial cluster flags, once etcd has data."""
        command = static_pod.read_container(host.read(self.pod.path)).get("command")
        if not command or host.stat(f"{self.data_dir}/member") is None:
            return None
        return tuple(str(word) for word in command if str(word).startswith(FIRST_START))

    def _cluster(self, members: Iterable[Member]) -> str:
        """Return the value of --initial-cluster. This member is unnamed in the list until it has started."""
        named = (
            (member.name or (self.name if self.peer in member.peer_urls else ""), member.peer_urls)
            for member in members
        )
        return ",".join(f"{name}={url}" for name, urls in named for url in urls if name)


def before_kubelet(spec: ClusterSpec) -> frozenset[StepRef]:
    """Return the steps that must precede the kubelet's start, or none if etcd runs on other machines."""
    return frozenset({stacked_etcd.MANIFEST, COPY, COPIED} if spec.etcd.external is None else ())


def steps(
    spec: ClusterSpec, node: NodeSettings, catalog: Catalog, before: Iterable[StepRef] = ()
) -> tuple[Step, ...]:
    """Return the steps from learner to voting member, or none if etcd runs on other machines.

    The steps in `before` run before the member is added, so that little can fail between that and its start.
    """
    if spec.etcd.external is not None:
        return ()
    etcd_pod = stacked_etcd.pod(spec, node, catalog.image("etcd").name)
    return steps_for(etcd_pod, spec.etcd.data_dir, node, before)


def steps_for(
    etcd_pod: StaticPod, data_dir: str, node: NodeSettings, before: Iterable[StepRef] = ()
) -> tuple[Step, ...]:
    """Like `steps`, for this pod."""
    return (
        stacked_etcd.data_dir_step(data_dir, node, etcd_pod, may_start_anew=True),
        _wait_for_turn(node, frozenset({"pki/", "etcd/data-dir", *before})),
        _add_learner(data_dir, node),
        data.mark_step(node.name, data_dir, {LEARNER, "etcd/data-dir"}),
        *data.watch_steps(node),
        _manifest(data_dir, node, etcd_pod),
        *_copy_data(data_dir, node, etcd_pod.path),
        *_promote(node),
        data.seal_step(node.name, data_dir, STARTED),
    )


def _wait_for_turn(node: NodeSettings, requires: frozenset[StepRef]) -> Step:
    return waits.Await(
        id=TURN,
        title="Wait until no other machine is joining etcd",
        on=node.name,
        requires=requires,
        condition=NoOtherLearner(node.address),
    )


def _add_learner(data_dir: str, node: NodeSettings) -> Step:
    return AddLearner(
        id=LEARNER,
        title="Join etcd as a learner",
        on=node.name,
        requires=frozenset({TURN}),
        produces=frozenset({MEMBERS}),
        address=node.address,
        data_dir=data_dir,
    )


def _manifest(data_dir: str, node: NodeSettings, pod: StaticPod) -> Step:
    return EnsureJoiningEtcd(
        id="etcd/manifest",
        title="Write the etcd static pod manifest",
        on=node.name,
        requires=frozenset({LEARNER, data.MARKED}),
        consumes=frozenset({MEMBERS}),
        impact=Impact.API_GAP,
        operation=availability.StopMember(node.name),
        pod=pod,
        timeout_scale=node.timeout_scale,
        keeps_timeouts=node.keeps_timeouts,
        data_dir=data_dir,
        name=node.name,
        peer=addresses.url(node.address, PEER_PORT),
    )


def _copy_data(data_dir: str, node: NodeSettings, manifest: str) -> tuple[Step, ...]:
    copy = CopyData(
        id=COPY,
        title="Copy etcd's data from its leader",
        on=node.name,
        requires=frozenset({stacked_etcd.MANIFEST}),
        settle=DataCopied(node.address),
        manifest=manifest,
        data_dir=data_dir,
        has_containerd=not node.cri_socket,
        cost=1.0,
    )
    copied = containers.RemoveContainer(
        id=COPIED,
        title="Stop the temporary etcd container that copied the data",
        on=node.name,
        after=frozenset({COPY}),
        triggered_by=frozenset({COPY}),
        container=CONTAINER_ID,
        cost=0.5,
    )
    return (copy, copied)


def _promote(node: NodeSettings) -> tuple[Step, ...]:
    started = waits.Await(
        id=STARTED,
        title="Wait for the etcd learner to start",
        on=node.name,
        requires=frozenset({"etcd/manifest", "kubelet/service"}),
        condition=LearnerStarted(node.name, node.address),
        cost=3.0,
    )
    promote = PromoteLearner(
        id=PROMOTED,
        title="Promote the etcd learner to a voting member",
        on=node.name,
        requires=frozenset({started.id}),
        address=node.address,
        cost=1.0,
    )
    serves = waits.Await(
        id=SERVES,
        title="Wait for etcd to serve clients",
        on=node.name,
        requires=frozenset({promote.id}),
        condition=MemberServes(node.name, node.address),
        cost=3.0,
    )
    return (started, promote, serves)
