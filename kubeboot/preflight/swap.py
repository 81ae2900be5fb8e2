"""Checks for swap, and for everything that enables it again at boot: the kubelet does not start with swap."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.base.quoting import arg
from kubeboot.components.effective.kubelet import read_next_value, read_settings
from kubeboot.preflight import config_dirs
from kubeboot.preflight.model import Check, Find, Finding, PreflightContext, on_member

ZRAM = tuple(
    f"{folder}/systemd/zram-generator.conf" for folder in ("/etc", "/run", "/usr/local/lib", "/usr/lib")
)
"""Only the first existing file is read."""
ZRAM_DIRS = tuple(f"{path}.d" for path in ZRAM)
ZRAM_UNIT = "systemd-zram-setup@zram0.service"
_ZRAM_DEVICE = re.compile(r"^\s*\[zram\d+\]", re.MULTILINE)
_ZRAM_UNITS = re.compile(
    r"(zramswap|zram-swap|zram-config|zramd|armbian-zram-config|systemd-zram-setup@.+)\.service"
)
SWAP_UNITS = ("dphys-swapfile.service", "swapspace.service")
"""Services that create swap files."""
_SWAPON = re.compile(r"^[^#\n]*\bswapon\b", re.MULTILINE)
GENERATOR_DIR = "/run/systemd/generator.late"
"""Contains units for the swap partitions that systemd finds at boot by their GPT type."""


def swap(context: PreflightContext) -> Iterable[Finding]:
    if context.facts.swap:
        yield Finding(
            "Swap",
            f"swap is enabled on {', '.join(context.facts.swap)}, which prevents the kubelet from starting",
            "swapoff -a",
        )


def fstab(context: PreflightContext) -> Iterable[Finding]:
    rows = (
        line.split() for line in context.text("/etc/fstab").splitlines() if not line.lstrip().startswith("#")
    )
    swaps = [row[0] for row in rows if len(row) > 2 and row[2] == "swap" and "noauto" not in _options(row)]
    if swaps:
        yield Finding(
            "SwapReturns-fstab",
            f"/etc/fstab enables swap on {', '.join(swaps)} at boot, which prevents the kubelet from "
            "starting",
            r"sed -i.bak -E '/\sswap(\s|$)/s/^/#/' /etc/fstab && systemctl daemon-reload",
        )


def _options(row: list[str]) -> list[str]:
    return row[3].split(",") if len(row) > 3 else []


def zram(context: PreflightContext) -> Iterable[Finding]:
    units = sorted(
        filter(_ZRAM_UNITS.fullmatch, context.host.active_units() | config_dirs.enabled_units(context))
    )
    first = [path for path, stat in context.stats(ZRAM).items() if stat is not None][:1]
    files = (*context.texts(first).items(), *config_dirs.read_config_files(context, ZRAM_DIRS))
    config = next((path for path, text in files if _ZRAM_DEVICE.search(text)), "")
    own = f"/etc/systemd/{config.partition('/systemd/')[2]}"
    override = f"install -D /dev/null {arg(own)}; " if config else ""
    if units or config:
        yield Finding(
            "SwapReturns-zram",
            f"{config or ', '.join(units)} enables swap in compressed memory at boot",
            f"{override}systemctl mask --now {arg(*units) or ZRAM_UNIT}",
        )


def units(context: PreflightContext) -> Iterable[Finding]:
    """Check for swap unit files. The units that systemd generates from /etc/fstab are in /run."""
    names = config_dirs.list_units(context)
    for unit in sorted(name for name in names if name.endswith(".swap")):
        state = context.host.unit(unit)
        if unit in config_dirs.enabled_units(context) or state.enabled or state.active == "active":
            # a unit file in /etc cannot be masked
            is_in_etc = unit in _swap_units(context, config_dirs.ADMIN_UNIT_DIR)
            mask = "" if is_in_etc else f"; systemctl mask {arg(unit)}"
            yield Finding(
                f"SwapReturns-{unit}",
                f"{unit} enables swap at boot, which prevents the kubelet from starting",
                f"systemctl disable --now {arg(unit)}{mask}",
            )


def scripts(context: PreflightContext) -> Iterable[Finding]:
    """Check for services and boot scripts that enable swap."""
    services = (context.host.active_units() | config_dirs.enabled_units(context)) & frozenset(SWAP_UNITS)
    for unit in sorted(services | frozenset(_services_with_swapon(context))):
        yield Finding(
            f"SwapReturns-{unit}",
            f"{unit} enables swap at boot, which prevents the kubelet from starting",
            f"systemctl disable --now {arg(unit)}; swapoff -a",
        )
    if _SWAPON.search(context.text("/etc/rc.local")):
        yield Finding(
            "SwapReturns-rc.local",
            "/etc/rc.local enables swap at boot, which prevents the kubelet from starting",
            "sed -i '/swapon/d' /etc/rc.local; swapoff -a",
        )


def _services_with_swapon(context: PreflightContext) -> Iterable[str]:
    """Return the enabled services in /etc that call swapon."""
    enabled = frozenset(context.host.listdir(config_dirs.ADMIN_UNIT_DIR)) & config_dirs.enabled_units(context)
    names = [name for name in sorted(enabled) if name.endswith(".service")]
    texts = context.texts(f"{config_dirs.ADMIN_UNIT_DIR}/{name}" for name in names)
    return [path.rpartition("/")[2] for path, text in texts.items() if _SWAPON.search(text)]


def partitions(context: PreflightContext) -> Iterable[Finding]:
    """Check for swap partitions that systemd enables automatically, unless /etc overrides their units."""
    for unit in _swap_units(context, GENERATOR_DIR):
        if context.host.stat(f"{config_dirs.ADMIN_UNIT_DIR}/{unit}") is None:
            yield Finding(
                f"SwapReturns-{unit}",
                f"systemd finds a swap partition by its type and enables it at boot as {unit}",
                f"systemctl mask --now {arg(unit)}",
            )


def _swap_units(context: PreflightContext, directory: str) -> list[str]:
    return [name for name in context.host.listdir(directory) if name.endswith(".swap")]


def _is_allowed(context: PreflightContext) -> bool:
    """Return whether the kubelet will start with swap the next time."""
    host, spec, field = context.host, context.spec, "failSwapOn"
    if context.node.is_node:
        return read_next_value(host, spec, context.node, field, is_managed=context.is_managed) is False
    return context.is_managed and read_settings(host, spec.kubernetes_version, {}).value(field) is False


def _unless_allowed(check: Find) -> Check:
    """Skip a check if the machine's kubelet may run with swap."""

    @on_member("adapt")
    def found(context: PreflightContext) -> Iterable[Finding]:
        findings = tuple(check(context))
        return () if findings and _is_allowed(context) else findings

    return found


CHECKS: tuple[Check, ...] = tuple(map(_unless_allowed, (swap, fstab, zram, units, scripts, partitions)))
