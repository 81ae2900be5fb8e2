"""Kernel modules and sysctls that pods, their network and the kubelet need, now and after a reboot."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.base import templating
from kubeboot.components.network import kube_proxy
from kubeboot.config import derived, endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.sysctls import CONNTRACK, IPV6, LOOPBACK, LOOPBACK_FIELD, SETTINGS, Setting
from kubeboot.engine.step import Check, Drift, Ok, Step, View
from kubeboot.engine.values import Values
from kubeboot.pki import addresses
from kubeboot.steps import files, kernel, units

MODULES_FILE = "/etc/modules-load.d/kubeboot.conf"
SYSCTL_FILE = "/etc/sysctl.d/99-kubeboot.conf"
MINIMUMS_FILE = "/etc/sysctl.d/10-kubeboot-minimums.conf"
"""Read early, so that a larger value from the administrator has precedence after a reboot."""

MODULES = ("overlay", "br_netfilter", "nf_conntrack")
_ADVERTISED = "a machine that forwards IPv6 loses its default route otherwise"


def conntrack(cpus: int) -> Setting:
    """Return the minimum for the table of connections. 32768 for each CPU is kube-proxy's."""
    return dataclasses.replace(CONNTRACK, value=max(CONNTRACK.value, 32_768 * cpus))


def settings(spec: ClusterSpec, cpus: int) -> tuple[Setting, ...]:
    """Return the sysctls for a machine with this number of CPUs."""
    ranges = spec.networking.pod_subnet + spec.networking.service_subnet
    on_loopback = kube_proxy.mode(spec) == "iptables" and derived.value_at(spec.kube_proxy, LOOPBACK_FIELD)
    unused = endpoint.unused_components(spec)
    common = (setting for setting in SETTINGS if setting.component not in unused)
    return (
        *common,
        conntrack(cpus),
        *((IPV6,) if ":" in ranges else ()),
        *((LOOPBACK,) if on_loopback else ()),
    )


def router_settings(spec: ClusterSpec, node: NodeSettings) -> tuple[Setting, ...]:
    """Return the sysctls that keep the kernel accepting router advertisements while it forwards IPv6."""
    if IPV6 not in settings(spec, node.cpus):
        return ()
    return tuple(
        Setting(f"net.ipv6.conf.{link}.accept_ra", 2, _ADVERTISED, optional=True)
        for link in node.advertised_links
    )


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps that write the files for the next boot, then load modules and set values now."""
    router_sysctls = router_settings(spec, node)
    sysctls = (*router_sysctls, *settings(spec, node.cpus))
    before_forwarding = frozenset(f"kernel/sysctl-{setting.key}" for setting in router_sysctls)
    modules = "".join(f"{name}\n" for name in MODULES)
    values = sysctl_file(tuple(s for s in sysctls if not s.minimum))
    minimums = sysctl_file(tuple(s for s in sysctls if s.minimum))
    return (
        _file(node, "kernel/modules-file", "Load kernel modules at boot", MODULES_FILE, modules),
        _file(node, "kernel/sysctl-file", "Apply sysctl settings at boot", SYSCTL_FILE, values),
        _file(node, "kernel/sysctl-minimums-file", "Set kernel limits at boot", MINIMUMS_FILE, minimums),
        *(_module(node, name) for name in MODULES),
        *(_sysctl(node, each, before_forwarding if each is IPV6 else frozenset()) for each in sysctls),
    )


def sysctl_file(sysctls: tuple[Setting, ...]) -> str:
    """Return a file for sysctl.d, with the reasons as comments and `-` where a failure is ignored."""
    lines: list[str] = []
    reason = ""
    for setting in sysctls:
        if setting.reason != reason:
            lines.append(f"# {setting.reason}")
        reason = setting.reason
        lines.append(f"{'-' if setting.optional else ''}{setting.key} = {setting.value}")
    return "\n".join(lines) + "\n"


def _file(node: NodeSettings, step_id: str, title: str, path: str, text: str) -> Step:
    return files.EnsureFile(id=step_id, title=title, on=node.name, path=path, data=text.encode())


def _module(node: NodeSettings, name: str) -> Step:
    return kernel.EnsureModule(
        id=f"kernel/module-{name}",
        title=f"Load the kernel module {name}",
        on=node.name,
        name=name,
    )


def _sysctl(node: NodeSettings, setting: Setting, requires: frozenset[str]) -> Step:
    return kernel.EnsureSysctl(
        id=f"kernel/sysctl-{setting.key}",
        title=f"Set {setting.key}",
        on=node.name,
        requires=requires | ({f"kernel/module-{setting.module}"} if setting.module else set()),
        key=setting.key,
        value=str(setting.value),
        at_least=setting.minimum,
        optional=setting.optional,
        module=setting.module,
    )


# A route to the Services' addresses, on a machine without a default route.
#
# Without a route the kernel refuses the machine's own connections to a Service (ENETUNREACH) before
# kube-proxy's rules can rewrite them. Pods with their own addresses are not affected. Where kube-proxy does
# not know the pods' range, and the default route is another interface's, the route gives the source address.

UNIT = "kubeboot-service-route.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"


def service_ranges(spec: ClusterSpec, node: NodeSettings) -> Mapping[str, str]:
    """Map each Service subnet whose IP family has no default route to the machine's address in it."""
    addresses_without_route = (
        "" if node.has_default_route else node.address,
        "" if node.has_ipv6_default_route else node.ipv6_address,
    )
    return {
        subnet.strip(): address
        for subnet in spec.networking.service_subnet.split(",")
        for address in filter(None, addresses_without_route)
        if (":" in subnet) == (":" in address)
    }


def service_route_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for a unit that adds the route at every boot, unless there is a default route."""
    subnets = service_ranges(spec, node)
    if not subnets:
        return ()
    text = templating.template(
        "systemd/kubeboot-service-route.service.j2",
        ranges=subnets,
        interface=node.interface,
    )
    return (
        files.EnsureUnitFile(
            id="kernel/service-route-unit",
            title="Write the unit that adds a route to the Service CIDR",
            on=node.name,
            path=UNIT_FILE,
            data=text.encode(),
            unit=UNIT,
        ),
        EnsureServiceRoute(
            id="kernel/service-route",
            title="Add a route to the Service CIDR",
            on=node.name,
            requires=frozenset({"kernel/service-route-unit"}),
            triggered_by=frozenset({"kernel/service-route-unit"}),
            unit=UNIT,
            ranges=tuple(subnets),
        ),
    )


class EnsureServiceRoute(units.EnsureActive):
    """The unit has run, and its routes still exist: they are lost when their link goes down.

    systemd-networkd also removes routes that are not in its own files.
    """

    ranges: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        unit_check = super().check(view, values)
        if not isinstance(unit_check, Ok):
            return unit_check
        lost = [
            subnet
            for subnet in self.ranges
            if view.host.route_source(addresses.first_addresses(subnet)[0]) is None
        ]
        return Drift(f"add the route to {', '.join(lost)} again", "change") if lost else Ok()
