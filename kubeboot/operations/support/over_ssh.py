"""`kubeboot support` for all machines over SSH. The machines need no kubeboot."""

from __future__ import annotations

import datetime
from collections.abc import Sequence

from kubeboot.base import log, read_only
from kubeboot.base.paths import ADMIN_CONF, KUBELET_CONF
from kubeboot.base.unknown import Unknown
from kubeboot.cluster.machine import cluster_access
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import left_out
from kubeboot.inventory.model import Inventory
from kubeboot.operations.support import archive


def collect_parts(
    inventory: Inventory, opener: login.OpenHost, at: datetime.datetime, limit: Sequence[str]
) -> tuple[dict[str, str], list[str]]:
    """Return the parts of a support archive, in a directory for each machine, and the sources that failed."""

    def collect(machine: ConnectedMachine) -> tuple[dict[str, str], list[str]]:
        api = cluster_access.lazy_api(machine.host, (ADMIN_CONF, KUBELET_CONF), dialler=machine.host.dial)
        read_only.ahead(machine.host.containers, machine.host.images)  # A hanging runtime stops no batch.
        return archive.collect_parts(machine.view(), api, at, log.SYSTEM_DIRECTORY)

    with connect.Connector(lambda event: None, opener) as connector:
        done, failed = connect.read_all(connector, inventory.select(limit), collect)
        unlisted = () if limit else left_out.find_unlisted(connector, inventory, done, ClusterSpec())
    if failed and not done:
        raise next(iter(failed.values()))
    parts = {f"{name}/{part}": text for name, (own, _) in done.items() for part, text in own.items()}
    problems = [f"{name}: {problem}" for name, (_, missed) in done.items() for problem in missed]
    problems += (f"{name}: {error.message.removeprefix(f'{name}: ')}" for name, error in failed.items())
    if isinstance(unlisted, Unknown):
        problems.append(f"the list of members: {unlisted.why}")
    else:
        problems += (f"{member.label}: not in the inventory" for member in unlisted)
    return parts, problems
