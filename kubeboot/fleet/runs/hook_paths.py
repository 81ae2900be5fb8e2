"""A hook may provide the paths that the configuration names. Preflight then checks them after the hook."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors, printable
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import NoApi
from kubeboot.preflight import checks, configured_paths, external_etcd, storage
from kubeboot.preflight.model import Finding, MissingPath, PreflightContext
from kubeboot.steps.playbooks import MachineHook


def _hooks(plan: Plan) -> list[MachineHook]:
    return [step for step in plan.steps if isinstance(step, MachineHook) and step.is_first]


def postponed(findings: tuple[Finding, ...], plan: Plan, host: HostView) -> tuple[Finding, ...]:
    """Return the findings with a warning for each missing path, if a hook is going to run first."""
    results = (hook.check(View(host, NoApi()), Values()) for hook in _hooks(plan))
    if not any(isinstance(each, MissingPath) for each in findings) or not any(
        isinstance(result, Drift) for result in results
    ):
        return findings
    return tuple(
        dataclasses.replace(each, level="warning", message=f"{each.message}; a hook must provide it")
        if isinstance(each, MissingPath) and each.level == "error"
        else each
        for each in findings
    )


def with_check(plan: Plan, context: PreflightContext, ignored: frozenset[str]) -> Plan:
    """Return the plan in which the last of the first hooks fails if a configured path is still missing."""
    if not (hooks := _hooks(plan)):
        return plan
    written = {path for step in plan.steps if isinstance(path := getattr(step, "path", None), str)}
    external = context.spec.etcd.external
    uses_own_files = plan.command == "init" and external is not None and external.key_file not in written
    wanted = (configured_paths.configured_paths, storage.etcd_snapshots)

    def verify(host: HostView) -> None:
        now = dataclasses.replace(context, host=host)
        found = checks.run_checks(now, (*wanted, *(external_etcd.CHECKS if uses_own_files else ())), ignored)
        if failed := [each for each in found if each.level == "error"]:
            raise errors.PreflightFailed(
                f"after {hooks[-1].playbook} ({hooks[-1].hook}), {failed[0].message}",
                hint="correct the playbook or the configuration, then run the same command again",
                output="\n".join(printable.lines(str(each), f"    fix: {each.hint}") for each in failed),
            )

    steps = (
        dataclasses.replace(hooks[-1], verify=verify) if step is hooks[-1] else step for step in plan.steps
    )
    return dataclasses.replace(plan, steps=tuple(steps))
