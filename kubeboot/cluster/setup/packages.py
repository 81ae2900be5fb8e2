"""`--install-packages`: selects and installs the packages that preflight reports as missing."""

from __future__ import annotations

import dataclasses
import os
import threading
from collections.abc import Iterable

from kubeboot.cluster.machine.run_plan import describe_lock_holder, without_frame
from kubeboot.cluster.options import PackageOffer
from kubeboot.config import derived
from kubeboot.engine import failpoints, journal, scheduler
from kubeboot.engine.events import Emit
from kubeboot.engine.execute import NoJournal
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, Outcome
from kubeboot.engine.step import Step, Target
from kubeboot.host.api import HostTarget
from kubeboot.kube.clients.api import NoApi
from kubeboot.preflight.model import Finding, Missing, PreflightContext
from kubeboot.steps import packages

COMMAND = "install-packages"


@dataclasses.dataclass(frozen=True)
class Installation:
    """The step that installs missing packages, if there are any, and the findings that it does not fix."""

    step: packages.InstallPackages | None
    remaining: tuple[Finding, ...]
    fixes_errors: bool

    def is_accepted(self, offer: PackageOffer | None) -> bool:
        """Offer the installation if preflight fails without it and passes with it, and return the answer."""
        if offer is None or self.step is None or self.is_blocked or not self.fixes_errors:
            return False
        return offer(self.step.on, self.step.names)

    @property
    def is_blocked(self) -> bool:
        """Return whether preflight would fail even with the packages."""
        return any(finding.level == "error" for finding in self.remaining)


def plan_installation(
    context: PreflightContext, findings: Iterable[Finding], ignored: frozenset[str]
) -> Installation:
    """Plan an installation for errors and warnings, except for findings that the user ignores by name."""
    found, facts = tuple(findings), context.facts
    wanted = [
        finding
        for finding in found
        if isinstance(finding, Missing)
        and finding.is_installable
        and ignored.isdisjoint({finding.name, finding.name.lower()})
    ]
    proxy = dict(derived.proxy_variables(context.spec))
    step = packages.install_step(context.node.name, facts, (each.requirement for each in wanted), proxy)
    remaining = tuple(finding for finding in found if finding not in wanted)
    return Installation(step, remaining, any(finding.level == "error" for finding in wanted))


def with_installation(plan: Plan, step: Step | None) -> Plan:
    """Return the plan with this step before all other steps of its machine."""
    if step is None:
        return plan
    later = (
        dataclasses.replace(other, requires=other.requires | {step.id}) if other.on == step.on else other
        for other in plan.steps
    )
    return dataclasses.replace(plan, steps=(step, *later))


def install(step: Step, host: HostTarget, emit: Emit, stop: threading.Event | None = None) -> Outcome:
    """Run only this step on a machine that is already locked, and raise its failure.

    Packages are never rolled back. A journal would mark the machine as managed before preflight passes.
    """
    outcome = scheduler.run(
        Plan(COMMAND, step.title, (step,)),
        {step.on: HostContext(Target(host, NoApi()), NoJournal())},
        without_frame(emit),
        stop=stop,
        failpoints=failpoints.create_hook(os.environ),
    )
    outcome.raise_for_failure()
    return outcome


def lock_and_install(step: Step, host: HostTarget, emit: Emit, stop: threading.Event | None = None) -> None:
    """Lock the machine and run the installation step."""
    with host.lock(journal.LOCK, describe_lock_holder(f"--{COMMAND}")):
        install(step, host, emit, stop)
