"""What `up` does with a complete file: it undoes the settings that the file has dropped, and keeps a record.

A setting is recorded before the first task can store it, and forgotten only after it is undone everywhere.
"""

from __future__ import annotations

import threading

from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import complete_record
from kubeboot.config import complete
from kubeboot.config.complete import Comparison
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import locked
from kubeboot.fleet.discovery import record
from kubeboot.fleet.discovery.discover import Discovery
from kubeboot.fleet.options import FleetOptions
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects import cluster
from kubeboot.kube.records import complete_settings
from kubeboot.kube.records.complete_settings import Paths


class CompleteFile:
    """A complete file and the record of its cluster. `api` is None while the cluster is being created."""

    def __init__(self, comparison: Comparison, recorded: Paths, api: Api | None) -> None:
        self._comparison, self._recorded, self._api = comparison, recorded, api
        self._is_recorded, self._mutex = comparison.declared <= recorded, threading.Lock()
        self._nulls, requested = comparison.nulls(recorded), comparison.requested
        self.spec = requested.removing((*requested.removed, *self._nulls))
        """The request with `null` for the settings that the file has dropped."""
        self.paths = recorded | comparison.declared
        """The record while the run lasts."""

    def preview(self, emit: Emit) -> None:
        """Say what the file has dropped, and whether the record would grow."""
        stored = self._comparison.stored_paths
        if names := ", ".join(".".join(each) for each in self._nulls if each in stored or each[0] == "hosts"):
            emit(Notice("info", f"the complete file omits these settings, so `up` resets them: {names}"))
        if self._api and not self._is_recorded:
            emit(Notice("info", "`up` would record the file's new settings, so that deleting one undoes it"))

    def record(self) -> None:
        """Add the file's settings to the record. The fleet must be locked."""
        with self._mutex:
            if self._api and not self._is_recorded:
                complete_settings.add(self._api, self._comparison.declared)
                self._is_recorded = True

    def finish(self, wanted: ClusterSpec, lead: ConnectedMachine, *, is_everywhere: bool) -> None:
        """Update the record after a run without failures. `is_everywhere`: it has left out no work."""
        undone = self._recorded - self._comparison.given if is_everywhere else frozenset()
        if self._api is None or (self._is_recorded and not undone):
            return
        with locked(lead, "up"):
            if undone:  # A step may have left a removal to the user's decision.
                left = complete.paths(cluster.cluster_spec(self._api)) - complete.paths(wanted)
                undone -= {p for p in undone if any(p[: len(each)] == each[: len(p)] for each in left)}
            complete_settings.add(self._api, self._comparison.declared, without=undone)


def read(options: FleetOptions, found: Discovery) -> CompleteFile | None:
    """Return the run's complete file, if it has one."""
    spec, existing, host = options.spec, found.cluster, found.lead.host
    if not spec.complete:
        return None
    hosts = {machine.name: machine.node for machine in options.inventory.machines}
    if existing is None:
        stored = existing_settings.read_local_spec(host) or spec
        return CompleteFile(Comparison(spec, hosts, stored), complete_record.read_copy(host), None)
    stored = existing.facts.spec.model_copy(update={"node": record.read_node_options(existing.api)})
    return CompleteFile(Comparison(spec, hosts, stored), complete_settings.read(existing.api), existing.api)
