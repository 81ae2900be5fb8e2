"""The input of the `kubeboot doctor` checks: this machine, and its cluster as seen through the API."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType

from kubeboot.artifacts.api import Source
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import diagnosis
from kubeboot.engine.diagnosis import Failure
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object, whole
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects.cluster import pod_ranges, without_images
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.operations.status.status import Status

_JOIN = "sudo kubeboot token create --print-join-command"
RERUN_COMMANDS: Mapping[str, str] = MappingProxyType(
    {
        "init": "sudo kubeboot init",
        "join": f"run `{_JOIN}` on a control plane, then run the printed command here",
        "join-control-plane": "on this machine, run the command printed by: sudo kubeboot certs upload | "
        f"{_JOIN} --certificate-key-file -",
        "join-lb": "run kubeboot join ... --role lb again, with a new token from `kubeboot token create` "
        "on a control plane",
        "etcd-init": "sudo kubeboot etcd init",
        "etcd-join": "sudo kubeboot etcd export --for members - | sudo kubeboot etcd join -",
    }
)
"""How to repeat the command that set this machine up, by the run's name in the journal."""


@dataclasses.dataclass(frozen=True)
class MachineAccess:
    """The machine to examine, which is either the local one or is reached over SSH."""

    host: HostView
    new_view: Callable[[], HostView] | None = None
    """Creates a view that reads in batches."""
    source: Callable[[ClusterSpec], Source] | None = None
    """Returns the artifacts that the machine should have; by default, those in the configuration."""
    clock_offset: float = 0.0
    """The seconds by which the machine's clock is ahead of this computer's."""
    read_fleet_nodes: Callable[[], Sequence[Object]] = tuple
    """Returns all Nodes, as the workstation has read them. A worker may read only its own."""
    api: Client | None = None
    """The user's own client, which replaces a kubeconfig on the machine."""

    def view(self) -> HostView:
        """Return the fastest view for a single thread."""
        return self.new_view() if self.new_view else self.host


@dataclasses.dataclass(frozen=True)
class DoctorContext:
    """This machine and its cluster. `api_ready`: the API is ready.

    `rerun_command`: how to repeat the command that set this machine up. `remove_command`: the command that
    removes another machine, without its name.
    """

    name: str
    address: str
    spec: ClusterSpec
    host: HostView
    api: ApiView
    status: Status
    control_plane: bool = True
    rerun_command: str = RERUN_COMMANDS["init"]
    remove_command: str = "sudo kubeboot node remove"
    fleet_nodes: Sequence[Object] = ()

    @property
    def runs_haproxy(self) -> bool:
        """Return whether this machine runs haproxy."""
        return endpoint.runs_haproxy(self.spec, "control_plane" if self.control_plane else "worker")

    @property
    def api_ready(self) -> bool:
        return self.status.problem is None

    def list_objects(
        self,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        keep: Callable[[Object], Object] = whole,
        api_version: str = "v1",
        fields: str | None = None,
    ) -> Sequence[Object]:
        """List objects. The list is empty if the API is down or this machine may not list them."""
        if not self.api_ready:
            return ()
        try:
            return self.api.list(api_version, kind, namespace, labels, fields, keep=keep)
        except ApiAccessDenied as error:
            if error.is_personal:
                raise
            return ()

    def read_failures(self, namespace: str) -> Sequence[Failure]:
        """Return the failures that the cluster's events report; none if they cannot be read."""
        try:
            return tuple(diagnosis.read_failures(self.api, 0.0, namespace)) if self.api_ready else ()
        except ApiAccessDenied:
            return ()

    @functools.cached_property
    def network_switch(self) -> NetworkSwitch | None:
        """The unfinished switch between flannel's backends. A worker's `status` does not include it."""
        try:
            record = NetworkSwitch.read(self.api) if self.api_ready else None
        except ApiAccessDenied:
            return None
        return record if record and not record.finished else None

    @functools.cached_property
    def nodes(self) -> Sequence[Object]:
        """All Nodes, or only this machine's, if its credentials can read no other; without their images.

        They are read once for all checks: a thousand of them take 20 MB.
        """
        nodes = self.list_objects("Node", keep=without_images)
        own = self.api.get("v1", "Node", self.name) if self.api_ready and not nodes else None
        return nodes or ((own,) if own else ())

    @property
    def own_ranges(self) -> list[str]:
        """This Node's pod ranges."""
        nodes = (node for node in self.nodes if node["metadata"]["name"] == self.name)
        return [part for node in nodes for part in pod_ranges(node)]
