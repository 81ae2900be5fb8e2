"""The stages in which an authority or a key is changed, and their order."""

from __future__ import annotations

import dataclasses
import datetime
import time
from collections.abc import Iterator, Mapping
from functools import partial

from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation import service_account_tokens as tokens
from kubeboot.components.rotation.rotation_steps import Pairs, Use
from kubeboot.engine.events import Notice
from kubeboot.fleet.rotate import checks
from kubeboot.fleet.rotate.checks import Problem
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import RunStopped, Stage, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.objects.names import full_name
from kubeboot.kube.records.rotation_record import STAGES, Rotation, StageName
from kubeboot.pki import build
from kubeboot.plans import rotation as plans

REREAD = 75.0
"""Seconds after which every client has read a file again: client-go and the API server look each minute."""
PATIENCE = 150.0
"""Seconds for a server to show what it accepts."""


class ClusterRotation(StagedRun):
    """A change, or its way back. What an earlier run has finished is left as it is."""

    def __init__(
        self, run: FleetRun, tasks: Mapping[str, Task], record: Rotation, pairs: Pairs | None
    ) -> None:
        super().__init__(run, tasks, record.subject)
        self._record, self._given = record, pairs

    def stages(self, until: str) -> tuple[Stage, ...]:
        """The stages that are left, up to the one with this name; in a rollback all that are left."""
        left = self._rollback_stages() if self._record.undone else self._forward_stages(until)
        if self._run.factory.spec.etcd.snapshots.recipients:
            left = (each for stage in left for each in (stage, Stage(self._copy_keys)))
        return (Stage(self.warn_of_edits), *left, Stage(self.report_finished))

    def _forward_stages(self, until: str) -> Iterator[Stage]:
        methods = {"create": self.create, "trust": self.trust, "sign": self.sign, "distrust": self.distrust}
        for name, title in stages_left(self._record).items():
            number = STAGES.index(name)
            if number > STAGES.index(until):
                return
            if name == "distrust":
                yield Stage(self._require_renewed_elsewhere)
            yield Stage(methods[name], notice=f"{number + 1} of 4, {name}: {title}")
        if until == "distrust":
            yield Stage(self.finish)

    def _rollback_stages(self) -> Iterator[Stage]:
        methods = {"sign": self.sign_with_old, "trust": self.distrust_new}
        if not self._record.has_begun("clean"):
            yield Stage(partial(self._write, self._record))
        yield from (Stage(methods[name], notice=title) for name, title in stages_left(self._record).items())
        yield Stage(self.finish)

    def create(self) -> None:
        """Give every control plane both pairs, then record them."""
        self._run_all(
            self._control_planes(), "storing", lambda task: plans.plan_pairs(node_of(task), self._pairs)
        )
        self._begin("create")

    def trust(self) -> None:
        """Let every server accept both."""
        self._begin("trust")
        self._use(self._pairs.use(new=False, both=True), "accepting both")

    def sign(self) -> None:
        """Let the new one sign, and renew what the old one has signed."""
        self._begin("sign")
        use = self._pairs.use(new=True, both=True)
        self._use(use, "signing with the new one")
        if not self._record.signed_at:
            self._write(dataclasses.replace(self._record, signed_at=_now().isoformat(timespec="seconds")))
        self._renew(use)

    def distrust(self) -> None:
        """Let no server accept the old one. From here there is no way back."""
        use = self._pairs.use(new=True, both=False)
        if self._record.subject == rotation_steps.ENCRYPTION:
            self._encrypt_again(use)  # a snapshot may have been restored since the stage before
        self._begin("distrust")
        self._use(use, "refusing the old one")

    def sign_with_old(self) -> None:
        """Let the old one sign again, and renew what the new one has signed."""
        use = self._pairs.use(new=False, both=True)
        self._use(use, "signing with the old one")
        self._renew(use)

    def distrust_new(self) -> None:
        """Let no server accept the new one."""
        self._use(self._pairs.use(new=False, both=False), "refusing the new one")

    def finish(self) -> None:
        """Remove the copies of both pairs, and record the end."""
        self._begin("clean")
        kept = ""
        if self._record.subject == rotation_steps.ENCRYPTION and not self._record.undone:
            date = self._record.started_at[:10]
            kept = f"/etc/kubernetes/pki/encryption-until-{date}-{self._record.old[:8]}.yaml"
        self._run_all(self._control_planes(), "finishing", lambda task: plans.plan_end(node_of(task), kept))
        self._write(dataclasses.replace(self._record, finished=True))
        if kept:
            self._tell(f"snapshots from before need the old key, which stays in {kept}")

    # What a stage does.

    @property
    def _pairs(self) -> Pairs:
        if self._given is None:
            raise ValueError("a change that only has to be cleaned up has no pairs")
        return self._given

    def _use(self, use: Use, stage: str) -> None:
        """Install the files on one control plane after the other; each must show that it works with them."""
        subject, spec = self._record.subject, self._run.factory.spec
        for task in self._control_planes():
            plan = plans.plan_use(task.plan, node_of(task), spec, subject, use)
            self._run_when_healthy(task, plan, stage)
        self._await_servers(use)
        if subject == rotation_steps.FRONT_PROXY:
            self._tell_aggregated_servers(use)

    def _await_servers(self, use: Use) -> None:
        """Every API server must show that it accepts what it should."""
        subject = self._record.subject
        for server in checks.api_servers(self._cluster):
            self._await(partial(checks.server_problem, self._cluster, server, subject, self._pairs, use))

    def _renew(self, use: Use) -> None:
        """Renew what the other one has signed or encrypted."""
        subject = self._record.subject
        if subject == rotation_steps.ENCRYPTION:
            self._encrypt_again(use)
        elif subject == rotation_steps.SA:
            self._renew_tokens(use.signer)
        elif checks.aggregated_services(self._cluster.api):
            self._pause("API servers read their new certificate within a minute")

    def _copy_keys(self) -> None:
        """Keep the scheduled backups of dedicated etcd machines complete."""
        plan = plans.plan_key_copy(node_of(self._control_planes()[0]), self._run.factory.spec)
        if plan.steps:
            self._run_on_lead(plan, "storing the keys for backups")

    def _encrypt_again(self, use: Use) -> None:
        plan = plans.plan_secrets(self._lead, self._run.factory.spec, use.signer)
        self._run_on_lead(plan, "encrypting Secrets again")

    def _renew_tokens(self, signer: build.KeyPair) -> None:
        key_id, spec = rotation_steps.key_id(signer.certificate), self._run.factory.spec
        names = [full_name(secret) for secret in tokens.old_secrets(self._cluster.api, key_id)]
        self._run_on_lead(plans.plan_secret_tokens(self._lead, key_id), "renewing tokens in Secrets")
        if names:
            text = "the tokens in these Secrets are new; replace copies outside of the cluster"
            self._run.runner.emit(Notice("warning", f"{text}: {', '.join(names)}"))
        machines = [task for task in self._tasks.values() if task.machine.role != "etcd"]
        workers = [task for task in machines if not task.is_control_plane]
        for task in (*self._control_planes(), *workers[:1]):
            self._run_when_healthy(
                task, plans.plan_tokens(node_of(task), spec, key_id), "renewing pods' tokens"
            )
        self._run_all(
            workers[1:], "renewing pods' tokens", lambda task: plans.plan_tokens(node_of(task), spec, key_id)
        )
        self._pause("pods read their new tokens within a minute")

    def _require_renewed_elsewhere(self) -> None:
        """Pods on Nodes that this run does not reach get new tokens in their own time."""
        if self._record.subject != rotation_steps.SA:
            return
        others = self._unreached_nodes()
        seconds = max((tokens.longest_seconds(self._cluster.api, name) for name in others), default=0)
        over = datetime.datetime.fromisoformat(self._record.signed_at) + datetime.timedelta(seconds=seconds)
        if seconds and _now() < over:
            raise RunStopped(
                f"pods on {', '.join(others)}, which this run does not reach, have new tokens after"
                f" {over:%Y-%m-%d %H:%M} UTC: run the same command again then"
            )

    def _unreached_nodes(self) -> list[str]:
        """The Nodes that are no machines of this run."""
        reached = {node_of(task).name for task in self._tasks.values()}
        names = set(self._cluster.api.list("v1", "Node", keep=lambda node: str(node["metadata"]["name"])))
        return sorted(names - reached)

    def _tell_aggregated_servers(self, use: Use) -> None:
        """Aggregated API servers accept the same as the API servers do."""
        api = self._cluster.api
        self._await(lambda: checks.published_problem(api, use))
        if not use.accepted:
            patch = checks.publish_only(use)
            api.patch_merge("v1", "ConfigMap", checks.TRUST_MAP, patch, KUBE_SYSTEM)
        self._await(lambda: checks.aggregated_problem(self._cluster, self._pairs, use))

    # The record, waits and messages.

    def _begin(self, stage: StageName) -> None:
        self._write(dataclasses.replace(self._record, stage=stage))

    def _write(self, record: Rotation) -> None:
        self._record = record
        self._run_on_lead(plans.plan_record(self._lead, record), "recording")

    def _await(self, problem: Problem) -> None:
        """Wait until there is no problem; RunStopped if it stays."""
        end = time.monotonic() + PATIENCE * self._run.options.timeout_scale
        while (found := problem()) is not None:
            if self._run.runner.stop.wait(1.0):
                raise RunStopped("the run was interrupted")
            if time.monotonic() > end:
                raise RunStopped(found)

    def _pause(self, why: str) -> None:
        self._tell(f"{why}: waiting {REREAD:.0f} s")
        if self._run.runner.stop.wait(REREAD):
            raise RunStopped("the run was interrupted")

    def _tell(self, text: str) -> None:
        self._run.runner.emit(Notice("info", text))


_FORWARD: Mapping[StageName, str] = {
    "create": "every control plane gets the new one; nothing uses it yet",
    "trust": "every server accepts both",
    "sign": "the new one signs, and what the old one signed is renewed",
    "distrust": "no server accepts the old one any more",
}
_ROLLBACK: Mapping[StageName, str] = {
    "sign": "the old one signs again",
    "trust": "no server accepts the new one any more",
}


def stages_left(record: Rotation) -> Mapping[StageName, str]:
    """Name and title of each stage that is left. A rollback takes back the stages that have begun."""
    if record.undone:
        begun = () if record.has_begun("clean") else filter(record.has_begun, _ROLLBACK)
        return {name: _ROLLBACK[name] for name in begun}
    return {name: _FORWARD[name] for name in STAGES[STAGES.index(record.stage) :] if name in _FORWARD}


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)
