"""`kubeboot restore --drill`: proves on one spare machine that an API server can read a backup."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Mapping

from kubeboot.artifacts import sources
from kubeboot.base import errors
from kubeboot.cluster.machine import membership
from kubeboot.cluster.machine.run_plan import interruptible
from kubeboot.components.backup import drill_api_server, restore_steps
from kubeboot.components.cluster import drill_machine, foreign_cluster
from kubeboot.engine import journal
from kubeboot.engine.events import Emit, HostFinished, HostStage, Notice, StepFinished
from kubeboot.fleet.access import locks, login
from kubeboot.fleet.access.connect import Connector, ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import record
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import execute, machine_preflight
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.fleet.runs.results import report_steps, run_started
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.objects import names
from kubeboot.operations.backup import gaps, restored_objects
from kubeboot.operations.backup.contents import Backup
from kubeboot.operations.backup.create import require_root
from kubeboot.operations.backup.drill_tasks import DrillTasks
from kubeboot.operations.backup.plans.drill import drill_spec
from kubeboot.operations.backup.restored_objects import Objects, Secrets
from kubeboot.operations.up.packages import RequireIp

_COMMAND = "restore --drill"


@dataclasses.dataclass(frozen=True)
class DrillOptions:
    """Options of a drill. The inventory has one machine."""

    fleet: FleetOptions
    backup: Backup
    dry_run: bool = False


@dataclasses.dataclass(frozen=True)
class DrillResult:
    """`secrets` and `objects` are None if the run ended before it read them."""

    fleet: FleetResult
    secrets: Secrets | None = None
    objects: Objects | None = None

    @property
    def passed(self) -> bool:
        """Whether the API server became ready, and could read the backup's objects."""
        return self.objects is not None and not self.fleet.failed


def drill(options: DrillOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> DrillResult:
    """Run all phases of a drill in order. A rerun resumes the drill, and reads the objects again."""
    start, backup, entry = time.monotonic(), options.backup, spare_machine(options.fleet.inventory)
    sources.require_paths(options.fleet.spec.artifacts)
    fleet = dataclasses.replace(options.fleet, spec=drill_spec(backup.spec, options.fleet.spec, backup.size))
    catalogs = record.read_record(backup.api).catalogs
    factory = DrillTasks(
        fleet.spec,
        ArtifactSources(fleet.spec, emit, dry_run=options.dry_run, stored_catalogs=catalogs),
        Hooks(fleet.inventory, emit),
        fleet.ignore_preflight,
        backup=backup,
    )
    emit(run_started(_COMMAND, fleet, (entry,)))
    for gap in gaps.find(backup):
        emit(Notice("warning", gap))
    prepare, secrets, objects = RequireIp(fleet, emit, options.dry_run), None, None
    with Connector(emit, opener, prepare) as connector, interruptible(emit) as stop:
        machine, runner = connector.connect(entry), execute.TaskRunner(emit, stop)
        _require_spare(machine, backup)
        connected = ConnectResult((machine,), {})
        run = FleetRun(fleet, (entry,), factory, runner, connector, connected, None, machine)
        task = factory.start_drill(machine)
        machine_preflight.run_preflight(run, {task.name: task}, None)
        if run.results.is_good(task.name) and options.dry_run:
            _preview(run, task)
        elif run.results.is_good(task.name):
            with locks.locked(machine, _COMMAND):
                _require_spare(machine, backup)  # another run may have set it up since the first check
                machine_preflight.install_packages(run, task)
                run.run_task(task, "restoring", last=False)
                secrets = _read_secrets(run, task, backup)
                objects = _read_objects(run, task)
        return DrillResult(run.finish(start), secrets, objects)


def spare_machine(inventory: Inventory) -> Machine:
    """Return the only machine, or raise ConfigInvalid: any others are likely to be the original's."""
    if len(inventory.machines) != 1:
        listed = names.shortened(machine.name for machine in inventory.machines)
        raise errors.ConfigInvalid(
            f"a drill runs on one spare machine, but {inventory.source} lists {listed}; nothing was changed",
            hint="use an inventory with only the spare machine, or run the command there without one",
            reason="KB_INVENTORY",
        )
    return inventory.machines[0]


def _require_spare(machine: ConnectedMachine, backup: Backup) -> None:
    """Raise Occupied unless the machine is empty, or has a drill of the same backup."""
    require_root(machine)
    view, name = machine.view(), machine.name
    if drill_machine.is_drill(view):
        if view.read(restore_steps.STARTED) not in (None, backup.sha256.encode()):
            raise drill_machine.refusal(name, "runs a restore drill of another backup")
        return
    hint = "run the drill on a spare machine that is not in any cluster"
    foreign_cluster.require_none(view, name, hint)
    member = membership.find(view)
    if member or machine.facts.joined or foreign_cluster.was_set_up(view) or journal.read_undos(view):
        raise errors.Occupied(
            f"{name} is {member or 'partly set up'}, but a drill needs an empty machine; nothing was changed",
            hint=hint,
            reason="KB_MEMBER",
        )


def _preview(run: FleetRun, task: Task) -> None:
    planned = execute.preview_alone(machine_preflight.with_missing_packages(run, task)).steps
    title = "Decrypt every Secret, and read all other objects"
    steps = (*planned, StepFinished("drill/objects", task.on, title, "later", 0.0, 0.0))
    run.results.add(report_steps(task.name, steps, run.runner.emit))


def _read_secrets(run: FleetRun, task: Task, backup: Backup) -> Secrets | None:
    if not run.results.is_good(task.name):
        return None
    run.runner.emit(HostStage(task.name, "decrypting Secrets"))
    secrets = restored_objects.read_secrets(task.api, backup)
    if secrets.unreadable:
        problem = f"{len(secrets.unreadable)} of {secrets.total} Secrets cannot be decrypted"
        run.results.fail({task.name: _unreadable(problem, secrets.unreadable)})
    return secrets


def _read_objects(run: FleetRun, task: Task) -> Objects | None:
    if run.results.is_good(task.name):
        plan = dataclasses.replace(task.plan, steps=(drill_api_server.ready_step(task.on),))
        run.run_task(dataclasses.replace(task, plan=plan), "reading objects", last=False)
    if not run.results.is_good(task.name):
        return None
    objects = restored_objects.read_objects(task.api)
    for name, reason in objects.unchecked.items():
        run.runner.emit(Notice("warning", f"{name} was not checked, because {reason}"))
    if objects.unreadable:
        run.results.fail({task.name: _unreadable("some kinds of objects cannot be read", objects.unreadable)})
    else:
        run.results.add(HostFinished(task.name, "ok"))
    return objects


def _unreadable(problem: str, causes: Mapping[str, str]) -> errors.KubebootError:
    name, cause = next(iter(causes.items()))
    return errors.KubebootError(
        f"{problem}: {names.shortened(causes, 20)} ({name}: {cause})",
        hint="check that the original cluster can read them, then run `kubeboot backup create` again",
        reason="KB_BACKUP",
    )
