"""The user's own playbooks (`hooks`), as steps of the machines' plans.

As steps, they are shown by `plan`, fail individually, and run again if they failed after the cluster was
created. Ansible runs once for each machine, because machines do not wait for each other.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import json
import os
import shlex
import stat
import tempfile
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.base import errors, timeouts, user_files
from kubeboot.config import yaml_mistakes
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.secret_settings import HIDDEN
from kubeboot.config.spec import ClusterSpec, Hook
from kubeboot.engine.events import Emit, State, StepFinished, StepStarted
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Step, StepRef
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs import hook_inputs
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory import ansible, ansible_programs, ansible_values, kubespray_groups, pool_groups
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.steps.playbooks import ClusterHook, MachineHook, hook_mark


@dataclasses.dataclass(frozen=True)
class Hooks:
    """The playbooks, by the names of their hooks (`before_host`, `after_init`, …)."""

    inventory: Inventory
    emit: Emit
    playbooks: Mapping[str, Path] = dataclasses.field(default_factory=dict)
    digests: Mapping[str, str] = dataclasses.field(default_factory=dict, repr=False)
    secrets: tuple[str, ...] = dataclasses.field(default=(), repr=False)
    """The values of the variables that the hooks list."""
    has_pools: bool = False

    def add_to(
        self,
        plan: Plan,
        machine: ConnectedMachine,
        on: str,
        before: tuple[str, ...] = (),
        after: tuple[str, ...] = (),
    ) -> Plan:
        """Return the plan with the hooks `before` ahead of all its steps, and the hooks `after` last."""
        first = tuple(self._steps(before, machine, on, frozenset()))
        refs = frozenset(_ref(step) for step in first)
        steps = plan.steps
        if refs:
            steps = tuple(dataclasses.replace(step, requires=step.requires | refs) for step in steps)
        last = tuple(self._steps(after, machine, on, frozenset(_ref(step) for step in steps)))
        roles = {on: "", **plan.roles}
        return dataclasses.replace(plan, steps=(*first, *steps, *last), roles=roles) if plan.steps else plan

    def _steps(
        self, hooks: Iterable[str], machine: ConnectedMachine, on: str, requires: frozenset[StepRef]
    ) -> Iterator[Step]:
        """Yield a step for each hook that has a playbook. Each step requires the previous one."""
        for hook in hooks:
            if hook in self.playbooks:
                step = self._step(hook, machine, on, requires)
                yield step
                requires = frozenset({_ref(step)})

    def _step(self, hook: str, machine: ConnectedMachine, on: str, requires: frozenset[StepRef]) -> Step:
        playbook, digest, step_id = self.playbooks[hook], self.digests[hook], f"hook/{hook}"
        playbook_run = PlaybookRun(
            self.inventory, machine, playbook, on, step_id, self.secrets, self.has_pools
        )
        run = functools.partial(run_playbook, playbook_run, self.emit)
        title = f"Run {playbook.name} ({hook})"
        if hook == "after_init":
            return ClusterHook(
                id=step_id,
                title=title,
                on=CLUSTER,
                requires=requires,
                obj=hook_mark(hook, digest),
                playbook=playbook.name,
                hook=hook,
                run_playbook=run,
            )
        return MachineHook(
            id=step_id,
            title=title,
            on=on,
            requires=requires,
            digest=digest,
            playbook=playbook.name,
            hook=hook,
            run_playbook=run,
        )


def load(
    spec: ClusterSpec,
    inventory: Inventory,
    emit: Emit,
    names: tuple[str, ...] = (),
    skip: Collection[str] = (),
) -> Hooks:
    """Load the playbooks of these hooks, or of all. Raise ConfigInvalid if one is missing or cannot run."""
    wanted = {
        name: hook
        for name, hook in spec.hooks.configured.items()
        if name in (names or (name,)) and {"hook", f"hook/{name}"}.isdisjoint(skip)
    }
    if wanted:
        ansible.require_ansible("a playbook in `hooks`", "remove `hooks` from the configuration")
    playbooks = {name: find_playbook(name, hook, inventory) for name, hook in wanted.items()}
    digests = {name: hook_inputs.digest(name, hook, playbooks[name]) for name, hook in wanted.items()}
    values = (
        each for name, hook in wanted.items() for each in hook_inputs.read_variables(name, hook).values()
    )
    has_pools = bool(spec.pools) or any(each.placement.listed for each in inventory.machines)
    return Hooks(inventory, emit, playbooks, digests, tuple(values), has_pools)


def find_playbook(name: str, hook: Hook, inventory: Inventory) -> Path:
    """Find a playbook relative to the current directory, or else to the inventory, and check its syntax."""
    path = Path(os.path.expanduser(hook.playbook))  # noqa: PTH111 - `~nobody` is no error
    problem = f"no such playbook: {hook.playbook}"
    for candidate in itertools.filterfalse(
        user_files.is_missing, (path, Path(inventory.source).parent / path)
    ):
        try:
            if stat.S_ISREG(candidate.stat().st_mode):
                if mistake := yaml_mistakes.find_syntax_error(candidate.read_bytes(), str(candidate)):
                    raise ConfigProblems([mistake])
                return candidate.absolute()
        except OSError as error:
            problem = f"{candidate} cannot be read: {error.strerror}"
            break
    raise errors.ConfigInvalid(
        f"hooks.{name}: {problem}",
        hint="specify a file relative to the Cluster file, the inventory or the current directory",
        reason="KB_HOOK",
    )


def _ref(step: Step) -> StepRef:
    return f"{step.on}:{step.id}"


# One playbook on one machine, by ansible-runner.

SYSTEM_KNOWN_HOSTS = "/etc/ssh/ssh_known_hosts"
TIMEOUT = 3600
"""Seconds for one playbook on one machine, before scaling."""
PARALLEL_RUNS = threading.BoundedSemaphore(8)
"""Each run is a Python process that keeps a processor busy."""
_STATES: Mapping[str, State] = {
    "runner_on_ok": "ok",
    "runner_on_skipped": "skipped",
    "runner_on_failed": "failed",
    "runner_on_unreachable": "failed",
}


class HookFailed(errors.KubebootError):
    """A user's playbook failed on a machine."""

    reason = "KB_HOOK"


@dataclasses.dataclass(frozen=True)
class PlaybookRun:
    """One playbook on one machine. Its events have `on` as their host and `step` as their step."""

    inventory: Inventory
    machine: ConnectedMachine
    playbook: Path
    on: str
    step: str
    secrets: tuple[str, ...] = dataclasses.field(default=(), repr=False)
    has_pools: bool = False

    def hide(self, value: Any) -> Any:  # noqa: ANN401 - Ansible's events
        """Return the value without the secrets, also where Ansible prints them as JSON, or line by line."""
        if isinstance(value, Mapping):
            return {key: self.hide(inner) for key, inner in value.items()}
        if isinstance(value, list):
            return list(map(self.hide, value))
        lines = {line.strip() for secret in self.secrets for line in secret.splitlines()} - {""}
        forms = {*lines, *(json.dumps(line)[1:-1] for line in lines)} if isinstance(value, str) else ()
        for form in sorted(forms, key=len, reverse=True):
            value = value.replace(form, HIDDEN)
        return value


@dataclasses.dataclass(frozen=True)
class AnsibleLogin:
    """How Ansible logs in and becomes root."""

    known: tuple[str, ...] = ()
    """Lines for its known-hosts file."""
    root: bool = True
    """Whether the login user is root."""
    sudo_password: str | None = dataclasses.field(default=None, repr=False)
    passphrase: str | None = dataclasses.field(default=None, repr=False)

    @property
    def arguments(self) -> tuple[str, ...]:
        """The arguments for ansible-playbook."""
        become = () if self.root else ("--become",)
        return (*become, *(("--ask-become-pass",) if self.sudo_password else ()))

    @property
    def passwords(self) -> dict[str, str]:
        """Passwords by Ansible's terminal prompt, which keeps them out of files, arguments and variables."""
        prompts = (
            (r"BECOME password.*:\s*$", self.sudo_password),
            (r"Enter passphrase for .*:\s*$", self.passphrase),
        )
        return {prompt: password for prompt, password in prompts if password}


def run_playbook(playbook_run: PlaybookRun, emit: Emit) -> None:
    """Run the playbook. Raise HookFailed with the message of the task that failed."""
    import ansible_runner

    events, ansible_login = AnsibleEvents(playbook_run, emit), _login(playbook_run.machine)
    with PARALLEL_RUNS, tempfile.TemporaryDirectory(prefix="kubeboot-hook-") as name:
        folder = Path(name)
        (folder / "known_hosts").write_text(
            "".join(f"{line}\n" for line in ansible_login.known), encoding="utf-8"
        )
        source, variables = ansible_inventory(playbook_run, folder)
        result = ansible_runner.run(
            private_data_dir=name,
            project_dir=str(playbook_run.playbook.parent),
            playbook=str(playbook_run.playbook),
            inventory=[source, *group_sources(playbook_run, folder)],
            limit=playbook_run.machine.name,
            cmdline=shlex.join((*ansible_login.arguments, *variables)),
            passwords=ansible_login.passwords,
            envvars={
                "PATH": ansible.search_path(),
                **ansible_programs.ENVIRONMENT,
                **ansible_values.config_variables(playbook_run.playbook.parent),
            },
            timeout=int(timeouts.scaled(TIMEOUT)),
            event_handler=events.handle,
            suppress_env_files=True,
            quiet=True,
        )
    if result.status != "successful":
        raise events.failure(result.status)


def group_sources(playbook_run: PlaybookRun, folder: Path) -> tuple[str, ...]:
    """Write the inventory sources with kubespray's groups and the pools, and return their paths."""
    given, machine = playbook_run.inventory, playbook_run.machine.entry
    has_pools = playbook_run.has_pools or machine.placement.listed
    pooled = pool_groups.additions(given, (*given.machines, machine)) if has_pools else {}
    return (
        *kubespray_groups.write_sources(given.added_to_groups, folder),
        *kubespray_groups.write_sources(pooled, folder, "pools"),
    )


def _login(machine: ConnectedMachine) -> AnsibleLogin:
    """Return the login of the machine's connection, with only the host keys that it verified."""
    if not isinstance(machine.host, SshHost):
        return AnsibleLogin(root=os.geteuid() == 0)
    connection = machine.host.connection
    user, how = connection.address.partition("@")[0], connection.login
    return AnsibleLogin(connection.host_keys(), user == "root", how.sudo_password, how.passphrase)


def ansible_inventory(playbook_run: PlaybookRun, folder: Path) -> tuple[str, tuple[str, ...]]:
    """Return the inventory for Ansible and the arguments that belong to it.

    The user's inventory is used if it is an Ansible inventory with this machine; otherwise one is written
    for this run. Either way, ssh gets a configuration with kubeboot's login. With the user's inventory that
    requires `--extra-vars`, because nothing else overrides inventory variables.
    """
    given, machine = playbook_run.inventory, playbook_run.machine.entry
    known_hosts = f'GlobalKnownHostsFile {SYSTEM_KNOWN_HOSTS} "{folder}/known_hosts"'

    def ssh_config(machine: Machine) -> str:
        return f"{known_hosts}\n{login.ssh_config(machine)}"

    if not given.ansible_path or machine not in given.machines:
        more = () if machine in given.machines else (machine,)
        return str(ansible.write_inventory(given, folder, ssh_config, more)), ()
    if machine.access.local:
        return given.ansible_path, ()
    file, variables = folder / "ssh_config", folder / "variables.json"
    names = " ".join(filter(None, (machine.name, machine.access.host)))  # Ansible dials the address
    file.write_text(
        ssh_config(machine).replace(f"Host {machine.name}\n", f"Host {names}\n", 1), encoding="utf-8"
    )
    variables.write_text(
        json.dumps({"ansible_ssh_extra_args": shlex.join(("-F", str(file)))}), encoding="utf-8"
    )
    return given.ansible_path, ("--extra-vars", f"@{variables}")


class AnsibleEvents:
    """Turns Ansible's events into kubeboot's: each task is a step. Keeps the output for an error."""

    def __init__(self, playbook_run: PlaybookRun, emit: Emit) -> None:
        self._part, self._emit = playbook_run, emit
        self._failed = ""
        self._output: list[str] = []

    def handle(self, event: Mapping[str, Any]) -> bool:
        """Handle one Ansible event. Return False, so that ansible-runner does not write it to a file."""
        kind, data = str(event.get("event")), self._part.hide(event.get("event_data") or {})
        self._output = [*self._output, *self._part.hide(str(event.get("stdout") or "")).splitlines()][-40:]
        title = f"{self._part.playbook.name}: {data.get('task') or data.get('name')}"
        if kind == "playbook_on_task_start":
            self._emit(StepStarted(self._part.step, self._part.on, title))
        if kind in _STATES:
            self._emit(self._finished(title, kind, data))
        return False

    def _finished(self, title: str, kind: str, data: Mapping[str, Any]) -> StepFinished:
        result = data.get("res") or {}
        state, message = _STATES[kind], _message(result)
        if state == "failed" and data.get("ignore_errors"):
            state, message = "ok", f"failed, which the playbook ignores: {message}"
        elif state == "ok" and result.get("changed"):
            state = "changed"
        elif state == "failed":
            self._failed = f"task `{data.get('task')}`: {message}"
        step = f"{self._part.step}/{data.get('task')}"
        seconds = float(data.get("duration") or 0.0)
        return StepFinished(step, self._part.on, title, state, seconds, 0.0, message if state != "ok" else "")

    def failure(self, status: str) -> HookFailed:
        """Return the error of the task that failed, or else Ansible's last line of output."""
        last = next((line for line in reversed(self._output) if line.strip()), status)
        why = self._failed or ("the playbook timed out" if status == "timeout" else last)
        return HookFailed(
            f"{self._part.playbook.name}: {why}",
            hint="fix the playbook or the machine, then run the same command again",
            host=self._part.machine.name,
            output="\n".join(self._output),
        )


def _message(result: Mapping[str, Any]) -> str:
    """Return a task's result in one line: its message, or else the last line of its output."""
    for name in ("msg", "stderr", "module_stderr", "stdout"):
        lines = [line for line in str(result.get(name) or "").splitlines() if line.strip()]
        if lines:
            return lines[-1] if name != "msg" else lines[0]
    return ""
