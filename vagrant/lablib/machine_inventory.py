"""A lab as an Ansible inventory, with Kubespray's group names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lablib import machine_state
from lablib.machine_state import Lab, Role

GROUPS: dict[str, tuple[Role, ...]] = {
    "kube_control_plane": ("control_plane",),
    "etcd": ("etcd",),
    "kube_node": ("worker",),
    "lb": ("load_balancer",),
}


def inventory(lab: Lab, ssh_config: str) -> dict[str, Any]:
    """Return the dynamic inventory for --list. `ip` and `ip6` are the addresses on the cluster's network.

    The inventory includes the bundle, so `kubeboot up` needs no other configuration.
    """
    known = _options(ssh_config)
    variables = {
        m.name: {**_reached(known[m.name]), "ip": m.address, **({"ip6": m.ipv6} if m.ipv6 else {})}
        for m in lab.machines
    }
    groups = {
        group: {"hosts": [m.name for m in lab.machines if m.role in roles]} for group, roles in GROUPS.items()
    }
    groups["etcd"] = groups["etcd"] if groups["etcd"]["hosts"] else groups["kube_control_plane"]
    return {"_meta": {"hostvars": variables}, **groups, **_bundle(lab)}


def _bundle(lab: Lab) -> dict[str, Any]:
    here = lab.directory / "share" / machine_state.BUNDLE
    if not here.exists():
        return {}
    cluster = {"artifacts": {"bundle": str(here)}}
    there = f"{machine_state.SHARE}/{machine_state.BUNDLE}"
    return {"all": {"vars": {"kubeboot_cluster": cluster, "kubeboot_bundle": there}}}


def _options(ssh_config: str) -> dict[str, dict[str, str]]:
    """Parse Vagrant's ssh-config into options by machine.

    paramiko has a more complete parser, but importing it would take most of this command's time.
    """
    found: dict[str, dict[str, str]] = {}
    for line in ssh_config.splitlines():
        name, _, value = line.strip().partition(" ")
        if name == "Host":
            own = found.setdefault(value, {})
        elif name:
            own.setdefault(name.lower(), value.strip('"'))
    return found


def _reached(options: Mapping[str, str]) -> dict[str, Any]:
    return {
        "ansible_host": options["hostname"],
        "ansible_port": int(options.get("port", "22")),
        "ansible_user": options["user"],
        "ansible_ssh_private_key_file": options["identityfile"],
        "ansible_ssh_common_args": "-o IdentitiesOnly=yes -o StrictHostKeyChecking=no"
        " -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR",
    }
