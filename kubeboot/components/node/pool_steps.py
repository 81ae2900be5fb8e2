"""The steps that give a machine the packages, modules, sysctls and services of its pools."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.node import kernel, pool_undo
from kubeboot.components.node.pool_undo import FILE, MODULE, SYSCTL, SYSCTL_FILE
from kubeboot.config import sysctls
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Blocked, Check, CheckOnly, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.undo import RestoreSysctl, Undo
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed
from kubeboot.steps import packages
from kubeboot.steps.files import EnsureFile
from kubeboot.steps.kernel import EnsureModule, EnsureSysctl
from kubeboot.steps.units import EnsureService

PACKAGES, SERVICE = "pool/packages/", "pool/service/"
ON_MACHINE = ("pool/undo/", PACKAGES, MODULE, SYSCTL, FILE, SERVICE)
"""These steps precede the kubelet, unlike those for a pool's labels and taints."""
MODULES_FILE = "/etc/modules-load.d/kubeboot-pools.conf"
_MODULES_STEP, _SYSCTLS_STEP = f"{MODULE}boot.conf", f"{SYSCTL}boot"
"""No module's name has a dot, and every key has one."""
_PAIRS = (
    ("vm.dirty_bytes", "vm.dirty_ratio"),
    ("vm.dirty_background_bytes", "vm.dirty_background_ratio"),
    ("vm.overcommit_kbytes", "vm.overcommit_ratio"),
)
_COUNTERPARTS = {**dict(_PAIRS), **{second: first for first, second in _PAIRS}}
"""Setting one of these makes the other 0, and the kernel does not accept 0 for a number of bytes."""


def no_sysctl(key: str) -> tuple[str, str]:
    """Return the message and the hint for a key that the machine lacks."""
    return f"this kernel has no sysctl {key}", "correct the key, or list the module that adds it in `modules`"


class RequirePackages(CheckOnly):
    """The packages are installed. Preflight has the permission to install them, and adds that step."""

    names: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        found = batch_reads.read_together(
            functools.partial(view.host.has_package, name) for name in self.names
        )
        if not (
            missing := [
                name for name, is_installed in zip(self.names, found, strict=True) if not is_installed
            ]
        ):
            return Ok()
        names = ", ".join(missing)
        hint = f"install them, or {packages.USE_FLAG}"
        error = errors.KubebootError(
            f"packages of the machine's pools are missing: {names}", hint=hint, reason=packages.REASON
        )
        return Later(f"the installation of {names}", error)


class PoolSysctl(EnsureSysctl):
    """The value of a sysctl that a pool lists."""

    raises_minimum: bool = False
    """kubeboot's own step may have recorded the key. The journal then has both states, by two spellings."""

    def check(self, view: View, values: Values) -> Check:
        result = super().check(view, values)
        if isinstance(result, Blocked):
            message, hint = no_sysctl(self.key)
            error = errors.KubebootError(message, hint=hint, reason=result.reason)
            return Later(f"a module or package that adds {self.key}", error)
        if not isinstance(result, Drift):
            return result
        message = f"{self.key} was set to {self.value}, but is {view.host.sysctl(self.key)}"
        hint = "if the kernel has rounded the value, write it into the pool as the kernel prints it"
        return dataclasses.replace(result, if_persistent=Blocked(message, hint, "KB_NOT_CONVERGED"))

    def undo(self, view: View) -> Sequence[Undo]:
        current, other = view.host.sysctl(self.key) or "", _COUNTERPARTS.get(self.key)
        if other and current == "0" and (in_effect := view.host.sysctl(other)):
            return (RestoreSysctl(other, in_effect),)
        return (RestoreSysctl(sysctls.as_path(self.key) if self.raises_minimum else self.key, current),)

    def apply(self, target: Target, values: Values) -> None:
        try:
            super().apply(target, values)
        except CommandFailed as error:
            error.hint = (
                error.hint or f"check that the kernel allows {arg(self.value)} for the pool's {self.key}"
            )
            raise


def steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps of a machine's pools, except those for files, which come before the services.

    Modules and sysctls reach the files for the next boot only once the kernel has accepted them.
    """
    pools, on = node.pools, node.name
    modules = [
        EnsureModule(id=MODULE + name, title=f"Load the kernel module {name}", on=on, name=name)
        for name in pools.modules
    ]
    values = list(_sysctls(node))
    at_boot = (
        _boot_file(_MODULES_STEP, "Load the pools' modules at boot", on, MODULES_FILE, pools.modules),
        _boot_file(
            _SYSCTLS_STEP,
            "Apply the pools' sysctls at boot",
            on,
            SYSCTL_FILE,
            [f"{s.key} = {s.value}" for s in values],
        ),
    )
    paths = (*(file.path for file in pools.files), *pools.withheld)
    listed = frozenset(
        (*(step.id for step in (*values, *at_boot[0], *at_boot[1])), *(FILE + path[1:] for path in paths))
    )
    undo = pool_undo.UndoUnlisted(
        id=pool_undo.STEP, title="Undo what the machine's pools no longer list", on=on, listed=listed
    )
    marker = EnsureFile(
        id="pool/undo/marker",
        title="Note that pools change this machine",
        on=on,
        path=pool_undo.MARKER,
        data=b"yes\n",
    )
    installed = RequirePackages(
        id=f"{PACKAGES}installed", title="Check the pools' packages", on=on, names=pools.packages
    )
    services = [
        EnsureService(id=SERVICE + unit, title=f"Run {unit}", on=on, unit=unit) for unit in pools.services
    ]
    groups = (
        [undo] if node.undoes_pools else [],
        [marker] if modules or values or pools.files else [],
        [installed] if pools.packages else [],
        modules,
        at_boot[0],
        values,
        at_boot[1],
        services,
    )
    return tuple(_in_turn(groups))


def _sysctls(node: NodeSettings) -> Iterator[PoolSysctl]:
    """A minimum that grows with the number of CPUs may exceed the pool's value."""
    minimums = {
        each.key: each.value for each in (*sysctls.SETTINGS, kernel.conntrack(node.cpus)) if each.minimum
    }
    for key, value in node.pools.sysctls.items():
        yield PoolSysctl(
            id=SYSCTL + key,
            title=f"Set {key}",
            on=node.name,
            requires=frozenset({"kernel/"}),
            key=key,
            value=str(max(sysctls.number(value) or 0, minimums[key])) if key in minimums else value,
            raises_minimum=key in minimums,
        )


def _boot_file(step_id: str, title: str, on: str, path: str, lines: Sequence[str]) -> tuple[Step, ...]:
    data = "".join(f"{line}\n" for line in lines).encode()
    return (EnsureFile(id=step_id, title=title, on=on, path=path, data=data),) if lines else ()


def _in_turn(groups: Iterable[Sequence[Step]]) -> Iterator[Step]:
    """Let each group require the last one before it that has steps."""
    earlier = frozenset[str]()
    for group in filter(None, groups):
        yield from (dataclasses.replace(step, requires=step.requires | earlier) for step in group)
        earlier = frozenset(step.id for step in group)
