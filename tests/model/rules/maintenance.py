"""Upgrades, rotations, renewals and reboots."""

from __future__ import annotations

import dataclasses

from tests.fakes.datacentre.centre import KILLED
from tests.model import facts, hints
from tests.model.commands import CONTROL_PLANE, ETCD, Command, Force, Inventory, Obstacle
from tests.model.operator import Operator
from tests.model.rules import rule
from tests.model.session import require_none
from tests.model.truth import Cluster

PREVIOUS, LATEST = "1.36", "1.37"
UPGRADE = f"upgrade apply {LATEST}"


def is_one_behind(cluster: Cluster) -> bool:
    return cluster.is_managed and cluster.wanted[facts.VERSION] == {PREVIOUS}


def upgrade_command(op: Operator, cluster: Cluster) -> Command:
    return op.remote(UPGRADE, cluster, cluster.intended, wants={facts.VERSION: LATEST})


@rule("upgrade apply", anytime=True)
def upgrade(op: Operator, cluster: Cluster) -> None:
    op.fleet(UPGRADE, cluster, wants={facts.VERSION: LATEST})


@rule("upgrade apply", "upgrade abort", when=is_one_behind)
def abort_upgrade(op: Operator, cluster: Cluster) -> None:
    command = upgrade_command(op, cluster)
    if op.execute(command, op.kill_point(command)).code in (0, KILLED):
        op.fleet("upgrade abort", cluster, cluster.members, wants={facts.VERSION: PREVIOUS}, ends=command)


@rule("upgrade apply", "upgrade node", when=is_one_behind)
def upgrade_without_ssh(op: Operator, cluster: Cluster) -> None:
    """Begin on the machines. What is left, such as dedicated etcd machines, is done over SSH."""
    whole = upgrade_command(op, cluster)
    others = Obstacle("a worker must wait for all control planes", "upgrade node", Force.MAY_STOP)
    waits = (others,) if len(cluster.having(CONTROL_PLANE)) > 1 else ()
    op.local(UPGRADE, cluster, cluster.having(CONTROL_PLANE), begins=whole)
    op.local("upgrade node", cluster, cluster.nodes, begins=whole, obstacles=waits)


def rotation(op: Operator, cluster: Cluster, subject: str = "", machines: Inventory | None = None) -> Command:
    subject = subject or op.pick((*facts.KEYS, *3 * ["ca"]))
    key = facts.current_key(subject, op.pick(op.estate.api_servers(cluster)))
    line = f"certs rotate-ca {subject}"
    if key is None or (subject == "etcd-ca" and cluster.having(ETCD)):
        absent = Obstacle("the control planes lack this key", "KB_ROTATION", Force.FORBIDS)
        return op.remote(line, cluster, machines, obstacles=(absent,))
    return op.remote(line, cluster, machines, wants={key: False})


@rule("certs rotate-ca", weight=4)
def rotate(op: Operator, cluster: Cluster) -> None:
    op.type(rotation(op, cluster))
    if cluster.saved_file and not cluster.former_inventories:
        require_none(hints.unusable_kubeconfig(op.centre, f"{cluster.label}/kubeconfig"))


@rule("certs rotate-ca")
def pause_rotation(op: Operator, cluster: Cluster) -> None:
    whole = rotation(op, cluster)
    op.type(
        dataclasses.replace(whole, line=f"{whole.line} --until {op.pick(('trust', 'sign'))}", begins=whole)
    )
    op.meanwhile(cluster)
    if op.chance(0.5):
        op.fleet(f"{whole.line} --undo", cluster, wants=dict.fromkeys(whole.wants, True), ends=whole)


@rule("certs renew")
def renew_certificates(op: Operator, cluster: Cluster) -> None:
    server = op.pick(op.estate.api_servers(cluster))
    old = server.file("tls-cert-file")
    op.local("certs renew", cluster, [server.machine.name])
    require_none(["the certificate was not renewed"] if server.file("tls-cert-file") == old else [])


@rule("os upgrade", "os reboot", weight=2, anytime=True)
def maintain(op: Operator, cluster: Cluster) -> None:
    line, listed = op.pick(("os reboot", "os upgrade", "os upgrade --reboot never")), op.inventory(cluster)
    own = listed.keys() - cluster.owners_etcd - cluster.in_transit
    machines = [op.centre[name] for name in op.estate.running(sorted(own))]
    marker = f"/run/marker-{len(op.log)}"
    for machine in machines:
        machine.outdated = ("kernel", "vim")
        machine.leave(marker)
    op.fleet(line, cluster, listed)
    require_none(f"{each.name} was not updated" for each in machines if each.outdated and "upgrade" in line)
    require_none(
        f"{each.name} was not rebooted" for each in machines if each.content(marker) and "never" not in line
    )
