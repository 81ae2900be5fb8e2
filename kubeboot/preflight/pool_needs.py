"""Checks that a machine has the packages, modules, sysctls and services that its pools list.

Something that a package, a file or a playbook of the same run may provide is left to its step.
"""

from __future__ import annotations

import dataclasses
import posixpath
import re
from collections.abc import Iterable

from kubeboot.components.node import kernel as own
from kubeboot.components.node import pool_steps, pool_undo
from kubeboot.config import sysctls
from kubeboot.host.model import find_mount
from kubeboot.preflight import kernel, packages
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member, read_each
from kubeboot.preflight.sysctls import configured_values
from kubeboot.steps import units
from kubeboot.steps.packages import Requirement

_OF_OWN_MODULES = {"net.bridge.": "br_netfilter", "net.netfilter.": "nf_conntrack"}


def _missing_packages(context: PreflightContext) -> list[str]:
    installed = read_each(context.host.has_package, context.node.pools.packages)
    return [name for name in installed if not installed[name]]


def _may_get_more(context: PreflightContext) -> bool:
    has_hook = context.spec.hooks.before_host and not context.is_diagnosis
    return bool(_missing_packages(context) or has_hook)


@on_member("same")
def pool_packages(context: PreflightContext) -> Iterable[Finding]:
    for name in _missing_packages(context):
        message = f"the package {name}, which this machine's pools list, is not installed"
        finding = packages.missing(context, Requirement(name, "package"), f"Package-{name}", message)
        yield dataclasses.replace(finding, can_be_ignored=False)


@on_member("same")
def pool_modules(context: PreflightContext) -> Iterable[Finding]:
    names = [name for name in context.node.pools.modules if name not in own.MODULES]
    return kernel.find_missing_modules(context, names) if names and not _may_get_more(context) else ()


@on_member("same")
def pool_services(context: PreflightContext) -> Iterable[Finding]:
    pools = context.node.pools
    written = {posixpath.basename(file.path) for file in pools.files}
    for name, unit in read_each(context.host.unit, pools.services).items():
        is_written = not written.isdisjoint({name, re.sub(r"@.*\.", "@.", name)})
        if not (unit.loaded or is_written or _may_get_more(context)):
            yield Finding(f"PoolService-{name}", *units.no_service(name))


@on_member("same")
def pool_sysctls(context: PreflightContext) -> Iterable[Finding]:
    wanted, host = context.node.pools.sysctls, context.host
    stats = read_each(lambda key: host.stat(f"/proc/sys/{sysctls.as_path(key)}"), wanted)
    is_setting = {k: s is None or (s.kind == "file" and s.mode & 0o600 == 0o600) for k, s in stats.items()}
    current = read_each(host.sysctl, filter(is_setting.get, wanted))
    routers = {sysctls.canonical(each.key) for each in own.router_settings(context.spec, context.node)}
    for key, value in wanted.items():
        name, remove = f"PoolSysctl-{key}", "remove it from the pool's `sysctls`"
        if key in routers:
            yield Finding(name, f"kubeboot itself sets {key}, to keep the default route for IPv6", remove)
        elif not is_setting[key]:
            yield Finding(name, f"{key} is not a value that this kernel lets root read and change", remove)
        elif (found := current[key]) is None:
            if not _may_appear(context, key):
                yield Finding(name, *pool_steps.no_sysctl(key))
        elif not sysctls.has_value(key, found, value) and _is_read_only(context, key):
            yield Finding(name, f"{key} cannot be set, because /proc/sys is mounted read-only", remove)


def _may_appear(context: PreflightContext, key: str) -> bool:
    modules = (
        *context.node.pools.modules,
        *(m for start, m in _OF_OWN_MODULES.items() if key.startswith(start)),
    )
    return not all(read_each(context.host.has_module, modules).values()) or _may_get_more(context)


def _is_read_only(context: PreflightContext, key: str) -> bool:
    mount = find_mount(context.host.mounts(), f"/proc/sys/{sysctls.as_path(key)}")
    return mount is not None and mount.point.startswith("/proc") and "ro" in mount.options


@on_member("same")
def pool_sysctls_at_boot(context: PreflightContext) -> Iterable[Finding]:
    wanted = context.node.pools.sysctls
    for spelling, (path, first) in configured_values(context).items() if wanted else ():
        key, is_later = (
            sysctls.canonical(spelling),
            posixpath.basename(path) > posixpath.basename(pool_undo.SYSCTL_FILE),
        )
        if is_later and key in wanted and not sysctls.has_value(key, wanted[key], first):
            message = f"{path} sets {key} at boot, which overrides the pool's value {wanted[key]}"
            yield Finding(f"SysctlOverridden-{key}", message, "remove it from one of the two", "warning")


CHECKS: tuple[Check, ...] = (pool_packages, pool_modules, pool_services, pool_sysctls, pool_sysctls_at_boot)
