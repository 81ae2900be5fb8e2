"""Steps for kernel modules and sysctls."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.config import sysctls
from kubeboot.engine.step import Blocked, Check, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.undo import RestoreSysctl, Undo
from kubeboot.engine.values import Values
from kubeboot.host import api
from kubeboot.steps.packages import Requirement


class EnsureModule(Step):
    """A kernel module, loaded or built in. `reset` does not unload it: other software may use it."""

    name: str

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.has_module(self.name) else Drift(f"load the module {self.name}", "create")

    def apply(self, target: Target, values: Values) -> None:
        try:
            target.host.load_module(self.name)
        except api.CommandFailed as error:
            facts = target.host.facts()
            has_tool = "modprobe" in facts.commands
            error.hint = (Requirement(self.name, "module") if has_tool else Requirement("modprobe")).hint(
                facts
            )
            raise


class EnsureSysctl(Step):
    """The effective value of a sysctl."""

    key: str
    value: str
    at_least: bool = False
    """Keep a larger value."""
    optional: bool = False
    """Do nothing if the kernel does not have the key, or if it is read-only, as in a container."""
    module: str = ""
    """The kernel module that adds the key."""

    def check(self, view: View, values: Values) -> Check:
        current = view.host.sysctl(self.key)
        if current is None:
            return self._check_missing(view)
        if self._is_satisfied(current) or (self.optional and self._is_read_only(view)):
            return Ok()
        return Drift(f"{self.key}: {current} → {self.value}", "change")

    def _is_satisfied(self, current: str) -> bool:
        if self.at_least:
            return int(current) >= int(self.value)
        return sysctls.has_value(self.key, current, self.value)

    def _check_missing(self, view: View) -> Check:
        if self.module and not view.host.has_module(self.module):
            return Later(f"the kernel module {self.module}")
        if self.optional:
            return Ok()
        return Blocked(f"this kernel has no sysctl {self.key}", "boot a kernel that a distribution supports")

    def _is_read_only(self, view: View) -> bool:
        stat = view.host.stat("/proc/sys/" + self.key.replace(".", "/"))
        return stat is not None and not stat.mode & 0o200

    def undo(self, view: View) -> Sequence[Undo]:
        return (RestoreSysctl(self.key, view.host.sysctl(self.key) or ""),)

    def apply(self, target: Target, values: Values) -> None:
        target.host.set_sysctl(self.key, self.value)
