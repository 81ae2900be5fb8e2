"""`kubeboot doctor` on a dedicated etcd machine."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Callable, Iterable

from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.machine import artifact_source
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import preflight
from kubeboot.components.etcd import etcd_machine, local_member
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd import etcd_api
from kubeboot.operations.doctor import cluster_checks, control_plane, drift, stale_inputs
from kubeboot.operations.doctor.context import RERUN_COMMANDS, DoctorContext, MachineAccess
from kubeboot.operations.status import status
from kubeboot.pki import addresses
from kubeboot.plans import etcd_plans
from kubeboot.preflight import checks
from kubeboot.preflight.model import Finding

_JOIN_AGAIN = (
    "run `sudo kubeboot etcd export --for members FILE` on another etcd machine, copy FILE to this machine, "
    "and run `sudo kubeboot etcd join FILE` here"
)


@dataclasses.dataclass(frozen=True)
class _Machine:
    """This machine. If it joined etcd, `invited` is an invitation that points to its own member."""

    host: HostView
    facts: Facts
    spec: ClusterSpec
    node: NodeSettings
    invited: EtcdInvitation | None
    access: MachineAccess

    @property
    def rerun_command(self) -> str:
        """Return the command that set this machine up."""
        return RERUN_COMMANDS["etcd-join" if self.invited else "etcd-init"]


def is_etcd_machine(host: HostView) -> bool:
    """Return whether `kubeboot etcd init` or `etcd join` was run on this machine."""
    return host.stat(etcd_machine.DESCRIPTION) is not None


def examine(local_spec: ClusterSpec, access: MachineAccess) -> tuple[Finding, ...]:
    """Run all checks. `local_spec` has this machine's artifact sources."""
    machine = _read_machine(local_spec, access)
    return tuple(finding for check in CHECKS for finding in check(machine))


def _read_machine(local_spec: ClusterSpec, access: MachineAccess) -> _Machine:
    host = access.host
    facts, signer = host.facts(), dedicated.read_authority(host)
    spec, node = dedicated.resolve_settings(
        local_spec, host, facts, None, peers=etcd_machine.initial_peers(host)
    )
    runs = [
        entry["run"] for entry in journal.read_entries(host) if entry.get("run") in ("etcd-init", "etcd-join")
    ]
    url = addresses.url(node.address, etcd_api.CLIENT_PORT)
    joined = runs[-1:] == ["etcd-join"]
    invited = EtcdInvitation((url,), signer.certificate, signer.key, spec) if joined else None
    return _Machine(host, facts, spec, node, invited, access)


def _preflight(machine: _Machine) -> Iterable[Finding]:
    return preflight.check_running_machine(machine.spec, machine.node, machine.facts, machine.access.view())


def _check_member(machine: _Machine) -> Iterable[Finding]:
    """Check units, certificates and the etcd member, as on a control plane."""
    context = DoctorContext(
        machine.node.name,
        machine.node.address,
        machine.spec,
        machine.host,
        NoApi(),
        status.read_status(machine.host, NoApi(), datetime.datetime.now(datetime.UTC)),
        rerun_command=machine.rerun_command,
        remove_command="sudo kubeboot etcd remove",
    )
    yield from cluster_checks.units(context)
    yield from cluster_checks.certificates(context)
    yield from cluster_checks.certificate_renewal(context)
    yield from control_plane.etcd(context)
    yield from control_plane.snapshots(context)


def _find_lost_address(machine: _Machine) -> Iterable[Finding]:
    member = local_member.find_member(machine.host)
    if member is not None and member.address not in machine_addresses(machine.facts):
        yield Finding(
            "Address",
            f"the other etcd members expect this machine at {member.address}, but no interface has that "
            f"address; the machine's current address is {machine.node.address}",
            _JOIN_AGAIN if machine.invited else machine.rerun_command,
        )


def _drift(machine: _Machine) -> Iterable[Finding]:
    host, spec, node = machine.access.view(), machine.spec, machine.node

    def make_plan() -> tuple[Plan, ClusterAccess]:
        if machine.access.source:
            source = machine.access.source(spec)
        else:
            source = artifact_source.select(spec, machine.facts.arch, lambda event: None, dry=True)
        plan = etcd_plans.plan(spec, node, source, machine.invited)
        return plan, ClusterAccess(etcd=dedicated.connect(host, dedicated.read_authority(host), host.dial))

    return drift.by_plan(make_plan, node.name, host, NoApi(), machine.rerun_command)


def _stale_inputs(machine: _Machine) -> Iterable[Finding]:
    return stale_inputs.find_changed_files(machine.host, machine.spec, machine.node)


CHECKS: tuple[Callable[[_Machine], Iterable[Finding]], ...] = (
    _preflight,
    _find_lost_address,
    _check_member,
    _drift,
    _stale_inputs,
)
CHECK_COUNT = len(checks.CHECKS) + 7
