"""The groups that kubespray fills at run time, in its role `dynamic_groups`.

Like `group_by`, kubeboot adds hosts and no child groups. A child group would be deeper, and the depth of a
group decides the precedence of its variables.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

Groups = Mapping[str, tuple[str, ...]]

_SOURCES: Groups = {
    "kube_control_plane": ("kube-master", "kube_master"),
    "kube_node": ("kube-node",),
    "calico_rr": ("calico-rr",),
    "no_floating": ("no-floating",),
    "k8s_cluster": ("k8s-cluster", "kube_control_plane", "kube_node", "calico_rr"),
}
"""The groups whose hosts each group receives, in order. Only older kubespray versions know `k8s-cluster`."""


def complete(groups: Groups) -> Groups:
    """Return the groups as kubespray's playbooks see them."""
    result = dict(groups)
    for name, sources in _SOURCES.items():
        if hosts := dict.fromkeys(host for group in (name, *sources) for host in result.get(group, ())):
            result[name] = tuple(hosts)
    return result


def additions(groups: Groups) -> Groups:
    """Return the hosts that `complete` adds to each group."""
    added = {name: hosts[len(groups.get(name, ())) :] for name, hosts in complete(groups).items()}
    return {name: hosts for name, hosts in added.items() if hosts}


def write_sources(added: Groups, folder: Path, name: str = "kubespray-groups") -> tuple[str, ...]:
    """Write the inventory sources that add these hosts, and return their paths.

    They must follow the user's inventory, because `inventory_dir` is that of a host's first source.
    """
    if not added:
        return ()
    path = folder / f"{name}.json"
    groups = {group: {"hosts": dict.fromkeys(hosts)} for group, hosts in added.items()}
    path.write_text(json.dumps(groups), encoding="utf-8")
    return (str(path),)
