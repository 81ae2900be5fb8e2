"""The settings of a user-managed containerd unit that kubeboot's unit lacks. They are kept in a drop-in."""

from __future__ import annotations

import dataclasses
import itertools
import json
import posixpath
from collections.abc import Iterator, Sequence

from kubeboot.config.containerd import CONFIG, UNIT
from kubeboot.engine.step import Check, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host import unit_files
from kubeboot.host.api import HostView
from kubeboot.host.unit_files import UnitSettings
from kubeboot.steps.files import EnsureUnitFile

STEP = "runtime/kept-unit"
_UNIT_FILE = f"/etc/systemd/system/{UNIT}"
DROP_IN = f"{_UNIT_FILE}.d/00-adopted.conf"
"""This drop-in is read first, so the user's own drop-ins still override it."""
INTENDED = {
    "Description": "it has no effect",
    "Documentation": "it has no effect",
    "Type": "kubeboot waits for containerd to report that it is ready",
    "Delegate": "containerd manages the control groups of containers",
    "KillMode": "containers must survive a restart of containerd",
}
"""The directives that get kubeboot's values, each with the reason. All others are kept."""
_HEADER = f"# What {UNIT} had beyond kubeboot's when kubeboot replaced it. Yours to change.\n"
_START = ("Service", "ExecStart")


@dataclasses.dataclass(frozen=True)
class Replacement:
    """The unit as it is, and as it will be with kubeboot's unit file."""

    before: UnitSettings
    after: UnitSettings

    @property
    def kept(self) -> tuple[tuple[str, str, str], ...]:
        """The section, name and value of each line of the drop-in."""
        return tuple(
            (section, name, value)
            for (section, name), assignments in self.before.directives.items()
            if section != "Install" and name not in INTENDED
            for each in assignments
            if each.path == self.before.paths[0] and each.value not in self.after.values(section, name)
            for value in self._keep(name, each.value)
        )

    def _keep(self, name: str, value: str) -> Iterator[str]:
        if name == "ExecStart":
            for arguments in value.split(maxsplit=1)[1:] if self.runs_containerd else ():
                yield from ("", f"{self.after.command[0]} {arguments}")
        elif name == "Environment":  # The proxies of the cluster's configuration win.
            own = {variable for variable, each in self.after.environment.items() if each.path == _UNIT_FILE}
            words = unit_files.split_words(value)
            kept = [word for word in words if word.partition("=")[0] not in own]
            yield from [value] if kept == words else (json.dumps(word, ensure_ascii=False) for word in kept)
        else:
            yield value

    @property
    def runs_containerd(self) -> bool:
        """Whether the unit starts containerd directly, and not through a wrapper."""
        return [posixpath.basename(word) for word in self.before.command[:1]] == ["containerd"]

    @property
    def command_file(self) -> str:
        """The file that currently sets `ExecStart`."""
        return self.before.directives[_START][-1].path

    @property
    def config(self) -> str:
        """The path of the configuration that containerd is started with."""
        words = [part for word in self.before.command for part in word.split("=", 1)]
        pairs = itertools.pairwise(words)
        return next((path for flag, path in pairs if flag in ("--config", "-config", "-c")), CONFIG)

    def drop_in(self) -> str:
        """Return the text of the drop-in."""
        sections: dict[str, str] = {}
        for section, name, value in self.kept:
            sections[section] = sections.get(section, f"[{section}]\n") + f"{name}={value}\n"
        return _HEADER + "".join(sections.values())


def read_replacement(host: HostView, unit: bytes) -> Replacement | None:
    """Return what kubeboot's unit file would change, or None if there is no user-managed unit."""
    if (host.read(_UNIT_FILE) or b"").startswith(b"# Written by kubeboot"):
        return None
    before = unit_files.read_unit(host, UNIT, {DROP_IN: b""})
    after = unit_files.read_unit(host, UNIT, {DROP_IN: b"", _UNIT_FILE: unit})
    return Replacement(before, after) if before.command else None


class KeepUnitSettings(Step):
    """The drop-in keeps the settings of the user-managed unit file. `unit` is the file that replaces it."""

    unit: bytes = dataclasses.field(repr=False)

    def _file(self, host: HostView) -> Step | None:
        """Return the step for the drop-in, if needed. It is secret: a proxy URL may contain a password."""
        found = read_replacement(host, self.unit)
        if found is None or not found.kept:
            return None
        data = found.drop_in().encode()
        return EnsureUnitFile(
            id=self.id, title=self.title, on=self.on, unit=UNIT, path=DROP_IN, data=data, mode=0o600,
            secret=True,
        )  # fmt: skip

    def check(self, view: View, values: Values) -> Check:
        file = self._file(view.host)
        return file.check(view, values) if file else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        file = self._file(view.host)
        return file.undo(view) if file else ()

    def apply(self, target: Target, values: Values) -> None:
        if file := self._file(target.host):
            file.apply(target, values)
