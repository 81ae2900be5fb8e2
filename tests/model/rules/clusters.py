"""Clusters begin and end, and the operator confuses their files."""

from __future__ import annotations

from tests.model import facts, sites
from tests.model.commands import CONTROL_PLANE, ETCD, LB, WORKER, Command, Force, Obstacle, Source, Way
from tests.model.obstacles import blocking_reason
from tests.model.operator import Operator
from tests.model.rules import rule
from tests.model.rules.maintenance import rotation
from tests.model.rules.members import export_etcd
from tests.model.session import require_none
from tests.model.truth import Cluster


@rule("init", "etcd init")
def init(op: Operator, model: Cluster) -> None:
    cluster = op.estate.new_cluster(has_cilium=model.has_cilium)
    line = "init --pod-network cilium" if model.has_cilium else "init"
    name, member = op.estate.spares(2)
    if op.chance(0.4):
        op.local("etcd init", cluster, [member], members={member: ETCD})
        line += f" --external-etcd {export_etcd(op, member, 'control-planes')}"
    op.local(line, cluster, [name], members={name: CONTROL_PLANE} | cluster.members)
    op.estate.deploy(cluster, "shop")


@rule("down")
def down(op: Operator, cluster: Cluster) -> None:
    op.fleet("down", cluster, op.wrong_inventory(cluster) if op.chance(0.3) else None, members={})


@rule("down", "up", when=lambda cluster: cluster.saved_file, weight=3)
def reuse_machines_and_file(op: Operator, old: Cluster) -> None:
    """The cluster ends, often another takes its machines, and then its saved file is used again."""
    machines = {name: old.members[name] for name in (*old.having(CONTROL_PLANE)[:1], *old.having(WORKER)[:1])}
    former = dict(old.members)
    if is_vacant := op.chance(0.5):
        op.fleet("down", old, members={})
    if not is_vacant or op.chance(0.5):  # After `down`, only the workstation then knows of the removal.
        op.reinstall(former)
    if op.chance(0.6):
        new, is_vacant = op.estate.new_cluster(), False
        op.type(Command("up", new, (Source(Way.ADDRESSES, new, machines),), members=machines))
        op.estate.copy_saved_file(new)
        op.estate.deploy(new, "shop")
    for line in op.dice.sample(("up", "down", "os reboot", "token create", "certs rotate-ca sa"), 3):
        if line == "up" and is_vacant:
            successor = op.estate.new_cluster(old.name, has_cilium=old.has_cilium)
            successor.saved_file, successor.is_successor = old.saved_file, True
            op.type(Command(line, successor, (Source(Way.SAVED, successor, machines),), members=machines))
            op.estate.deploy(successor, "shop")
            if op.chance(0.5):
                _lose_successor(op, successor)
            return
        result = op.execute(Command(line, old, (Source(Way.SAVED, old, machines),)))
        is_vacant |= line == "down" and result.code == 0


def _lose_successor(op: Operator, successor: Cluster) -> None:
    """A removal permits only one creation, so the file must not hide the loss of that cluster."""
    machines = dict(successor.members)
    op.reinstall(machines)
    op.execute(Command("up", successor, (Source(Way.SAVED, successor, machines),)))


@rule(when=lambda cluster: cluster.has_user_data and not cluster.former_inventories)
def reuse_first_user_data(op: Operator, cluster: Cluster) -> None:
    """The first control plane is recreated while other members run. No second cluster may start."""
    first, machines = cluster.having(CONTROL_PLANE)[0], cluster.members
    op.reinstall([first])
    survivors = Obstacle("members of the cluster still run", "KB_NO_CONTROL_PLANE", Force.FORBIDS)
    op.execute(Command("up", cluster, (Source(Way.FILE, cluster, machines),), obstacles=(survivors,)))
    cluster.remnants.add(first)
    result = sites.boot(op.centre, first, "first-control-plane")
    require_none(["a second cluster was started"] if result.code == 0 or op.centre[first].programs else [])


@rule("certs rotate-ca", "down", when=lambda cluster: cluster.is_managed and cluster.unlisted, weight=10)
def forget_member(op: Operator, cluster: Cluster) -> None:
    """Try the changes that all members need, each time without one that joined by itself."""
    for name in sorted(cluster.unlisted.intersection(cluster.having(WORKER, LB))):
        op.execute(rotation(op, cluster, "ca", cluster.without(name)))
        op.execute(op.remote("down", cluster, cluster.without(name), members={}))


@rule("up", "os reboot", weight=3)
def use_wrong_inventory(op: Operator, cluster: Cluster) -> None:
    machines = op.wrong_inventory(cluster)
    if op.chance(0.5):
        op.up(cluster, machines)
    else:
        op.fleet("os reboot", cluster, machines)


@rule("up", when=lambda cluster: cluster.is_managed and not cluster.having(ETCD, LB), weight=2)
def give_addresses(op: Operator, cluster: Cluster) -> None:
    """Type the addresses of the Nodes, and sometimes forget one. No machine may leave the cluster."""
    given = cluster.without(op.pick(cluster.having(WORKER))) if op.chance(0.4) else cluster.members
    op.type(Command("up", cluster, (Source(Way.ADDRESSES, cluster, given),), members=cluster.members))


@rule("adopt", when=lambda cluster: not cluster.is_managed)
def adopt(op: Operator, cluster: Cluster) -> None:
    op.fleet("adopt", cluster, cluster.members)
    cluster.is_managed = True


@rule("adopt", when=lambda cluster: cluster.by_kubeadm and cluster.is_managed, weight=3)
def undo_adoption(op: Operator, cluster: Cluster) -> None:
    is_final = cluster.former_inventories or any(
        each.name != "adopt" and (blocking_reason(each) or each.name == "restore") for each in cluster.history
    )
    final = (Obstacle("the cluster has changed too much", "KB_ADOPTION"),) if is_final else ()
    wants = {each.fact: False for each in facts.SETTINGS if each is not facts.GATEWAY}
    op.fleet("adopt --undo", cluster, cluster.members, wants=wants, obstacles=final)
    cluster.is_managed, cluster.backups = False, []
