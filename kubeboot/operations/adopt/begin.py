"""The start of an adoption: reads the cluster's settings from its machines and plans a task for each."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.credentials import certificates
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import containerd, cri
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.purpose import Purpose
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host import batch_reads
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt import kept_settings, settings
from kubeboot.operations.adopt.comparison import kubelets, requested, static_pods
from kubeboot.operations.adopt.comparison.differences import Rule
from kubeboot.operations.adopt.comparison.kubelets import KubeletChange
from kubeboot.operations.adopt.steps import adopted_pods
from kubeboot.operations.adopt.steps.adopted_pods import PodSettings
from kubeboot.pki import inspect, pem, profiles
from kubeboot.preflight.model import Finding, read_each

ADOPTION = Purpose("adopt", "adopt", read_foreign=settings.read_facts)
_WRITTEN_BY_KUBEBOOT = b"# Written by kubeboot"
_NAMED = {
    "apiserver": ("api_server", "cert_sans"),
    "etcd-server": ("etcd", "server_cert_sans"),
    "etcd-peer": ("etcd", "peer_cert_sans"),
}
"""Certificates that may have additional SANs, with the configuration section and field for those."""


@dataclasses.dataclass(frozen=True)
class FoundCluster:
    """The state of the machines before an adoption, and the changes planned for them."""

    tasks: Mapping[str, Task]
    """The plan of each machine, as `up` would change it."""
    foreign: frozenset[str] = frozenset()
    """The machines whose kubelet is still kubeadm's."""
    pods: Mapping[str, Mapping[str, PodSettings]] = dataclasses.field(default_factory=dict)
    """The custom settings of static pods by control plane (the lead first) and by component."""
    kubelets: Mapping[str, KubeletChange] = dataclasses.field(default_factory=dict)
    """How each kubelet that is still kubeadm's will change."""
    addons: kept_settings.KeptAddons = dataclasses.field(default_factory=kept_settings.KeptAddons)
    warnings: tuple[Finding, ...] = ()
    """Warnings about the settings that were added to the configuration."""


def require_foreign(run: FleetRun) -> Adoption:
    """Return the adoption record, possibly not started. Raise ConfigInvalid for a kubeboot cluster."""
    record = staged_run.require_cluster(run).facts.adoption
    if record is None:
        raise errors.ConfigInvalid(
            "this cluster was created by kubeboot, so there is nothing to adopt",
            hint="use `kubeboot up` with the same inventory to change it",
            reason="KB_ADOPTION",
        )
    return record


def read_cluster(run: FleetRun, record: Adoption) -> FoundCluster:
    """Read all machines. Until the adoption is recorded, add their settings to the run's configuration."""
    api = staged_run.require_cluster(run).api
    if record.started_at:
        use_recorded_spec(run)
    else:
        staged_run.use_spec(run, run.factory.spec)  # Some fixed settings can still be chosen.
    if not record.finished:
        kept_settings.keep_common_flags(run)
    foreign = _find_foreign(run)
    found = FoundCluster(staged_run.plan_tasks(run, "KB_ADOPTION"), foreign)
    if not record.started_at:
        found = _keep_differences(run, found)
    spec = run.factory.spec
    stored = settings.read_shared_kubelet(api, spec)
    changes = run.results.on_each(
        {name: task for name, task in found.tasks.items() if name in foreign},
        lambda task: kubelets.read(task, spec, stored, requested.for_machine(run, task)),
    )
    return dataclasses.replace(found, kubelets=changes)


def _keep_differences(run: FleetRun, found: FoundCluster) -> FoundCluster:
    """Add what the first plans would lose to the run's configuration, and plan again."""
    addons = kept_settings.keep_addons(run, found.tasks)
    pods = _use_control_planes(run, found.tasks)
    tasks = staged_run.plan_tasks(run, "KB_ADOPTION")
    if owners := kept_settings.keep_file_access(run, tasks):
        tasks = staged_run.plan_tasks(run, "KB_ADOPTION")
    return dataclasses.replace(
        found, tasks=tasks, pods=pods, addons=addons, warnings=(*addons.findings, *owners)
    )


def use_recorded_spec(run: FleetRun) -> None:
    """Use the recorded configuration, because a list in --config would replace the merged result."""
    kept = {name: getattr(run.factory.spec, name) for name in staged_run.KEPT}
    staged_run.use_spec(run, staged_run.require_cluster(run).facts.spec.model_copy(update=kept))


def _find_foreign(run: FleetRun) -> frozenset[str]:
    """Return the machines that are still managed by kubeadm, and mark them as keeping their runtime."""
    found = run.results.on_each(run.selected, _read_owners)
    version = run.factory.spec.kubernetes_version
    foreign = {name: run.selected[name] for name, (kubelet, _) in found.items() if kubelet}
    endpoints = run.results.on_each(
        foreign,
        lambda machine: machine.facts.cri_socket or kubelets.read_runtime_endpoint(machine.view(), version),
    )
    for name, endpoint in endpoints.items():
        machine, (_, runtime) = run.selected[name], found[name]
        facts = dataclasses.replace(machine.facts, cri_socket=endpoint if cri.is_endpoint(endpoint) else "")
        if runtime and not cri.external_endpoint(facts.cri_socket) and not machine.facts.kept_containerd:
            facts = dataclasses.replace(facts, kept_containerd=version)
        run.selected[name] = dataclasses.replace(machine, facts=facts)
    return frozenset(foreign)


def _read_owners(machine: ConnectedMachine) -> tuple[bool, bool]:
    """Return whether the kubelet, and whether containerd, was configured by a tool other than kubeboot."""
    view, paths = machine.view(), (kubelet_service.FLAGS, kubelet_service.NODE_CONFIG, containerd.CONFIG)
    flags, drop_in, config = batch_reads.fetch_and_read(view, lambda: read_each(view.read, paths)).values()
    is_own = foreign_cluster.is_own(flags or b"") or drop_in is not None
    return machine.facts.joined and not is_own, not (config or b"").startswith(_WRITTEN_BY_KUBEBOOT)


def _use_control_planes(run: FleetRun, tasks: Mapping[str, Task]) -> dict[str, Mapping[str, PodSettings]]:
    """Add the lead's static pod settings, and all servers' SANs, to the configuration."""
    lead, spec = staged_run.require_cluster(run).lead.name, run.factory.spec
    planes = {name: task for name, task in tasks.items() if task.is_control_plane}
    rules = requested.rules(run.given_spec)
    found = run.results.on_each(planes, lambda task: (_read_pods(task, rules), _read_names(task, spec)))
    order = sorted(found, key=lambda name: name != lead)
    pods: dict[str, Mapping[str, PodSettings]] = {
        name: adopted_pods.undecided(found[name][0], spec) for name in order
    }
    spec = adopted_pods.with_settings(spec, pods.get(lead, {}))
    staged_run.use_spec(run, _with_names(spec, [names for _, names in found.values()]))
    return pods


def _read_pods(task: Task, rules: Sequence[Rule]) -> Mapping[str, PodSettings]:
    changes = static_pods.read(task.machine.view(), task.plan)
    try:
        return {
            change.pod.name: static_pods.read_settings(change, rules).without_address(node_of(task).address)
            for change in changes
        }
    except ValueError as error:
        raise errors.ConfigInvalid(
            f"{error}: nothing was changed",
            hint="restore the manifest to match the running pod, then run the same command again",
            reason="KB_ADOPTION",
        ) from None


def _read_names(task: Task, spec: ClusterSpec) -> Mapping[str, frozenset[str]]:
    """Return the SANs in the machine's certificates that kubeboot would not add by default."""
    view, site = task.machine.view(), certificates.site(spec, node_of(task))
    rows = {f"{PKI_DIR}/{row.file}.crt": row for row in profiles.CERTIFICATES if row.name in _NAMED}
    files = batch_reads.fetch_and_read(view, lambda: read_each(view.read, rows))
    return {row.name: _names_in(files[path]) - set(row.names(site)) for path, row in rows.items()}


def _names_in(certificate: bytes | None) -> frozenset[str]:
    chain = pem.readable_certificates(certificate)
    return inspect.alternative_names(chain[0]) if chain else frozenset()


def _with_names(spec: ClusterSpec, found: Iterable[Mapping[str, frozenset[str]]]) -> ClusterSpec:
    for names in found:
        for certificate, (attribute, field) in _NAMED.items():
            section = getattr(spec, attribute)
            if names[certificate]:
                together = tuple(dict.fromkeys((*getattr(section, field), *sorted(names[certificate]))))
                spec = spec.model_copy(update={attribute: section.model_copy(update={field: together})})
    return spec
