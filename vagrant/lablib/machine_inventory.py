"""A lab as an Ansible inventory, with Kubespray's group names."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any

from lablib import emulation, machine_state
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
    machines = [machine for machine in lab.machines if machine.name in known]
    variables = {
        m.name: {**_reached(known[m.name]), "ip": m.address, **({"ip6": m.ipv6} if m.ipv6 else {})}
        for m in machines
    }
    groups = {
        group: {"hosts": [m.name for m in machines if m.role in roles]} for group, roles in GROUPS.items()
    }
    groups["etcd"] = groups["etcd"] if groups["etcd"]["hosts"] else groups["kube_control_plane"]
    return {"_meta": {"hostvars": variables}, **groups, **_settings(lab)}


def _settings(lab: Lab) -> dict[str, Any]:
    cluster: dict[str, Any] = dict(emulation.KUBEBOOT_SETTINGS) if lab.emulated else {}
    variables: dict[str, Any] = {"kubeboot_cluster": cluster}
    if (bundle := lab.directory / "share" / machine_state.BUNDLE).exists():
        # The lab builds its own binaries, which differ from upstream's checksums in the user's lock file.
        cluster["artifacts"] = {"bundle": str(bundle), "lockFile": str(lab.directory / "lock.yaml")}
        variables["kubeboot_bundle"] = f"{machine_state.SHARE}/{machine_state.BUNDLE}"
    return {"all": {"vars": variables}} if cluster else {}


def _options(ssh_config: str) -> dict[str, dict[str, list[str]]]:
    """Parse Vagrant's ssh-config into the values of each option, by machine.

    paramiko has a more complete parser, but importing it would take most of this command's time.
    """
    found: dict[str, dict[str, list[str]]] = {}
    for line in ssh_config.splitlines():
        name, _, value = line.strip().partition(" ")
        if name == "Host":
            own = found.setdefault(value, {})
        elif name:
            own.setdefault(name.lower(), []).append(value.strip('"'))
    return found


def _reached(options: Mapping[str, list[str]]) -> dict[str, Any]:
    """Vagrant 2.4 has two keys, and a box may accept only the second one."""
    key, *other_keys = options["identityfile"]
    return {
        "ansible_host": options["hostname"][0],
        "ansible_port": int(options.get("port", ["22"])[0]),
        "ansible_user": options["user"][0],
        "ansible_ssh_private_key_file": key,
        "ansible_ssh_common_args": "-o IdentitiesOnly=yes -o StrictHostKeyChecking=no"
        " -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
        + "".join(f" -i {shlex.quote(other)}" for other in other_keys),
    }
