"""Finds the subnets that a new lab can use on this host."""

from __future__ import annotations

from collections.abc import Iterator

from lablib import machine_docker, machine_libvirt, machine_state, tools

_OF_PROVIDER = {"docker": machine_docker.subnets, "libvirt": machine_libvirt.subnets}
_VIRTUALBOX_DEVICE = " dev vboxnet"


def free(provider: str) -> Iterator[str]:
    """Yield the subnets of the pool that neither the host's routes, the provider nor another lab uses."""
    labs = [lab.subnet for name in machine_state.names() if (lab := machine_state.load(name))]
    return machine_state.free_subnets([*labs, *_routed(provider), *_OF_PROVIDER.get(provider, list)()])


def _routed(provider: str) -> list[str]:
    """VirtualBox keeps its unused host-only networks, and reuses them. macOS has no `ip`."""
    ip = tools.find("ip")
    routes = tools.run([ip, "-4", "route", "show", "table", "all"]).splitlines() if ip else []
    foreign = (route for route in routes if provider != "virtualbox" or _VIRTUALBOX_DEVICE not in route)
    return machine_state.routed("\n".join(foreign))
