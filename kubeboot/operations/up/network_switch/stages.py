"""The stages in which a running cluster changes flannel's backend, and their order.

Each stage checks the current state, so the next `up` can continue from any point, in either direction.
"""

from __future__ import annotations

import dataclasses
import functools
import ipaddress
from collections.abc import Callable, Mapping

from kubeboot.base import errors, waiting
from kubeboot.components.kubelet import serving
from kubeboot.components.network import firewall, flannel_backends
from kubeboot.components.network.backend_switch import Handover
from kubeboot.config.node import NodeSettings
from kubeboot.engine.events import HostStage
from kubeboot.engine.plan import Plan
from kubeboot.fleet.runs.results import RunStopped
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import Stage, StagedRun, node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.cluster import read_nodes
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.operations.up.network_switch import plans

PROBE_SECONDS = 20.0
"""WireGuard repeats a lost handshake after five seconds."""


class ClusterSwitch(StagedRun):
    """Switches all Nodes to the backend in the run's configuration."""

    def __init__(self, run: FleetRun, tasks: Mapping[str, Task], record: NetworkSwitch) -> None:
        self._spec, self._record = run.factory.spec, record
        self._backend = flannel_backends.of(self._spec)
        super().__init__(run, tasks, f"switching to {self._backend.title}")

    def stages(self) -> tuple[Stage, ...]:
        """Return all stages in order. No Node stops receiving through a backend while another one sends."""
        new, former = self._backend.title, flannel_backends.other(self._backend).title
        lead, nodes = (self._lead,), tuple(self._tasks)
        stages = (
            Stage(self.record, "record the switch, which blocks joins until it is done", lead),
            Stage(self.prepare, f"prepare the Nodes for {new} while pods keep running", nodes),
            Stage(self.change_flannel, f"restart flannel while {former} keeps carrying the traffic", nodes),
            Stage(self.probe, f"check that all Nodes reach each other through {new} ({self._ports})", nodes),
            Stage(self.move_traffic, f"route pod traffic through {new}", nodes),
            Stage(self.clean_up, f"delete the {former} devices", nodes),
            Stage(self.finish, "record that the switch is done", lead),
        )
        return tuple(dataclasses.replace(stage, notice=stage.title) for stage in stages)

    def record(self) -> None:
        """Record the change. A Node that joined meanwhile would know only the Nodes with its own backend."""
        self._read_handovers()  # stops here if the user has ignored the finding NodesMissing
        self._run_on_lead(plans.plan_record(self._lead, self._record), "recording")

    def prepare(self) -> None:
        """Make every Node ready to carry traffic through both backends."""
        nodes = tuple(self._tasks.values())
        self._run.disruptions.begin(nodes)
        self._run.disruptions.before(nodes, stops_pods=False)
        self._run_on_nodes("preparing", functools.partial(plans.plan_rules, self._spec))
        self._prepare_all(lambda task: plans.plan_machine(task.plan, self._backend))
        self._update_firewalls(both_backends=True)

    def change_flannel(self) -> None:
        """Roll out flannel with the new backend."""
        lead = self._tasks[self._lead]
        self._run_all([lead], "updating flannel", lambda task: plans.plan_flannel(task.plan, self._backend))

    def probe(self) -> None:
        """Stop the run unless every Node reaches every other one through the new backend."""
        self._run_on_nodes("preparing probes", plans.plan_probes)
        handovers = self._read_handovers()
        self._run.results.on_each(self._tasks, lambda task: self._probe_from(task, handovers[task.name]))
        self._stop_at_failure()

    def move_traffic(self) -> None:
        """Delete the former backend's routes. Until all Nodes have done so, replies may use either one."""
        self._run_on_nodes("moving traffic", plans.plan_traffic)
        self._run.disruptions.after(tuple(self._tasks.values()))

    def clean_up(self) -> None:
        """Delete the former backend's devices, which closes its port."""
        self._run_on_nodes("cleaning up", plans.plan_cleanup)
        self._update_firewalls(both_backends=False)

    def finish(self) -> None:
        """Record that the switch has finished."""
        self._require_recovered()
        self._run_on_lead(plans.plan_record(self._lead, self._record.ended()), "recording")

    def _run_on_nodes(self, stage: str, make: Callable[[NodeSettings, Handover], Plan]) -> None:
        handovers = self._read_handovers()
        self._run_all(self._tasks.values(), stage, lambda task: make(node_of(task), handovers[task.name]))

    def _read_handovers(self) -> dict[str, Handover]:
        """Return each machine's part. Raise RunStopped if the cluster has a Node that the run would miss."""
        ranges = {node.name: node.pod_ranges for node in read_nodes(self._cluster.api)}
        names = {name: node_of(task).name for name, task in self._tasks.items()}
        if unknown := sorted(ranges.keys() - names.values()):
            raise RunStopped(f"the switch would cut off {shortened(unknown)}; run it again with all Nodes")
        return {
            name: Handover(
                self._backend,
                tuple(str(ipaddress.ip_network(cidr)) for cidr in self._spec.networking.pod_ranges),
                ranges.get(own, ()),
                {cidr: peer for peer, cidrs in ranges.items() if peer != own for cidr in cidrs},
            )
            for name, own in names.items()
        }

    def _update_firewalls(self, *, both_backends: bool) -> None:
        """Include the machines that joined with --open-firewall, which the cluster does not record."""
        scripts = self._run.results.on_each(self._tasks, lambda task: task.machine.host.stat(firewall.SCRIPT))
        self._run_all(
            (self._tasks[name] for name, script in scripts.items() if script or self._spec.open_firewall),
            "updating firewalls",
            lambda task: plans.plan_firewall(self._spec, node_of(task), both_backends=both_backends),
        )

    def _probe_from(self, task: Task, handover: Handover) -> None:
        """Only the repetitions have a time limit, because the first round grows with the cluster."""

        def probe() -> waiting.NotYet | None:
            peers = {cidr: name for cidr, name in handover.peers.items() if name in silent}
            silent[:] = dataclasses.replace(handover, peers=peers).silent_peers(task.machine.host)
            return waiting.NotYet(shortened(silent)) if silent else None

        self._run.runner.emit(HostStage(task.name, "probing"))
        with task.machine.keep_connected():
            if not (silent := handover.silent_peers(task.machine.host)):
                return
            result = waiting.poll(
                probe, "the other Nodes", PROBE_SECONDS, interval=1.0, report=waiting.silently
            )
        if isinstance(result, waiting.Expired):
            raise result.error or self._no_response(task.name, result.state)

    def _no_response(self, name: str, silent: str) -> errors.KubebootError:
        former = "none" if self._backend is flannel_backends.WIREGUARD else "wireguard"
        return errors.KubebootError(
            f"{name} gets no response through {self._backend.title} from {silent}, so this run "
            "has not moved any pod traffic",
            hint=f"allow {self._ports} between all Nodes, also in your provider's firewall, and TCP "
            f"{serving.PORT} from {self._spec.networking.pod_subnet}; then run `kubeboot up` again. "
            f"To go back instead, add `--network-encryption {former}`. Until then, do not reboot any Node",
            reason=NetworkSwitch.REASON,
        )

    @property
    def _ports(self) -> str:
        return f"UDP {' and '.join(map(str, self._backend.ports(self._spec)))}"
