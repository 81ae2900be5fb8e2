"""Checks whether a network manager would take over the links of the pod network."""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Iterable, Mapping

from kubeboot.base.quoting import arg
from kubeboot.components.network import providers
from kubeboot.preflight import config_dirs
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

NM_UNIT = "NetworkManager.service"
NM_CONFIG_DIRS = (
    "/etc/NetworkManager/conf.d",
    "/run/NetworkManager/conf.d",
    "/usr/lib/NetworkManager/conf.d",
)
NETWORKD_UNIT = "systemd-networkd.service"
NETWORKD_DIRS = (
    "/etc/systemd/network",
    "/run/systemd/network",
    "/usr/local/lib/systemd/network",
    "/usr/lib/systemd/network",
    "/lib/systemd/network",
)
DHCPCD_UNIT = "dhcpcd.service"
_UNMANAGED = r"[Match]\nName={}\n[Link]\nUnmanaged=yes\n"
DHCPCD_CONFIG = "/etc/dhcpcd.conf"
_HOST_CONDITIONS = frozenset(
    {"Host", "Virtualization", "KernelCommandLine", "KernelVersion", "Architecture", "Credential", "Firmware"}
)
_SECTION = re.compile(r"^\[(\w+)\]")


@on_member("same")
def nm(context: PreflightContext) -> Iterable[Finding]:
    """NetworkManager leaves these links alone when it starts or reloads, but not when it deactivates all."""
    active, uses_bridge = context.host.active_units(), context.spec.networking.traits.uses_bridge
    if NM_UNIT in active and uses_bridge and not _nm_ignores_pod_links(context):
        yield Finding(
            "NetworkManager",
            "NetworkManager does not ignore the links of the pod network (cni0, flannel*), so they would "
            "lose their addresses and routes with `nmcli networking off`",
            f"printf '[keyfile]\\nunmanaged-devices+=interface-name:cni*;interface-name:flannel*\\n' "
            f"> {NM_CONFIG_DIRS[0]}/kubeboot.conf; systemctl reload NetworkManager",
            "warning",
        )


def _nm_ignores_pod_links(context: PreflightContext) -> bool:
    paths = (f"{path}/{name}" for path in NM_CONFIG_DIRS for name in context.host.listdir(path))
    texts = [context.text("/etc/NetworkManager/NetworkManager.conf"), *map(context.text, paths)]
    setting = re.compile(r"^\s*unmanaged-devices.*(cni|flannel)", re.MULTILINE)
    return any(map(setting.search, texts))


@on_member("same")
def networkd(context: PreflightContext) -> Iterable[Finding]:
    """The first .network file that matches a link applies. Links that networkd manages lose their routes."""
    names = providers.of(context.spec).link_names()
    if NETWORKD_UNIT not in context.host.active_units() or names is None:
        return
    files = sorted(
        config_dirs.read_config_files(context, NETWORKD_DIRS, ".network"),
        key=lambda pair: pair[0].rpartition("/")[2],
    )
    parsed = [(path, _settings(text)) for path, text in files]
    managed: dict[str, str] = {}
    for link, kind in names.kinds.items():
        properties = {"Name": link, "Type": "ether" if kind == "veth" else kind, "Kind": kind, "Driver": kind}
        matching = ((path, settings) for path, settings in parsed if _matches(settings, properties))
        path, settings = next(matching, ("", {}))
        if path and settings.get("Link.Unmanaged", "no").lower() not in ("yes", "true", "on", "1"):
            managed[link] = path
    if managed:
        yield Finding(
            "Networkd",
            f"systemd-networkd would manage the links of the pod network ({names.shown}) and remove "
            f"their routes: {next(iter(managed.values()))} matches {', '.join(managed)}",
            f"printf {arg(_UNMANAGED.format(names.patterns), own=True)} > "
            f"{NETWORKD_DIRS[0]}/00-kubeboot.network; networkctl reload",
            "warning",
        )


def _settings(text: str) -> Mapping[str, str]:
    """Return the values by `Section.Key`. The values of a repeated key are joined."""
    section, settings = "", dict[str, str]()
    for line in text.splitlines():
        heading = _SECTION.match(line)
        section = heading[1] if heading else section
        key, assigned, value = line.partition("=")
        if assigned and not heading and not line.startswith(("#", ";")):
            name = f"{section}.{key.strip()}"
            settings[name] = f"{settings.get(name, '')} {value.strip()}".strip()
    return settings


def _matches(settings: Mapping[str, str], link: Mapping[str, str]) -> bool:
    """Return whether [Match] selects a link. A MAC address or a path never selects a virtual link."""
    conditions = {
        key.removeprefix("Match."): value for key, value in settings.items() if key.startswith("Match.")
    }
    return all(
        key in _HOST_CONDITIONS or (key in link and _matches_patterns(link[key], patterns))
        for key, patterns in conditions.items()
    )


def _matches_patterns(value: str, patterns: str) -> bool:
    """Match space-separated patterns. An exclamation mark before the first one negates the whole list."""
    is_match = any(fnmatch.fnmatchcase(value, pattern) for pattern in patterns.removeprefix("!").split())
    return is_match != patterns.startswith("!")


@on_member("same")
def dhcpcd(context: PreflightContext) -> Iterable[Finding]:
    has_filter = re.search(r"^\s*(deny|allow)interfaces\b", context.text(DHCPCD_CONFIG), re.MULTILINE)
    is_active = DHCPCD_UNIT in context.host.active_units()
    names = providers.of(context.spec).link_names()
    if is_active and names and not has_filter:
        line = arg(f"denyinterfaces {names.patterns}", own=True)
        yield Finding(
            "Dhcpcd",
            f"dhcpcd would add addresses and routes to the links of the pod network ({names.shown})",
            f"echo {line} >> {DHCPCD_CONFIG}; systemctl restart dhcpcd",
            "warning",
        )


CHECKS: tuple[Check, ...] = (nm, networkd, dhcpcd)
