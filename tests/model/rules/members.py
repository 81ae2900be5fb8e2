"""Machines join, leave, move and fail."""

from __future__ import annotations

from typing import get_args

from kubeboot.host.downloads import Cause
from tests.model import obstacles
from tests.model.commands import CONTROL_PLANE, ETCD, LB, WORKER, Command, Force, Obstacle
from tests.model.operator import Operator
from tests.model.rules import rule
from tests.model.truth import Cluster


def removable(cluster: Cluster, *roles: str) -> list[str]:
    """Return the members, of any of these roles if there are some, that the cluster can spare."""
    return [
        name
        for name, role in cluster.without(*cluster.owners_etcd, cluster.endpoint).items()
        if role in (roles or (role,)) and (role == WORKER or len(cluster.having(role)) > 1)
    ]


def list_all(op: Operator, cluster: Cluster) -> None:
    """`up` removes only machines that it has seen in an inventory."""
    if cluster.unlisted:
        op.type(Command.up(cluster))


def export_etcd(op: Operator, member: str, reader: str) -> str:
    file = f"{len(op.log)}.etcd"
    op.centre.run(f"etcd export --for {reader} {file}", on=member).require_success()
    return file


def _join_line(op: Operator, cluster: Cluster, role: str) -> str:
    token = op.local("token create --print-join-command", cluster).events[-1]
    line = token["joinCommand"].removeprefix("kubeboot ")
    if role == CONTROL_PLANE:
        key = op.local("certs upload", cluster).events[-1]["certificateKey"]
        return f"{line} --control-plane --certificate-key {key}"
    return f"{line} --role lb" if role == LB else line


def _remove_node(op: Operator, cluster: Cluster, name: str) -> None:
    others = [each for each in cluster.having(CONTROL_PLANE) if each != name]
    op.local(f"node remove {name}", cluster, others, members=cluster.without(name))


@rule("up", weight=3)
def add_or_replace(op: Operator, cluster: Cluster) -> None:
    list_all(op, cluster)
    old, role = op.pick(cluster.without(*cluster.owners_etcd).items())
    (new,) = op.estate.spares(1)
    is_swap = old in removable(cluster) and op.chance(0.3)
    op.up(cluster, (cluster.without(old) if is_swap else cluster.members) | {new: role})
    if old in removable(cluster) and op.chance(0.4):
        op.up(cluster, cluster.without(old))


@rule("up")
def add_with_any_delivery(op: Operator, cluster: Cluster) -> None:
    """A machine joins whether or not it can download. It keeps its trouble for all later commands."""
    list_all(op, cluster)
    (new,) = op.estate.spares(1)
    uplink, delivery = op.centre[new].uplink, op.pick(("auto", "auto", "push"))
    uplink.trouble = op.pick((None, op.pick(get_args(Cause))))
    asked, received = len(uplink.asked), uplink.received
    result = op.up(cluster, cluster.members | {new: WORKER}, settings={"artifacts": {"delivery": delivery}})
    notices = [each for each in result.events if "gets files from" in each.get("message", "")]
    assert sum(each["host"] == new for each in notices) <= bool(uplink.trouble)
    if delivery == "push":
        assert len(uplink.asked) == asked
    elif not uplink.trouble:
        assert uplink.received == received


@rule("up", weight=3)
def drop_from_inventory(op: Operator, cluster: Cluster) -> None:
    name = op.pick(removable(cluster))
    list_all(op, cluster)
    op.up(cluster, cluster.without(name))


@rule("token create", "certs upload", "join", weight=2)
def join(op: Operator, cluster: Cluster) -> None:
    role = op.pick((WORKER, CONTROL_PLANE, LB if cluster.having(LB) else WORKER))
    line = _join_line(op, cluster, role)
    if op.chance(0.2):
        occupied = Obstacle("the machine is in another cluster", "KB_OTHER_CLUSTER|reset", Force.FORBIDS)
        op.local(line, cluster, op.estate.strangers(cluster), obstacles=(occupied,))
    (name,) = op.estate.spares(1)
    op.local(line, cluster, [name], members=cluster.members | {name: role})


@rule("node remove", "reset")
def remove_node(op: Operator, cluster: Cluster) -> None:
    name = op.pick(removable(cluster, CONTROL_PLANE, WORKER))
    _remove_node(op, cluster, name)
    op.local("reset", cluster, [name])


@rule("reset", "up")
def give_to_other_cluster(op: Operator, cluster: Cluster) -> None:
    """The first cluster still lists the machine, and must not reset it again."""
    name = op.pick(removable(cluster, CONTROL_PLANE, WORKER))
    taker = op.pick(
        each
        for each in op.estate.clusters
        if each is not cluster and each.is_managed and op.estate.is_calm(each)
    )
    list_all(op, cluster)
    op.local("reset", cluster, [name], members=cluster.without(name))
    op.up(taker, taker.members | {name: WORKER})
    op.up(cluster)


@rule("node remove", "join", "up")
def autoscale(op: Operator, cluster: Cluster) -> None:
    """A worker is terminated, and one with another name joins at its address."""
    old = op.pick(cluster.having(WORKER))
    op.switch_off([old])
    _remove_node(op, cluster, old)
    listed, new = cluster.members, op.estate.install()
    op.log.append(f"{new} gets the address of {old}")
    op.centre.move(new, op.centre[old].address)
    op.local(_join_line(op, cluster, WORKER), cluster, [new], members=listed | {new: WORKER})
    op.up(cluster, listed)


@rule("up")
def change_address(op: Operator, cluster: Cluster) -> None:
    name = op.pick(each for each in cluster.nodes if each != cluster.endpoint)
    op.log.append(f"{name} gets another address")
    op.centre.move(name)
    cluster.former_inventories.append(cluster.members)
    op.execute(Command.up(cluster))


@rule(
    "etcd join",
    "etcd remove",
    when=lambda cluster: cluster.having(ETCD) and not cluster.owners_etcd,
    weight=4,
)
def replace_etcd_machine(op: Operator, cluster: Cluster) -> None:
    old, (new,) = op.pick(cluster.having(ETCD)), op.estate.spares(1)
    file = export_etcd(op, old, "members")
    op.local(f"etcd join {file}", cluster, [new], members=cluster.members | {new: ETCD})
    list_all(op, cluster)
    op.local(f"etcd remove {old}", cluster, [new], members=cluster.without(old))
    op.local("reset", cluster, [old])


@rule(weight=3)
def outage(op: Operator, cluster: Cluster) -> None:
    name = op.pick(cluster.members)
    op.switch_off([name])
    op.meanwhile(cluster)
    op.log.append(f"{name} starts again")
    op.centre[name].power_on()
    op.centre.run_timers()
    op.compare()


@rule("up")
def lose_machine(op: Operator, cluster: Cluster) -> None:
    """A machine that the quorum can spare is reinstalled, or dropped from the inventory."""
    voters = cluster.etcd_members
    name = op.pick(each for each in removable(cluster) if each not in voters or len(voters) > 2)
    list_all(op, cluster)
    machines = cluster.members
    op.switch_off([name])
    if op.chance(0.5):
        dead = Obstacle(
            "the others cannot change beside a dead etcd member",
            obstacles.naming(op.estate, [name]),
            Force.MAY_STOP,
        )
        needs_two_runs = name in voters and not cluster.is_converged
        op.reinstall([name])
        op.up(cluster, machines, obstacles=(dead,) if needs_two_runs else ())
    else:
        op.up(cluster, cluster.without(name))
