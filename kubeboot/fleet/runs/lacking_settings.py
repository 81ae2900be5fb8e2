"""The settings that a cluster keeps although its configuration lacks them, so a rebuilt one would differ."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.config import complete
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.members import Members
from kubeboot.inventory.model import Inventory


def find(
    requested: ClusterSpec, inventory: Inventory, result: ClusterSpec, cluster: Cluster, members: Members
) -> tuple[str, ...]:
    """Return their dotted names. `result` has the settings after the run."""
    if inventory.is_from_cluster and not requested.complete:  # --from supplies the stored settings.
        return ()
    planes = {at for at, _ in cluster.facts.control_planes} | cluster.facts.unavailable | {*cluster.moved}
    kept = complete.without_inferred(result, planes, has_etcd=bool(inventory.with_role("etcd")))
    hosts, stored = ({m.name: m.node for m in each} for each in (inventory.machines, members.stored))
    translated = {each.field for each in inventory.kubespray}
    return tuple(
        n for n in complete.Comparison(requested, hosts, kept).lacking(stored) if n not in translated
    )


def report(names: Sequence[str], emit: Emit) -> None:
    """Name the settings, if there are any."""
    if names:
        message = f"the cluster keeps settings that the configuration lacks: {', '.join(names)}"
        emit(Notice("info", f"{message}; `kubeboot config print --running` shows them"))
