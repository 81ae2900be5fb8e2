"""This machine's role in an existing cluster, read from its own files, and the allowed role changes."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.etcd import etcd_machine
from kubeboot.components.kubelet import certificate, kubeconfig, kubelet_service
from kubeboot.components.kubelet.config import parse_flags
from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.config.node import Role
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.pki import inspect
from kubeboot.steps import restarts

_AUTHORITY = f"{PKI_DIR}/ca.crt"
_ROLES: Mapping[Role, str] = {
    "control_plane": "a control plane",
    "worker": "a worker",
    "etcd": "a dedicated etcd machine",
    "load_balancer": "a load balancer",
}
_MAY_BECOME: frozenset[tuple[Role, Role]] = frozenset(
    {
        ("control_plane", "control_plane"),
        ("worker", "worker"),
        ("worker", "control_plane"),
        ("load_balancer", "load_balancer"),
    }
)
"""Allowed (current role, new role) pairs. A control plane keeps its role: it has etcd data and CA keys."""


@dataclasses.dataclass(frozen=True)
class Member:
    """A machine that belongs to a cluster. `founded`: `kubeboot init` was run here, not `join`.

    `node`: the name of its Node; None before the kubelet has a certificate.
    """

    role: Role
    founded: bool
    node: str | None = None
    authority: bytes = dataclasses.field(default=b"", repr=False)

    def __str__(self) -> str:
        name = f" (Node {self.node})" if self.node else ""
        return f"already {_ROLES[self.role]} of a cluster{name}"


def find(host: HostView) -> Member | None:
    """Return this machine's role in its cluster; None until it has completed an init or join.

    Raise Occupied (KB_NOT_KUBEBOOT) if the machine is part of a cluster that kubeboot did not set up.
    """
    return batch_reads.fetch_and_read(host, lambda: _find(host))


def _find(host: HostView) -> Member | None:
    authority, credentials, manifest, load_balancer, etcd_description, kubelet_conf, flags = (
        batch_reads.read_together(
            lambda path=path: host.read(path)
            for path in (
                _AUTHORITY,
                certificate.CURRENT_LINK,
                restarts.API_SERVER,
                haproxy_machine.KUBECONFIG,
                etcd_machine.DESCRIPTION,
                kubeconfig.PATH,
                kubelet_service.FLAGS,
            )
        )
    )
    entries = journal.read_entries(host)
    had_api_server = any(entry.get("step") == control_plane_pods.API_SERVER for entry in entries)
    runs = {entry["run"] for entry in entries if "run" in entry}
    founded = "init" in runs and (manifest is not None or had_api_server or has_begun_creation(entries))
    if etcd_description is not None:
        return Member("etcd", founded="etcd-init" in runs)
    if load_balancer is not None:
        return Member("load_balancer", founded=False, authority=authority or b"")
    if not foreign_cluster.was_set_up(host):  # preflight finds what other installers left
        foreign_cluster.require_none(host)
        return None
    if authority is None and had_api_server and not founded:
        authority = b""  # `init` must not mistake this control plane for a new machine
    if authority is None or (kubelet_conf is None and (founded or "join" not in runs)):
        return None
    role: Role = "control_plane" if manifest is not None or had_api_server or founded else "worker"
    node = inspect.node_name(credentials or b"")
    if node is None and host.stat(certificate.CURRENT_LINK):  # damaged, for example by a power loss
        node = parse_flags((flags or b"").decode(errors="replace"))[0].get("hostname-override")
    return Member(role, founded, node, authority)


def has_begun_creation(entries: Iterable[Mapping[str, object]]) -> bool:
    """Return whether `init` or `etcd init` did more than prepare the machine, which could then still join."""
    run = None
    for entry in entries:
        run = entry.get("run", run)
        if run in ("init", "etcd-init") and str(entry.get("step")).startswith(("pki/", "kubeconfig/")):
            return True
    return False


def require_init_allowed(member: Member | None) -> None:
    """Raise Occupied unless this machine is new or is a control plane."""
    if member is None or member.role == "control_plane":
        return
    command = {
        "worker": "`kubeboot join ...`",
        "load_balancer": "`kubeboot join ... --role lb`",
        "etcd": "`kubeboot etcd init` or `kubeboot etcd join`",
    }[member.role]
    raise errors.Occupied(
        f"this machine is {member}, and `kubeboot init` was not run here: nothing was changed",
        hint=f"to repair it, run {command} again; to create a new cluster here, run `kubeboot reset` first",
        reason="KB_MEMBER",
    )


def require_role(member: Member | None, role: Role) -> None:
    """Raise Occupied if this machine already has another role."""
    if member is not None and member.role != role:
        raise errors.Occupied(
            f"this machine is {member}, and cannot become {_ROLES[role]}: nothing was changed",
            hint="run this command on another machine, or run `kubeboot reset` here first",
            reason="KB_MEMBER",
        )


def require_joinable(member: Member | None, role: Role) -> None:
    """Raise Occupied unless this machine is new or may join its cluster again in this role."""
    if member is None:
        return
    if member.founded:
        raise errors.Occupied(
            f"this machine is {member}, and `kubeboot init` was run here: nothing was changed",
            hint="run this on the machine that should join; to repair this one, run `kubeboot init` again",
            reason="KB_MEMBER",
        )
    if (member.role, role) not in _MAY_BECOME:
        raise errors.Occupied(
            f"this machine is {member}, and cannot become {_ROLES[role]}: nothing was changed",
            hint="run this command on another machine, or run `kubeboot reset` here first",
            reason="KB_MEMBER",
        )


def require_same_name(member: Member | None, name: str | None) -> None:
    """Raise ConfigInvalid (KB_IMMUTABLE) if an existing Node would be renamed."""
    if member is not None and member.node and name and name.lower() != member.node:
        raise errors.ConfigInvalid(
            f"this machine is already Node {member.node}, and a Node cannot be renamed to {name}",
            hint="omit the node name"
            if member.role == "control_plane"
            else "omit the node name; to rename the Node, run `kubeboot reset` here and join again",
            reason="KB_IMMUTABLE",
        )
