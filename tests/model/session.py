"""Runs commands as a careful operator does, with a dry run first, and checks the invariants after each."""

from __future__ import annotations

import collections
import dataclasses
import json
import re
from collections.abc import Iterable
from pathlib import Path

from kubeboot.cli.effects import EFFECTS
from kubeboot.engine.journal import STATE_DIR
from tests.fakes.datacentre import kubeadm
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import KILLED, KillPoint, Result
from tests.model import invariants, network
from tests.model.estate import CONTROL_PLANE, Cluster, Estate, Inventory

OUTCOMES = ("succeeded", "refused", "failed", "interrupted")
_STOPS_ETCD = ("down", "etcd snapshot restore", "etcd recover")
_CONVERGES = ("up", "restore", "adopt")


@dataclasses.dataclass(frozen=True)
class Command:
    line: str
    cluster: Cluster
    on: str = "workstation"
    machines: Inventory | None = None
    """The cluster's inventory after the command, if that changes."""
    is_mistake: bool = False
    """It names machines that it must leave alone, so it may fail after it has changed the others."""
    is_partial: bool = False
    """By design it leaves work for `up` or for a later run."""
    destroys: bool = False
    """The operator has asked for the end of the cluster's etcd."""

    @property
    def name(self) -> str:
        return next(name for name in EFFECTS if f"{self.line} ".startswith(f"{name} "))


class Session:
    def __init__(self, estate: Estate, log: list[str], counts: collections.Counter[tuple[str, str]]) -> None:
        self.estate, self.centre, self.log, self.counts = estate, estate.centre, log, counts

    def execute(
        self, command: Command, kill_after: KillPoint | None = None, *, resumes: bool = True
    ) -> Result:
        """Run the command. If it is killed and `resumes`, run it again, which must complete the work."""
        cluster = command.cluster
        if cluster.balancer:
            planes = (
                name
                for name, role in (cluster.machines | (command.machines or {})).items()
                if role == CONTROL_PLANE
            )
            kubeadm.balance(self.centre, cluster.balancer, list(planes))
        preview = self._preview(command)
        result, witness = self._attempt(command, preview, kill_after)
        has_changed = bool(invariants.effective_changes(result))
        if result.code == KILLED and resumes:
            result, _ = self._attempt(command, self._preview(command), None)
            has_changed |= bool(invariants.effective_changes(result))
        if command.machines is not None and (has_changed or result.code == 0):
            cluster.inventories.append(command.machines)
        if result.code == 0:
            self._require_complete(command, result, witness)
        elif has_changed:
            if cluster.is_sound and result.code != KILLED and not (command.is_mistake or preview.code):
                self.require_none(
                    [f"the command failed halfway on a sound cluster: {invariants.pending(result)[:1]}"]
                )
            cluster.is_sound = cluster.is_converged = False
        self.centre.wait()
        return result

    def _preview(self, command: Command) -> Result:
        return self.centre.run(f"{command.line} --yes -o json", on=command.on, env={"KUBEBOOT_DRY_RUN": "1"})

    def _attempt(
        self, command: Command, preview: Result, kill_after: KillPoint | None
    ) -> tuple[Result, invariants.Witness]:
        witness = invariants.Witness(
            self.estate,
            command.cluster,
            may_stop_etcd=command.destroys or command.name in _STOPS_ETCD,
            keeps_pod_paths=command.name == "up",
        )
        self.log.append(
            f"{command.on}$ kubeboot {re.sub(r'cluster-[0-9]+[.]yaml', self._describe, command.line)}"
        )
        self.require_none(
            f"the dry run changed something: {op} {subject}" for _, op, subject in preview.changes[:1]
        )
        self.centre.watch = witness.watch
        result = self.centre.run(f"{command.line} --yes -o json", on=command.on, kill_after=kill_after)
        self.centre.watch = None
        self._record(command, result)
        if preview.code and preview.code != result.code:
            self.log.append(f"    the dry run had failed: {invariants.pending(preview)[:1]}")
        self.require_none(witness.harm(result))
        self.require_none(invariants.nested_runs(result))
        self.require_none(self._revived_access(command, preview, result))
        # A run first starts the server that a killed run had paused. Until then, nothing can be checked.
        is_resumed = "that an earlier run stopped" in result.out
        if not is_resumed:
            self.require_none(invariants.changes_despite_refusal(result))
        if not (is_resumed and preview.code):
            self.require_none(witness.surprises(preview, result))
        # A restore starts an old API server for newer kubelets, because only then can it drain them.
        if command.name != "restore" or result.code == 0:
            self.require_none(witness.new_skew(only_at_end=command.name == "restore"))
        if result.code == KILLED:
            self.centre.wait()
        else:
            self.require_none(witness.lost_quorum())
        return result, witness

    def _revived_access(self, command: Command, preview: Result, result: Result) -> Iterable[str]:
        """A revoked user has no binding, unless a restore and its dry run have announced that."""
        revoked = command.cluster.revoked
        if command.name == "access revoke" and result.code == 0:
            revoked |= {each["user"] for each in result.events[-1]["revoked"]}
        if result.changes and all("brings revoked access back" in each.out for each in (preview, result)):
            revoked.clear()
        planes = (self.centre[name] for name, owner in self.estate.owners.items() if owner is command.cluster)
        servers = (server for machine in planes for server in machine.running(ApiServer)) if revoked else ()
        for store in {server.store for server in servers} - {None}:
            for binding in (*store.list("clusterrolebindings"), *store.list("rolebindings")):
                users = {each["name"] for each in binding.get("subjects", ())}
                yield from (f"the revoked user {user} has a binding" for user in users & revoked)

    def _record(self, command: Command, result: Result) -> None:
        failure = "failed" if invariants.effective_changes(result) else "refused"
        outcome = {0: "succeeded", KILLED: "interrupted"}.get(result.code, failure)
        self.counts[command.name, outcome] += 1
        self.log.append(f"    {outcome} after {len(result.changes)} changes")
        if result.code == KILLED:
            where, op, subject = result.changes[-1]
            self.log[-1] += f", the last on {getattr(where, 'name', 'the cluster')}: {op} {subject}"
        elif result.code:
            findings = [each["message"] for each in result.events if each.get("level") == "error"]
            self.log.extend(f"    {each}" for each in (*findings, *invariants.pending(result))[:3])
        owners, changed = self.estate.owners, {each.where for each in result.changes}
        for name, machine in self.centre.machines.items():
            if machine in changed and (STATE_DIR in machine.dirs or machine.programs):
                owners[name] = command.cluster
            elif machine in changed:
                owners.pop(name, None)

    def _require_complete(self, command: Command, result: Result, witness: invariants.Witness) -> None:
        cluster = command.cluster
        if command.name == "down":
            left = (
                name
                for name in cluster.inventories[-2]
                if self.estate.owners.get(name) is cluster and name not in self.estate.unmanaged
            )
            self.require_none(f"{name} was not reset" for name in left if not command.is_mistake)
            return
        if not command.destroys:
            self.require_none(witness.disconnected(list(cluster.machines)))
        if command.is_partial or "keeps settings" in result.out:
            cluster.is_converged = False
        elif command.name in _CONVERGES or (cluster.is_converged and result.changes):
            plan = self.centre.run(f"plan {self.estate.config(cluster)} -o json")
            is_unfinished = "is still in progress" in plan.err + (
                result.out if command.name == "restore" else ""
            )
            if is_unfinished and command.name in ("up", "restore"):
                cluster.is_converged = False  # they continue no upgrade or rotation, and say so
                return
            self.require_none(f"the plan is not empty: {each}" for each in invariants.pending(plan))
            assert plan.code == 0, plan.err
            nodes = [self.centre[name] for name in cluster.having(CONTROL_PLANE, "worker")]
            self.require_none(network.violations(self.centre.cluster_of(nodes[0].name), nodes))
            cluster.is_sound = cluster.is_converged = True

    def _describe(self, file: re.Match[str]) -> str:
        settings = json.loads(Path(self.centre.directory, file[0]).read_text())
        machines = (f"{each['name']}:{each['role']}" for each in settings.pop("hosts", ()))
        return (
            f"<{' '.join((*machines, *(f'{name}={value}' for name, value in list(settings.items())[3:])))}>"
        )

    def require_none(self, violations: Iterable[str]) -> None:
        if found := list(dict.fromkeys(violations)):
            raise AssertionError("\n".join(found[:5]))
