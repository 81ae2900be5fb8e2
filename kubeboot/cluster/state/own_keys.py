"""Checks one machine's shared keys against its cluster, before a command signs with them or hands them on."""

from __future__ import annotations

from kubeboot.base import unknown
from kubeboot.cluster.state import holding, key_advice, key_reading, lost_keys
from kubeboot.cluster.state.holding import Holding, Listed, Past
from kubeboot.cluster.state.key_usage import Usage
from kubeboot.cluster.state.lost_keys import LostKeys
from kubeboot.components.etcd import etcd_machine
from kubeboot.config.node import Role
from kubeboot.host.api import HostView


def read_usage(host: HostView, own: Holding) -> Usage:
    """Read the evidence that one machine can reach. Alone, it cannot see that its files are outdated."""
    served = [own] if own.past is Past.SERVED else []
    return key_reading.read(served, {own.name: host}, is_complete=True, insists=True)


def require_valid(host: HostView, name: str = "", *, only_authorities: bool = False) -> None:
    """Raise if a shared file of this machine is damaged or outdated. An absent one is left to the caller."""
    role: Role = "etcd" if host.stat(etcd_machine.DESCRIPTION) else "control_plane"
    own = holding.read(host, host.facts(), Listed(name=name or host.name, role=role))
    if own.past is Past.SERVED:
        keys = lost_keys.find([own], usage=read_usage(host, own))
        if only_authorities:
            wrong = {path: why for path, why in keys.wrong.get(own.name, {}).items() if _is_authority(path)}
            disputes = tuple(each for each in keys.disputes if _is_authority(each.paths[-1]))
            keys = LostKeys(wrong={own.name: wrong} if wrong else {}, disputes=disputes)
        if error := key_advice.on_one_machine(keys) or key_advice.unrepaired(keys):
            raise error


def has_valid_authorities(host: HostView) -> bool:
    """Return whether the machine can be read, and nothing speaks against its CAs."""
    return unknown.attempt(lambda: require_valid(host, only_authorities=True)) is None


def _is_authority(path: str) -> bool:
    return path.endswith(("ca.crt", "ca.key"))
