"""When a command must succeed, and when it must be refused.

Without an obstacle, it must succeed. With one, it may fail only with an error that names that obstacle.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator

from tests.fakes.datacentre.centre import Result
from tests.fakes.datacentre.controllers import ControllerManager
from tests.model import facts, output
from tests.model.commands import (
    CLUSTER_FILES,
    CONTROL_PLANE,
    ETCD,
    LB,
    WORKER,
    Command,
    Consent,
    Force,
    Obstacle,
    Way,
)
from tests.model.estate import Estate
from tests.model.invariants import effective_changes, has_resumed_server

OTHER_CLUSTER = "KB_OTHER_CLUSTER"
_STAGED = {
    "upgrade apply": "KB_UPGRADE|KB_VERSION",
    "upgrade abort": "KB_UPGRADE",
    "certs rotate-ca": "KB_ROTATION",
    "adopt": "KB_ADOPTION",
    "etcd recover": "KB_ETCD_REPAIR|UnfinishedRepair",
    "etcd snapshot restore": "KB_ETCD_REPAIR|UnfinishedRepair",
    facts.ENCRYPTION.fact: "KB_NETWORK_SWITCH",
    facts.DUAL_STACK.fact: "KB_IPV6",
}
"""The changes that block others until they are finished, and the reason of such a refusal."""
REPAIRS = ("etcd recover", "etcd snapshot restore")
_ONLY_ONCE = ("access revoke", "token", " remove", "etcd recover", "upgrade abort", "--undo")
_NOTHING_LEFT = re.compile(r"KB_TOKEN_EXISTS|KB_ETCD_HAS_QUORUM|there is no|has no|no \w+ .*in progress")
_NO_API = "KB_API|KB_UNREACHABLE|KB_NO_CONTROL_PLANE|KB_ETCD_SILENT|quorum"


def find(estate: Estate, command: Command) -> list[Obstacle]:
    finders = (
        _contradictions,
        _wrong_machines,
        _outages,
        _unfinished_changes,
        _pending_settings,
        _cilium,
        _many_removals,
    )
    return [*command.obstacles, *(each for finder in finders for each in finder(estate, command))]


def judge(obstacles: list[Obstacle], result: Result) -> Iterator[str]:
    """Yield why the command should not have ended as it did."""
    has_changed = effective_changes(result) and not has_resumed_server(result)
    if has_changed or result.code == 0:
        yield from (
            f"it was not refused, although {each.description}"
            for each in obstacles
            if each.force is Force.FORBIDS
        )
    if result.code == 0:
        return
    named = [each for each in obstacles if re.search(each.evidence, output.complaints(result))]
    if not obstacles:
        yield "it failed, although nothing was in its way"
    elif not named:
        yield f"its error does not say that {', or that '.join(each.description for each in obstacles)}"
    elif has_changed and all(each.force is not Force.MAY_STOP for each in named):
        yield f"it failed halfway, although it could have known that {named[0].description}"


def is_already_done(command: Command, result: Result) -> bool:
    """A repeated command may report that its work is done. The comparison then shows whether that is true."""
    is_repeated = command.ends and any(each in command.line for each in _ONLY_ONCE)
    return bool(is_repeated and result.code and _NOTHING_LEFT.search(output.complaints(result)))


def blocking_reason(command: Command) -> str:
    """Return a pattern for the refusals that this command causes while it is unfinished, or ""."""
    return "|".join(_STAGED[each] for each in (command.name, *command.requests) if each in _STAGED)


def naming(estate: Estate, machines: Iterable[str]) -> str:
    """Return a pattern for the name or address of any of these machines."""
    return "|".join(rf"{name}\b|{re.escape(estate.centre[name].address)}\b" for name in machines)


def _contradictions(estate: Estate, command: Command) -> Iterator[Obstacle]:
    """A typed option beats a variable, but one that names only machines cannot replace a file's settings."""
    if not command.sources:
        return
    meant, *others = command.sources
    if any(each.is_variable == meant.is_variable for each in others):
        yield Obstacle("two clusters are named", f"{OTHER_CLUSTER}|KB_USAGE", Force.FORBIDS)
    elif meant.way not in CLUSTER_FILES and any(each.way in CLUSTER_FILES for each in others):
        yield Obstacle("a variable has the settings of another cluster", OTHER_CLUSTER)
    may_create = command.name == "restore" or (command.cluster.is_successor and command.members)
    if meant.way is Way.SAVED and not command.cluster.members and not may_create:
        is_done = command.name == "down" and estate.foreign(command.cluster).isdisjoint(command.listed)
        evidence = f"{OTHER_CLUSTER}|KB_NO_CONTROL_PLANE"
        yield Obstacle("the file's cluster is gone", evidence, Force.MAY_REFUSE if is_done else Force.FORBIDS)


def _wrong_machines(estate: Estate, command: Command) -> Iterator[Obstacle]:
    cluster, is_up = command.cluster, command.name == "up"
    for name in command.listed:
        if name in estate.foreign(cluster):
            force = Force.MAY_STOP if is_up else Force.MAY_REFUSE
            yield Obstacle(
                f"{name} is in another cluster", f"{OTHER_CLUSTER}|{naming(estate, [name])}", force
            )
        elif name not in (command.members or cluster.members):
            yield Obstacle(f"{name} is no member", naming(estate, [name]))
    if LB in command.listed.values() and LB not in (command.members or cluster.members).values():
        yield Obstacle("the cluster has no dedicated load balancers", r"loadBalancer\.mode", Force.MAY_REFUSE)
    is_plain_up = is_up and not command.requests and command.way is not Way.ADDRESSES
    for name in command.left_out:
        if not (is_plain_up and cluster.members.get(name) == WORKER):
            yield Obstacle(f"{name} is not listed", f"KB_FLEET_ROLE|{naming(estate, [name])}")


def _outages(estate: Estate, command: Command) -> Iterator[Obstacle]:
    cluster = command.cluster
    planes = cluster.having(CONTROL_PLANE)
    needed = command.listed | (command.members or cluster.members) if command.is_for_all_machines else {}
    lacks_api = len(estate.api_servers(cluster)) < max(len(estate.running(planes)), bool(planes))
    if lost := estate.switched_off(cluster.members | needed if lacks_api else needed):
        yield Obstacle(f"{' and '.join(lost)} lost power", naming(estate, lost), Force.MAY_STOP)
    is_repairing = (
        any(each.name in REPAIRS and each in cluster.history for each in cluster.unfinished)
        and command.is_for_all_machines
    )
    if lacks_api and estate.running(planes) and not (is_repairing or command.ends or command.name in REPAIRS):
        yield Obstacle("an API server is down", _NO_API, Force.MAY_STOP)
    has_signer = any(estate.centre[name].running(ControllerManager) for name in planes)
    if command.name in ("token create", "access issue") and not has_signer:
        yield Obstacle("no controller manager runs", "kube-controller-manager", Force.MAY_STOP)


def _unfinished_changes(estate: Estate, command: Command) -> Iterator[Obstacle]:
    """Commands that need only the API are allowed during any change."""
    cluster = command.cluster
    for each in cluster.unfinished:
        if each in (command.ends, command.begins):
            continue
        description = f"`{each.line}` is unfinished"
        if (reason := blocking_reason(each)) and (command.is_for_all_machines or each.name in REPAIRS):
            yield Obstacle(description, reason)
        elif command.is_for_all_machines and command.name != "up":
            obstacle = Obstacle(description, f"kubeboot up|{naming(estate, cluster.machines)}")
            # A kubelet is stopped to delete its checkpoint, and its Node looks Ready for a while afterwards.
            stops_kubelets = "cpuManagerPolicy" in str(each.settings)
            yield dataclasses.replace(obstacle, force=Force.MAY_STOP) if stops_kubelets else obstacle


def _cilium(estate: Estate, command: Command) -> Iterator[Obstacle]:
    for each in facts.NOT_WITH_CILIUM if command.cluster.has_cilium else ():
        if command.requests.get(each.fact):
            evidence = "encryption|IPv6|podSubnet|nodeAddresses"
            yield Obstacle(f"Cilium does not allow {each.fact.name}", evidence, Force.FORBIDS)


def _many_removals(estate: Estate, command: Command) -> Iterator[Obstacle]:
    if command.name != "up" or command.consent is not Consent.OPTION or command.members is None:
        return
    before = command.cluster.members
    leaving = [
        role for name, role in before.items() if command.members.get(name) not in (role, CONTROL_PLANE)
    ]
    workers = [*before.values()].count(WORKER)
    if leaving.count(CONTROL_PLANE) + leaving.count(ETCD) > 1 or 2 * leaving.count(WORKER) > workers + 1:
        yield Obstacle("--yes does not cover so many machines", "--remove")


def _pending_settings(estate: Estate, command: Command) -> Iterator[Obstacle]:
    if blocking_reason(command) and not command.cluster.is_converged and command.name != "up":
        yield Obstacle("work is left for `up`", r"kubeboot up\b")
