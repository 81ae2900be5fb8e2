"""Backups, snapshots, and the disasters that need them."""

from __future__ import annotations

import dataclasses

from tests.fakes.datacentre.centre import PASSPHRASE
from tests.fakes.datacentre.etcd import Etcd
from tests.model import facts, hints, obstacles, output
from tests.model.commands import CONTROL_PLANE, ETCD, LB, Command, Force, Obstacle, Source, Way
from tests.model.operator import Operator
from tests.model.rules import maintenance, members, rule, settings
from tests.model.session import require_none
from tests.model.truth import Backup, Cluster

_ETCD_MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
_CHANGES = (
    settings.deploy,
    settings.change_protection,
    dataclasses.replace(settings.change_cilium, weight=2),
    dataclasses.replace(settings.hand_over_cilium, weight=2),
    members.drop_from_inventory,
    members.join,
    maintenance.upgrade,
    dataclasses.replace(maintenance.rotate, weight=1),
)


def _runs_etcd(cluster: Cluster) -> bool:
    return cluster.is_managed and not cluster.owners_etcd


def _save(op: Operator, cluster: Cluster, *, is_snapshot: bool) -> Backup:
    file = f"./{len(op.log)}.{'db' if is_snapshot else 'backup'}"
    if is_snapshot:
        op.local(f"etcd snapshot save {file}", cluster, sorted({*cluster.etcd_members} - cluster.in_transit))
    else:
        op.fleet(f"backup create {file} {PASSPHRASE}", cluster)
    cluster.backups.append(cluster.record(file))
    return cluster.backups[-1]


def _outdated(op: Operator, cluster: Cluster, *, is_snapshot: bool) -> Backup:
    """Return a backup since which the cluster has changed."""
    if (old := [each for each in cluster.backups if each.is_snapshot == is_snapshot]) and op.chance(0.7):
        return op.pick(old)
    switches = op.chance(0.4) and not cluster.has_cilium
    if switches and op.chance(0.3):
        settings.toggle(op, cluster, facts.ENCRYPTION)
    withdrawal, fact = settings.grant(op, cluster)
    backup = _save(op, cluster, is_snapshot=is_snapshot)
    op.anywhere(withdrawal, cluster, wants={fact: False})
    if switches:
        settings.toggle(op, cluster, facts.ENCRYPTION)
    else:
        op.apply(_CHANGES, cluster)
    op.finish(cluster)
    return backup


def _retired_keys(cluster: Cluster, backup: Backup) -> tuple[Obstacle, ...]:
    if not any(each.name == "certs rotate-ca" for each in cluster.since(backup)):
        return ()
    return (Obstacle("a key was rotated since", "BackupBeforeRotation|KB_BACKUP|rotat"),)


def _lose_other_voters(op: Operator, cluster: Cluster) -> tuple[str, list[str]]:
    survivor = cluster.endpoint if cluster.endpoint in cluster.etcd_members else op.pick(cluster.etcd_members)
    lost = [name for name in cluster.etcd_members if name != survivor]
    op.switch_off(lost)
    return survivor, lost


def _restore(op: Operator, command: Command) -> None:
    """Restore, and follow the printed advice, which must withdraw the access that has returned."""
    cluster = command.cluster
    undone = cluster.undone_by(command)
    advice = hints.advised(output.prose(op.type(command)))
    undone = [] if cluster.history[-1].ends else undone  # the killed run may have printed the advice
    for fact in undone:
        lines = [line for line in advice if fact.protection.keyword in line]
        if fact.home is facts.Home.DATA and cluster.wanted[fact] != {fact.protection.value}:
            require_none([] if lines else [f"no advised command reverts `{fact.name}`"])
            op.local(lines[0], cluster, wants=cluster.protections_in(lines[0]))
    _clean_up(op, cluster)


def _clean_up(op: Operator, cluster: Cluster) -> None:
    """Do what the manual says: remove the Nodes of lost machines, finish what is unfinished, and run `up`."""
    nodes = op.pick(op.estate.api_servers(cluster)).store.tables["nodes"]
    for name in sorted(cluster.stale_nodes & nodes.keys()):
        plane = cluster.having(CONTROL_PLANE)[0]
        op.execute(Command(f"node remove {name}", cluster, on=plane, wants={facts.blocked(name): True}))
    op.finish(cluster)
    if not cluster.is_converged:
        op.execute(Command.up(cluster))


@rule(weight=2, anytime=True)
def back_up(op: Operator, cluster: Cluster) -> None:
    _save(op, cluster, is_snapshot=_runs_etcd(cluster) and op.chance(0.4))


def _begin_and_abandon(op: Operator, survivor: str) -> None:
    """A recovery that is abandoned leaves nothing that the next one would notice."""
    op.log.append(f"a recovery on {survivor} is killed, and then abandoned")
    op.centre.run("etcd recover --yes", on=survivor, kill_after=1 + len(op.log) % 25)
    op.centre.run("etcd recover --undo", on=survivor).require_success()
    op.centre.wait()


@rule("etcd recover", when=lambda cluster: _runs_etcd(cluster) and len(cluster.etcd_members) > 1, weight=12)
def recover_quorum(op: Operator, cluster: Cluster) -> None:
    survivor, lost = _lose_other_voters(op, cluster)
    seen = max((each.store.revision for each in op.centre[survivor].running(Etcd)), default=0)
    if len(op.log) % 3 == 0:
        _begin_and_abandon(op, survivor)
    op.local("etcd recover", cluster, [survivor], members=cluster.without(*lost))
    revisions = [each.store.revision for each in op.centre[survivor].running(Etcd)]
    is_raised = cluster.history[-1].ends or all(each > seen + 1_000_000 for each in revisions)
    require_none([] if is_raised else ["the recovery has not raised the revision"])
    _clean_up(op, cluster)


@rule("up", "etcd set-aside", when=lambda cluster: _runs_etcd(cluster) and cluster.is_converged, weight=3)
def repair_a_member(op: Operator, cluster: Cluster) -> None:
    """A member loses its manifest, or its data if the others keep a quorum."""
    if op.estate.switched_off(cluster.members) or cluster.in_transit:
        return
    machine = op.centre[op.pick(cluster.etcd_members)]
    path = "/var/lib/etcd/member" if len(cluster.etcd_members) > 2 and op.chance(0.5) else _ETCD_MANIFEST
    op.log.append(f"{machine.name} loses {path}")
    if path != _ETCD_MANIFEST and machine.name == max(cluster.etcd_members):
        op.centre.run("etcd set-aside --yes", on=machine.name).require_success()
    else:
        machine.remove(path) if path == _ETCD_MANIFEST else machine.remove_tree(path)
    for program in machine.running(Etcd):
        machine.end(program)
    op.centre.wait()
    op.execute(Command.up(cluster))
    op.finish(cluster)


@rule("etcd snapshot restore", when=_runs_etcd, weight=4)
def restore_snapshot(op: Operator, cluster: Cluster) -> None:
    snapshot = _outdated(op, cluster, is_snapshot=True)
    line = f"etcd snapshot restore {snapshot.file}"
    if (
        "cannot check that the API servers"
        in op.centre.run(f"{line} --dry-run", on=cluster.etcd_members[0]).text
    ):
        return  # the operator heeds the warning about a retired encryption key
    survivor, lost = _lose_other_voters(op, cluster)
    keys = _retired_keys(cluster, snapshot)
    _restore(
        op,
        Command(
            line, cluster, on=survivor, members=cluster.without(*lost), restores=snapshot, obstacles=keys
        ),
    )


@rule("etcd snapshot restore", when=_runs_etcd)
def restore_foreign_snapshot(op: Operator, cluster: Cluster) -> None:
    first_two = op.estate.clusters[:2]  # a later one may be a copy
    other = op.pick(
        each for each in first_two if cluster in first_two and each is not cluster and _runs_etcd(each)
    )
    foreign = Obstacle("the snapshot is of another cluster", obstacles.OTHER_CLUSTER, Force.FORBIDS)
    file = _save(op, other, is_snapshot=True).file
    op.local(f"etcd snapshot restore {file}", cluster, cluster.etcd_members, obstacles=(foreign,))


@rule("restore", weight=4)
def restore_backup(op: Operator, cluster: Cluster) -> None:
    """All control planes are lost. A dedicated etcd that survives keeps its newer data."""
    backup, machines = _outdated(op, cluster, is_snapshot=False), cluster.members
    lost = cluster.having(CONTROL_PLANE, ETCD if _runs_etcd(cluster) and op.chance(0.5) else "")
    op.switch_off(lost)
    if cluster.endpoint in lost or op.chance(0.5):
        op.reinstall(lost)
    else:
        cluster.write_off(*lost)
        roles = dict.fromkeys(machines[name] for name in lost)
        machines = dict(zip(op.estate.spares(len(roles)), roles, strict=True)) | cluster.members
    command = op.remote(
        f"restore {backup.file} {PASSPHRASE}",
        cluster,
        machines,
        members=machines,
        restores=None if cluster.having(ETCD) else backup,
        obstacles=_retired_keys(cluster, backup),
    )
    _restore(op, command)


@rule("restore", "up", "down", weight=3)
def restore_beside(op: Operator, original: Cluster) -> None:
    """Restore a copy while the original runs. It has the same CA, but none of the original's machines."""
    backup = _save(op, original, is_snapshot=False)
    copy = op.estate.new_cluster(original.name, has_cilium=original.has_cilium)
    (name,) = op.estate.spares(1)
    line, own = f"restore {backup.file} {PASSPHRASE}", {name: CONTROL_PLANE}
    mixed = own | original.without(*original.having(CONTROL_PLANE))
    if original.having(ETCD, LB) or original.endpoint or op.chance(0.15):
        alive = Obstacle("the original runs", f"FormerControlPlane|{obstacles.OTHER_CLUSTER}", Force.FORBIDS)
        op.fleet(line, copy, mixed, obstacles=(alive,))
    op.local(
        f"{line} --ignore-preflight-errors FormerControlPlane", copy, [name], members=own, restores=backup
    )
    if op.chance(0.2):
        op.log.append("all cluster IDs are forgotten")
        op.estate.forget_identities()
    inherited = Obstacle("the copy has the original's Nodes", obstacles.naming(op.estate, original.members))
    for source in (Source(Way.FILE, copy, mixed), Source(Way.FROM, copy, own)):
        line, remaining = op.pick((("down", {}), ("os reboot", None)))
        if copy.members:
            op.execute(Command(line, copy, (source,), members=remaining, obstacles=(inherited,)))
    _clean_up(op, copy)


@rule("restore", "reset")
def drill(op: Operator, original: Cluster) -> None:
    backup = _save(op, original, is_snapshot=False)
    drill, (name,) = op.estate.new_cluster(original.name), op.estate.spares(1)
    drill.remnants.add(name)
    result = op.local(f"restore {backup.file} {PASSPHRASE} --drill", drill, [name])
    require_none(f"the drill contacted {each}" for each in result.contacted - {name})
    if op.chance(0.5):
        op.local("reset", drill, [name])
