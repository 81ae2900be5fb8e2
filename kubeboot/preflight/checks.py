"""The list of all preflight checks for a machine, and the code that runs them."""

from __future__ import annotations

import dataclasses
import functools
import re
import types
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import cast

from kubeboot.base import errors, printable
from kubeboot.base.quoting import arg
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.local import LocalView
from kubeboot.preflight import (
    addon_addresses,
    address_ranges,
    configured_paths,
    containerd,
    declared_files,
    external_etcd,
    external_runtime,
    firewalls,
    identity,
    joining,
    kernel,
    kubelet_overrides,
    load_balancer,
    machine,
    mounts,
    network,
    network_managers,
    nft_crash,
    oidc,
    other_clusters,
    packages,
    pool_needs,
    proxies,
    shutdown,
    static_pods,
    storage,
    swap,
    sysctls,
)
from kubeboot.preflight.model import Check, Finding, Level, MachineInUse, Missing, PreflightContext
from kubeboot.steps.packages import USE_FLAG

CHECKS: tuple[Check, ...] = (
    *machine.CHECKS,
    *packages.CHECKS,
    *identity.CHECKS,
    *kernel.CHECKS,
    *sysctls.CHECKS,
    *pool_needs.CHECKS,
    *swap.CHECKS,
    *shutdown.CHECKS,
    *storage.CHECKS,
    *mounts.CHECKS,
    *network.CHECKS,
    *network_managers.CHECKS,
    *nft_crash.CHECKS,
    *firewalls.CHECKS,
    *network.RESOLVER_CHECKS,
    *proxies.CHECKS,
    *kubelet_overrides.CHECKS,
    *address_ranges.CHECKS,
    *addon_addresses.CHECKS,
    *containerd.CHECKS,
    *external_runtime.CHECKS,
    *other_clusters.INSTALLER_CHECKS,
    *other_clusters.LEFTOVER_CHECKS,
    *static_pods.CHECKS,
    *configured_paths.CHECKS,
    *declared_files.CHECKS,
    *joining.CHECKS,
    *external_etcd.CHECKS,
    *oidc.CHECKS,
    *load_balancer.CHECKS,
)
PACKAGE_CHECKS = (*packages.CHECKS, kernel.modules, kernel.network_policies, *pool_needs.CHECKS)
"""The checks whose findings `--install-packages` fixes."""
CHECKS_WITHOUT_ADDRESS = (
    *machine.CHECKS,
    *packages.CHECKS,
    *kernel.CHECKS,
    *swap.CHECKS,
    *storage.CHECKS,
    *mounts.CHECKS,
    network.ports,
    *containerd.CHECKS,
    *other_clusters.INSTALLER_CHECKS,
)
"""The checks that can run on a machine without `ip`, whose addresses and links are therefore unknown."""
_NEED_SETTINGS = frozenset(
    {*address_ranges.CHECKS, *network_managers.CHECKS, network.vxlan_port, other_clusters.cni,
     other_clusters.subnet, proxies.command}
)  # fmt: skip
CHECKS_WITHOUT_SETTINGS = tuple(check for check in CHECKS if check not in _NEED_SETTINGS)
"""For a member that cannot read the cluster's settings. With the defaults, its network would look foreign."""
PROBES = (joining.reachable, load_balancer.leads)
"""The checks that wait for other machines, and read nothing from this one."""
_GUARDS = frozenset({network.ports, *other_clusters.INSTALLER_CHECKS})
"""The checks that protect other software on a machine that kubeboot has not set up yet."""


def run_checks(
    context: PreflightContext, checks: Sequence[Check], ignored: frozenset[str] = frozenset()
) -> tuple[Finding, ...]:
    """Run all checks. Findings are in the order of the checks; ignored errors become warnings.

    If another cluster uses the machine, only that is reported, unless the machine is also in this cluster.
    """
    if isinstance(context.host, LocalView):  # the batched view of a remote machine has its own cache
        context = dataclasses.replace(context, host=context.host.with_cached_commands())
    with ThreadPoolExecutor(8, thread_name_prefix="preflight") as pool:
        if isinstance(context.host, batch_reads.BatchedView):
            findings = _run_batched(context, checks, pool)
        else:
            findings = dict(zip(checks, pool.map(lambda check: _run(check, context), checks), strict=True))
    found = tuple(
        dataclasses.replace(with_level(finding, ignored), host=context.node.name)
        for check in checks
        for finding in findings[check]
    )
    in_use = (finding for finding in found if isinstance(finding, MachineInUse) and finding.level == "error")
    return found if context.is_managed else tuple(in_use) or found


def _run_batched(
    context: PreflightContext, checks: Sequence[Check], pool: ThreadPoolExecutor
) -> dict[Check, tuple[Finding, ...]]:
    """Run the checks in this thread, which owns the view. Probes run in the pool, and cannot read from it."""
    connection = types.SimpleNamespace(dial=context.host.dial)
    without_reads = dataclasses.replace(context, host=cast(HostView, connection))
    probes = {check: pool.submit(_run, check, without_reads) for check in checks if check in PROBES}
    # The cache keeps a finished check from running again after the next fetch.
    reads = {
        check: functools.cache(functools.partial(_run, check, context))
        for check in checks
        if check not in probes
    }
    results = batch_reads.fetch_and_read(context.host, lambda: batch_reads.read_together(reads.values()))
    return dict(zip(reads, results, strict=True)) | {check: probe.result() for check, probe in probes.items()}


def _run(check: Check, context: PreflightContext) -> tuple[Finding, ...]:
    """Run one check. If it cannot run even as root, that is an error for a guard, and in `doctor`."""
    try:
        return tuple(_as_declared(check, context))
    except CommandFailed as error:
        hint = error.hint or "run the same command with sudo"
        message = f"the check `{check.name}` could not run: {error.message}"
        is_guard = check in _GUARDS and not context.is_diagnosis
        is_needed = context.is_diagnosis if context.is_managed else is_guard
        level: Level = "error" if is_needed and context.facts.uid == 0 else "warning"
        return (Finding(f"Unchecked-{check.name}", message, hint, level),)


def _as_declared(check: Check, context: PreflightContext) -> Iterator[Finding]:
    """Yield a check's findings according to its declaration; see `OnMember`."""
    if check.on_member == ("skip" if context.is_managed else "only"):
        return
    only_warns = check.on_member == "report" and context.is_managed and not context.is_diagnosis
    for finding in check.find(context):
        hint = _member_hint(finding, context) if context.is_member else finding.hint
        yield dataclasses.replace(finding, hint=hint, level="warning" if only_warns else finding.level)


def _member_hint(finding: Finding, context: PreflightContext) -> str:
    hint = finding.member_hint or finding.hint
    stops_pods = context.node.is_node and re.search(r"\breboot\b", hint)
    return f"{hint} (drain the Node before the reboot)" if stops_pods else hint


def with_level(finding: Finding, ignored: frozenset[str]) -> Finding:
    """Return the finding, downgraded to a warning if the user ignores it."""
    is_ignored = finding.can_be_ignored and ignored & {finding.name, finding.name.lower(), "all"}
    return dataclasses.replace(finding, level="warning") if is_ignored else finding


def raise_for_errors(findings: Iterable[Finding], *, installed: bool = False) -> None:
    """Raise PreflightFailed with all errors and their fixes, if there are errors.

    `installed` means that this run installed packages before the errors were found.
    """
    failed = [finding for finding in findings if finding.level == "error"]
    if not failed:
        return
    changes = "packages were installed, and nothing else was changed" if installed else "nothing was changed"
    raise errors.PreflightFailed(
        f"{len(failed)} preflight {'check' if len(failed) == 1 else 'checks'} failed; {changes}",
        output="\n".join(printable.lines(str(finding), f"    fix: {finding.hint}") for finding in failed),
        hint=_final_hint(failed),
        symptoms=tuple(symptom for finding in failed for symptom in finding.symptoms),
    )


def _final_hint(failed: Sequence[Finding]) -> str:
    """Never suggest ignoring a package that can be installed: the run would only fail later."""
    others = [each.name for each in failed if not (isinstance(each, Missing) and each.is_installable)]
    ignore = f", or continue anyway with --ignore-preflight-errors={arg(','.join(sorted(set(others))))}"
    if not all(each.can_be_ignored for each in failed):
        ignore = ""
    if len(others) == len(failed):
        return f"fix these errors{ignore}"
    install = f"install the missing packages, or {USE_FLAG}"
    return f"{install}; fix the other errors{ignore}" if others else install
