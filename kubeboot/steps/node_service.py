"""The recipe for a script that systemd runs on a machine, either continuously or when a timer starts it."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping

from kubeboot.base import templating
from kubeboot.engine.step import Step, StepRef
from kubeboot.steps import files, units

SCRIPT_DIRECTORY = "/usr/local/lib/kubeboot"


@dataclasses.dataclass(frozen=True)
class Helper:
    """Another file that the service or its script runs. A change to it needs no restart."""

    step: str
    name: str
    purpose: str
    text: str = dataclasses.field(repr=False)

    @property
    def path(self) -> str:
        return f"{SCRIPT_DIRECTORY}/{self.name}"


@dataclasses.dataclass(frozen=True, kw_only=True)
class NodeService:
    """A script, the service that runs it, and optionally the timer or path unit that starts the service.

    Each unit is rendered from `templates/systemd/UNIT.j2`, with `script` and `service` among its values.
    """

    purpose: str
    """Completes the step titles, such as "Write the service that renews certificates"."""
    script: str
    service: str
    trigger: str = ""
    """The timer or path unit."""
    script_step: str = ""
    """The id of the step that installs the script. Empty if another service's steps install it."""
    service_step: str
    """The id of the step that writes the service's unit file."""
    trigger_step: str = ""
    """The id of the step that writes the trigger's unit file."""
    start_step: str
    """The id of the step that starts the trigger or, without one, the service."""

    def triggered_steps(
        self,
        host: str,
        script_text: str = "",
        values: Mapping[str, object] | None = None,
        *,
        helpers: Iterable[Helper] = (),
        requires: Iterable[StepRef] = (),
        after: Iterable[StepRef] = (),
        kind: type[units.EnsureActive] = units.EnsureActive,
    ) -> tuple[Step, ...]:
        """Return the steps that write the files, followed by the step that starts the trigger.

        `values` go to the units' templates. `requires`, `after` and `kind` apply to the last step.
        """
        helper_files = self._helpers(host, helpers)
        service_file = self._unit_file(host, self.service_step, self.service, values or {})
        unit_files = (
            dataclasses.replace(service_file, after=frozenset(step.id for step in helper_files)),
            self._unit_file(host, self.trigger_step, self.trigger, values or {}),
        )
        scripts = (self._script(host, script_text),) if self.script_step else ()
        written = (*scripts, *helper_files, *unit_files)
        start = kind(
            id=self.start_step,
            title=self._title("Start", self.trigger),
            on=host,
            requires=frozenset({*requires, *(step.id for step in written)}),
            after=frozenset(after),
            triggered_by=frozenset(step.id for step in unit_files),
            unit=self.trigger,
            triggers=self.service,
        )
        return (*written, start)

    def disable_step(self, host: str) -> Step:
        """Return the step that stops and disables the trigger. The files are kept."""
        title = self._title("Stop", self.trigger)
        return units.EnsureDisabled(id=self.start_step, title=title, on=host, unit=self.trigger)

    def daemon_steps(
        self,
        host: str,
        script_text: str,
        values: Mapping[str, object],
        *,
        inputs: Iterable[str],
        helpers: Iterable[Helper] = (),
        requires: Iterable[StepRef] = (),
        after: Iterable[StepRef] = (),
        kind: Callable[..., units.EnsureUnit] = units.EnsureUnit,
    ) -> tuple[Step, ...]:
        """Return the steps for a service that keeps running, and restarts if the script or `inputs` change.

        The template gets `values` and `digest`. `requires`, `after` and `kind` apply to the last step.
        """
        digest = files.digest(script_text, *inputs)
        reader = units.UnitReader(self.service, digest)
        unit_file = files.EnsureUnitFile(
            id=self.service_step,
            title=self._title("Write", self.service),
            on=host,
            requires=frozenset({"trees/"}),
            path=f"{units.UNIT_DIRECTORY}/{self.service}",
            data=self._render(self.service, {**values, "digest": digest}),
            unit=self.service,
            reader=reader,
        )
        script = dataclasses.replace(
            self._script(host, script_text), requires=frozenset({unit_file.id}), reader=reader
        )
        written = (unit_file, script, *self._helpers(host, helpers))
        start = kind(
            id=self.start_step,
            title=self._title("Start", self.service),
            on=host,
            requires=frozenset({*requires, *(step.id for step in written)}),
            after=frozenset(after),
            unit=self.service,
            digest=digest,
        )
        return (*written, start)

    def _helpers(self, host: str, helpers: Iterable[Helper]) -> tuple[files.EnsureFile, ...]:
        return tuple(
            dataclasses.replace(
                self._script(host, helper.text),
                id=helper.step,
                title=f"Install the script that {helper.purpose}",
                path=helper.path,
            )
            for helper in helpers
        )

    def _script(self, host: str, text: str) -> files.EnsureFile:
        return files.EnsureFile(
            id=self.script_step,
            title=f"Install the script that {self.purpose}",
            on=host,
            requires=frozenset({"trees/"}),
            path=self.script,
            data=text.encode(),
            mode=0o755,
        )

    def _unit_file(
        self, host: str, step_id: str, unit: str, values: Mapping[str, object]
    ) -> files.EnsureFile:
        return files.EnsureFile(
            id=step_id,
            title=self._title("Write", unit),
            on=host,
            requires=frozenset({"trees/"}),
            path=f"{units.UNIT_DIRECTORY}/{unit}",
            data=self._render(unit, values),
        )

    def _render(self, unit: str, values: Mapping[str, object]) -> bytes:
        return templating.template(
            f"systemd/{unit}.j2", script=self.script, service=self.service, **values
        ).encode()

    def _title(self, verb: str, unit: str) -> str:
        suffix = unit.rpartition(".")[2]
        return f"{verb} the {'path unit' if suffix == 'path' else suffix} that {self.purpose}"
