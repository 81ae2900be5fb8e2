"""The stages that rotate a CA or key, and their order."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Iterable, Iterator, Mapping
from functools import partial

from kubeboot.base import unknown, waiting
from kubeboot.base.clocks import utc_now
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation import service_account_tokens as tokens
from kubeboot.components.rotation.rotation_steps import Pairs, Use
from kubeboot.engine.events import Notice
from kubeboot.fleet.runs.results import RunStopped
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.objects.names import full_name
from kubeboot.kube.records.rotation_record import STAGES, Rotation, StageName
from kubeboot.operations.certs.rotate import checks
from kubeboot.operations.certs.rotate.checks import Problem
from kubeboot.operations.certs.rotate.plans import rotation as plans
from kubeboot.pki import build

REREAD = 75.0
"""Seconds until every client has reread a file. client-go and the API server check once a minute."""
PATIENCE = 150.0
"""Seconds to wait for a server to accept the expected CAs or keys."""


class ClusterRotation(StagedRun):
    """A rotation or its rollback. Work that an earlier run finished is not repeated."""

    def __init__(
        self, run: FleetRun, tasks: Mapping[str, Task], record: Rotation, pairs: Pairs | None
    ) -> None:
        super().__init__(run, tasks, record.subject)
        self._record, self._given = record, pairs

    def stages(self, until: str) -> tuple[Stage, ...]:
        """Return the remaining stages up to `until`, or all remaining stages of a rollback."""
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
        """Make every server accept both key pairs."""
        self._begin("trust")
        self._use(self._pairs.use(new=False, both=True), "trusting both keys")

    def sign(self) -> None:
        """Sign with the new key, and renew everything that the old key signed."""
        self._begin("sign")
        use = self._pairs.use(new=True, both=True)
        self._use(use, "signing with the new key")
        if not self._record.signed_at:
            self._write(dataclasses.replace(self._record, signed_at=utc_now().isoformat(timespec="seconds")))
        self._renew(use)

    def distrust(self) -> None:
        """Make every server reject the old key. After this, a rollback is no longer possible."""
        use = self._pairs.use(new=True, both=False)
        if self._record.subject == rotation_steps.ENCRYPTION:
            self._reencrypt(use)  # a snapshot may have been restored since the stage before
        self._begin("distrust")
        self._use(use, "distrusting the old key")

    def sign_with_old(self) -> None:
        """Sign with the old key again, and renew everything that the new key signed."""
        use = self._pairs.use(new=False, both=True)
        self._use(use, "signing with the old key")
        self._renew(use)

    def distrust_new(self) -> None:
        """Make every server reject the new key."""
        self._use(self._pairs.use(new=False, both=False), "distrusting the new key")

    def finish(self) -> None:
        """Remove the copies of both pairs, and record that the rotation has finished."""
        self._begin("clean")
        kept = ""
        if self._record.subject == rotation_steps.ENCRYPTION and not self._record.undone:
            date = self._record.started_at[:10]
            kept = f"{PKI_DIR}/encryption-until-{date}-{self._record.old[:8]}.yaml"
        self._run_all(self._control_planes(), "finishing", lambda task: plans.plan_end(node_of(task), kept))
        self._write(self._record.ended())
        if kept:
            self._notify(f"earlier snapshots need the old key, which is kept in {kept}")
        if not self._record.undone:
            text = "earlier backups have only the retired key; create a new one with `kubeboot backup create`"
            self._run.runner.emit(Notice("warning", text))

    # What a stage does.

    @property
    def _pairs(self) -> Pairs:
        if self._given is None:
            raise ValueError("a rotation that only has to be cleaned up has no key pairs")
        return self._given

    def _use(self, use: Use, stage: str) -> None:
        """Install the files on one control plane at a time, and verify that each works with them."""
        subject, spec = self._record.subject, self._run.factory.spec
        for task in self._control_planes():
            plan = plans.plan_use(task.plan, node_of(task), spec, subject, use)
            self._run_when_healthy(task, plan, stage)
        self._await_servers(use)
        if subject == rotation_steps.FRONT_PROXY:
            self._update_aggregated_servers(use)

    def _await_servers(self, use: Use) -> None:
        """Wait until every API server accepts exactly the expected CAs or keys."""
        subject = self._record.subject
        for server in checks.api_servers(self._cluster):
            self._await(partial(checks.server_problem, self._cluster, server, subject, self._pairs, use))

    def _renew(self, use: Use) -> None:
        """Renew everything that the other key signed or encrypted."""
        subject = self._record.subject
        if subject == rotation_steps.ENCRYPTION:
            self._reencrypt(use)
        elif subject == rotation_steps.SA:
            self._renew_tokens(use.signer)
        elif checks.aggregated_services(self._cluster.api):
            self._pause("API servers read their new certificate within a minute")

    def _copy_keys(self) -> None:
        """Keep the scheduled backups of dedicated etcd machines complete."""
        plan = plans.plan_key_copy(node_of(self._control_planes()[0]), self._run.factory.spec)
        if plan.steps:
            self._run_on_lead(plan, "storing the keys for backups")

    def _reencrypt(self, use: Use) -> None:
        plan = plans.plan_secrets(self._lead, self._run.factory.spec, use.signer)
        self._run_on_lead(plan, "re-encrypting Secrets")

    def _renew_tokens(self, signer: build.KeyPair) -> None:
        key_id, spec = rotation_steps.key_id(signer.certificate), self._run.factory.spec
        names = [full_name(secret) for secret in tokens.old_secrets(self._cluster.api, key_id)]
        self._run_on_lead(plans.plan_secret_tokens(self._lead, key_id), "renewing tokens in Secrets")
        if names:
            text = "the tokens in these Secrets were reissued; replace any copies outside the cluster"
            self._run.runner.emit(Notice("warning", f"{text}: {', '.join(names)}"))
        machines = [task for task in self._tasks.values() if task.machine.role != "etcd"]
        workers = [task for task in machines if not task.is_control_plane]
        canaries, others = self._run.disruptions.canaries(workers)
        stage = "renewing pods' tokens"
        for task in (*self._control_planes(), *canaries):
            self._run.disruptions.check([task])
            self._run_when_healthy(task, plans.plan_tokens(node_of(task), spec, key_id), stage)
        for batch in self._run.disruptions.by_pools(others):
            self._run_all(batch, stage, lambda task: plans.plan_tokens(node_of(task), spec, key_id))
        self._pause("pods read their new tokens within a minute")

    def _require_renewed_elsewhere(self) -> None:
        """Stop until the pods on Nodes outside this run have renewed their tokens automatically."""
        if self._record.subject != rotation_steps.SA:
            return
        others = self._unreached_nodes()
        seconds = max((tokens.longest_seconds(self._cluster.api, name) for name in others), default=0)
        over = datetime.datetime.fromisoformat(self._record.signed_at) + datetime.timedelta(seconds=seconds)
        if seconds and utc_now() < over:
            raise RunStopped(
                f"pods on {', '.join(others)}, which this run does not reach, will have new tokens after"
                f" {over:%Y-%m-%d %H:%M} UTC",
                hint="run the same command again after that time; until then, the old key stays trusted",
            )

    def _unreached_nodes(self) -> list[str]:
        """Return the Nodes that are not machines of this run."""
        reached = {node_of(task).name for task in self._tasks.values()}
        names = set(self._cluster.api.list("v1", "Node", keep=lambda node: str(node["metadata"]["name"])))
        return sorted(names - reached)

    def _update_aggregated_servers(self, use: Use) -> None:
        """Make the aggregated API servers accept the same CAs as the API servers."""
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
        """Wait until there is no problem or error. Raise RunStopped if one persists."""

        def probe() -> waiting.NotYet | None:
            found = unknown.attempt(problem)  # a server that has not reread its files may refuse the request
            return waiting.unless(found.why if isinstance(found, unknown.Unknown) else found)

        result = waiting.poll(probe, "the servers to use the expected keys", PATIENCE, interval=1.0)
        if isinstance(result, waiting.Expired):
            raise RunStopped(result.state)

    def _pause(self, why: str) -> None:
        self._notify(f"{why}; waiting {REREAD:.0f} s")
        if self._run.runner.stop.wait(REREAD):
            raise RunStopped("the run was interrupted")

    def _notify(self, text: str) -> None:
        self._run.runner.emit(Notice("info", text))


_FORWARD: Mapping[StageName, str] = {
    "create": "every control plane gets the new key; nothing uses it yet",
    "trust": "every server accepts both the old and the new key",
    "sign": "the new key signs, and everything that the old key signed is renewed",
    "distrust": "servers no longer accept the old key",
}
_ROLLBACK: Mapping[StageName, str] = {
    "sign": "the old key signs again",
    "trust": "servers no longer accept the new key",
}


def find_disrupted(record: Rotation, until: str, tasks: Iterable[Task]) -> list[Task]:
    """Return the machines whose kubelets the remaining stages restart."""
    left = {name for name in stages_left(record) if STAGES.index(name) <= STAGES.index(until)}
    if record.subject == rotation_steps.ETCD:
        return [task for task in tasks if task.is_control_plane and left - {"create"}]
    restarts = record.subject in (rotation_steps.CA, rotation_steps.SA) and "sign" in left
    return [task for task in tasks if restarts and task.machine.role != "etcd"]


def stages_left(record: Rotation) -> Mapping[StageName, str]:
    """Return the name and title of each remaining stage. A rollback reverts the stages that have begun."""
    titles = {**(_ROLLBACK if record.undone else _FORWARD)}
    if record.subject == rotation_steps.ENCRYPTION:
        titles["sign"] = (
            f"the {'old' if record.undone else 'new'} key is used, and all Secrets are re-encrypted"
        )
    if record.undone:
        begun = () if record.has_begun("clean") else filter(record.has_begun, _ROLLBACK)
        return {name: titles[name] for name in begun}
    return {name: titles[name] for name in STAGES[STAGES.index(record.stage) :] if name in titles}
