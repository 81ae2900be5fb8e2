"""The distribution packages that a machine needs, and the step that installs them."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import Literal

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import distributions, sshd
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import Facts
from kubeboot.host.packages import PROBLEM

STEP = "packages/install"
REASON = "KB_PACKAGES"
USE_FLAG = "run init, join or up with --install-packages"
CONTAINER_POLICY_FILES = (
    "/var/lib/selinux/targeted/active/modules/200/container",
    "/var/lib/selinux/targeted/active/modules/100/container",
    "/etc/selinux/targeted/active/modules/200/container",
    "/usr/share/selinux/packages/container.pp.bz2",
    "/usr/share/selinux/packages/targeted/container.pp.bz2",
)
_PROBLEM = re.compile(rf"{PROBLEM}.*(\n *- .*|(?<=:)\n (?!Problem).*)*", re.MULTILINE)
"""A problem with its details, which follow as a list or after a colon."""
_NOT_OFFERED = re.compile(r"(?:No match for argument:|No package|Unable to locate package) (\S+)")
_EXCLUDED = re.compile(r"exclude filtering for argument: (\S+)|Argument '(\S+)' matches only excluded")
"""The words of dnf 4, and of dnf 5."""
_UNREACHABLE = re.compile("Failed to (download|fetch)|Curl error|Status code")


def lists_module(modules_dep: str, name: str) -> bool:
    """Return whether the content of modules.dep has a module."""
    return re.search(rf"/{name.replace('_', '[-_]')}\.ko", modules_dep) is not None


@dataclasses.dataclass(frozen=True)
class Requirement:
    """A command, a kernel module, a package, or SELinux's policy for containers."""

    name: str
    kind: Literal["command", "module", "package", "policy"] = "command"

    def is_met(self, host: HostView, facts: Facts) -> bool:
        """Return whether the machine has it, no matter from which package."""
        if self.kind == "command":
            return self.name in facts.commands
        if self.kind == "package":
            return host.has_package(self.name)
        if self.kind == "policy":
            return any(host.stats(CONTAINER_POLICY_FILES).values())
        listed = (host.read(f"/lib/modules/{facts.kernel}/modules.dep") or b"").decode(errors="replace")
        return lists_module(listed, self.name) or host.has_module(self.name)

    def package(self, facts: Facts) -> str | None:
        """Return the package that has it; None if there is none, or its name is unknown."""
        if self.kind == "module":
            return distributions.modules_package(facts)
        return self.name if self.kind == "package" else distributions.package_of(facts, self.name)

    def is_installable(self, facts: Facts) -> bool:
        """Return whether kubeboot can install it on this machine."""
        return distributions.package_manager(facts) is not None and self.package(facts) is not None

    def hint(self, facts: Facts) -> str:
        """Return how to get it on this machine."""
        if self.kind == "module":
            by_hand = distributions.modules_hint(facts)
        elif self.kind == "package":
            by_hand = distributions.install_command(facts, arg(self.name))
        else:
            by_hand = distributions.install_hint(facts, self.name)
        if not self.is_installable(facts):
            return by_hand
        return f"{by_hand}; or {USE_FLAG}"


CONTAINER_POLICY = Requirement(distributions.CONTAINER_POLICY, "policy")


class InstallPackages(Step):
    """The machine meets these requirements. There is no undo: other software may come to use a package."""

    manager: PackageManager
    packages: Mapping[Requirement, str]
    """The package for each requirement."""
    proxy: Mapping[str, str] = dataclasses.field(default_factory=dict, repr=False)
    """Variables for the package manager, unless its environment has a proxy."""
    cost: float = 10.0

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all packages."""
        return self._names(self.packages)

    def check(self, view: View, values: Values) -> Check:
        missing = self._find_missing(view.host)
        if not missing:
            return Ok()
        names = " ".join(self._names(missing))
        still_missing = Blocked(
            f"{self.manager.program} reports that {names} is installed, but "
            f"{', '.join(requirement.name for requirement in missing)} is still missing",
            "reinstall the package if its files were removed; a module may need another kernel",
            REASON,
        )
        return Drift(f"{self.manager.program} install {names}", if_persistent=still_missing)

    def apply(self, target: Target, values: Values) -> None:
        names = self._names(self._find_missing(target.host))
        try:
            if names:
                target.host.install_packages(self.manager, names, self.proxy)
        except CommandFailed as error:
            raise errors.KubebootError(
                f"{self.manager.program} could not install {' '.join(names)}: {summarize_failure(error)}",
                hint=f"{_install_hint(target.host.facts(), error)}; then run the same command again",
                reason=REASON,
                output=error.output,
            ) from error

    def _find_missing(self, host: HostView) -> tuple[Requirement, ...]:
        facts = host.facts()
        return tuple(requirement for requirement in self.packages if not requirement.is_met(host, facts))

    def _names(self, requirements: Iterable[Requirement]) -> tuple[str, ...]:
        return tuple(sorted({self.packages[requirement] for requirement in requirements}))


def _install_hint(facts: Facts, error: CommandFailed) -> str:
    output, modules = error.output or "", distributions.modules_package(facts)
    if excluded := _EXCLUDED.search(output):
        return (
            f"dnf's configuration hides {excluded[1] or excluded[2]}: remove the `exclude` or `excludepkgs` "
            "in /etc/dnf/dnf.conf or /etc/yum.repos.d, or the version lock, that matches it"
        )
    if modules in _NOT_OFFERED.findall(output) and not _UNREACHABLE.search(output):
        return f"the repositories have no modules for this kernel: {distributions.current_kernel_hint(facts)}"
    otherwise = "check the machine's package repositories and its proxy, or install the packages by hand"
    return sshd_hint(error) or otherwise


def sshd_hint(error: CommandFailed) -> str | None:
    """Return what to do if new packages have broken the SSH server."""
    if sshd.FAILURE not in (error.output or ""):
        return None
    return "correct what `sshd -t` reports and restart sshd, on the machine's console if SSH fails"


def summarize_failure(error: CommandFailed) -> str:
    """The first problem, which is usually the cause, and the last one: a fleet's result has no output."""
    output = error.output or error.message
    found = (" ".join(match[0].split()) for match in _PROBLEM.finditer(output))
    problems = [problem for problem in found if not problem.endswith(":")] or output.splitlines()[-1:]
    return "; ".join(dict.fromkeys((problems[0], problems[-1])))


def install_step(
    host: str, facts: Facts, requirements: Iterable[Requirement], proxy: Mapping[str, str]
) -> InstallPackages | None:
    """Return the step for those requirements that can be installed; None if there are none."""
    manager = distributions.package_manager(facts)
    packages = {each: package for each in requirements if (package := each.package(facts))}
    if manager is None or not packages:
        return None
    title = f"Install {', '.join(sorted(set(packages.values())))}"
    return InstallPackages(id=STEP, title=title, on=host, manager=manager, packages=packages, proxy=proxy)
