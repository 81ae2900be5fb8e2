"""The upgrade checks on an in-memory control plane, and the commands that their hints suggest."""

from __future__ import annotations

import json
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Target
from kubeboot.engine.values import Values
from kubeboot.fleet.options import FleetOptions, UpgradeOptions
from kubeboot.fleet.runs import edited_manifests
from kubeboot.fleet.runs.results import MachineResults
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Inventory
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.upgrade import checks
from kubeboot.operations.upgrade.begin import NextUpgrade
from kubeboot.preflight.model import Finding
from kubeboot.steps.objects import ensure_object
from tests.components.control_plane.test_control_plane import CATALOG, MANIFEST, NODE, machine
from tests.fakes.api import FakeApi
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, member
from tests.preflight.cluster import node, pod

pytestmark = pytest.mark.sim

APPLY = Upgrade("v1.36.8", "v1.37.3")
STEPS = tuple(f"control-plane/kube-{name}" for name in ("apiserver", "controller-manager", "scheduler"))


class Cluster:
    """A cluster with one control plane and one worker."""

    def __init__(self, text: str = "{}") -> None:
        fields = {"kubernetesVersion": "v1.37.3", **yaml_text.load(text)}
        self.spec = ClusterSpec.model_validate_json(json.dumps(fields))
        self.host = machine()
        self.host.free = 1 << 40
        self.api = FakeApi(node("cp-1", control_plane=True), node("w-1"))
        self.steps = control_plane_pods.steps(self.spec, NODE, CATALOG)
        for step in self.steps:
            if step.id in STEPS:
                step.apply(Target(self.host, NoApi()), Values())
        self.emitted: list[Any] = []
        self.current: Upgrade | None = None
        self.etcd: FakeEtcd | None = None

    def edit(self, old: str, new: str) -> None:
        """Change the API server's manifest by hand."""
        text = self.host.files[MANIFEST].data.decode()
        assert old in text
        self.host.files[MANIFEST] = File(text.replace(old, new).encode(), 0o600)

    def check(
        self,
        record: Upgrade = APPLY,
        ignored: frozenset[str] = frozenset(),
        later: tuple[str, ...] = (),
        etcd: Mapping[str, str] | None = None,
        **options: Any,
    ) -> tuple[Finding, ...]:
        return checks.find_problems(*self._given(NextUpgrade(record, later, etcd or {}), ignored, options))

    def require_ready(self, ignored: frozenset[str] = frozenset()) -> None:
        checks.require_ready(*self._given(NextUpgrade(APPLY), ignored, {}))

    def _given(self, upgrade: NextUpgrade, ignored: frozenset[str], options: dict[str, Any]) -> Any:
        reached = SimpleNamespace(
            name="cp-1", role="control_plane", view=lambda: self.host, facts=Facts("cp-1")
        )
        plan = Plan("upgrade", "cp-1", self.steps)
        task = SimpleNamespace(name="cp-1", node=NODE, machine=reached, plan=plan)
        source = SimpleNamespace(source_for=lambda machine: SimpleNamespace(catalog=lambda: CATALOG))
        run = SimpleNamespace(
            factory=SimpleNamespace(spec=self.spec, ignored=ignored, sources=source),
            etcd=SimpleNamespace(access=SimpleNamespace(etcd=self.etcd)),
            results=MachineResults(self.emitted.append),
            runner=SimpleNamespace(emit=self.emitted.append),
            disruptions=SimpleNamespace(guard=SimpleNamespace(view=None)),
        )
        facts = SimpleNamespace(spec=self.spec, upgrade=self.current)
        run.cluster = cluster = SimpleNamespace(api=self.api, facts=facts, lead=reached)
        run.options = given = FleetOptions(self.spec, Inventory("hosts", ()))
        return run, cluster, (task,), upgrade, UpgradeOptions(given, **options)


EVENTS = ('    - "--allow-privileged=true"\n', '    - "--allow-privileged=true"\n    - --event-ttl=2h0m0s\n')


def test_an_unmodified_cluster_has_no_findings() -> None:
    cluster = Cluster()
    assert cluster.check() == () and cluster.emitted == []


def test_an_edited_manifest_stops_the_upgrade_before_it_is_overwritten() -> None:
    cluster = Cluster()
    cluster.edit(*EVENTS)
    with pytest.raises(errors.PreflightFailed) as raised:
        cluster.require_ready()
    output = raised.value.output or ""
    assert (
        "kube-apiserver.yaml was edited by hand: compared with the configuration, it has --event-ttl=2h0m0s"
        in output
    )
    line = "apiServer: {extraArgs: [{name: event-ttl, value: 2h0m0s}]}"
    assert f"to keep it, run `kubeboot up` with `{line}`, then run this command again" in output


def test_a_flag_removed_in_a_later_minor_is_found_before_the_first_upgrade() -> None:
    argument = "{name: experimental-corrupt-check-time, value: 5h}"
    cluster = Cluster(f"{{kubernetesVersion: v1.36.8, etcd: {{extraArgs: [{argument}]}}}}")
    first = Upgrade("v1.35.12", "v1.36.8")
    assert cluster.check(first) == ()
    (finding,) = cluster.check(first, later=("v1.37.3",))
    assert finding.name == "RemovedFlag" and "etcd 3.7 has no flag" in finding.message


def test_a_skipped_required_etcd_version_is_found_before_the_first_upgrade() -> None:
    cluster = Cluster("{kubernetesVersion: v1.36.8}")
    cluster.etcd = FakeEtcd(member(1))
    first, later = Upgrade("v1.35.12", "v1.36.8"), ("v1.37.3",)
    assert cluster.check(first, later=later, etcd={"v1.36.8": "3.6.11", "v1.37.3": "3.7.0"}) == ()
    (finding,) = cluster.check(first, later=later, etcd={"v1.36.8": "3.6.8", "v1.37.3": "3.7.0"})
    assert (finding.name, finding.level) == ("EtcdTooOld", "error")
    assert (
        "v1.36.8 comes with etcd 3.6.8, but the upgrade to etcd 3.7.0 in v1.37.3 requires 3.6.11"
        in finding.message
    )
    assert "bundle create --kubernetes-version v1.37.3 --also-version v1.36.8" in finding.hint


@pytest.mark.parametrize(
    ("name", "instead"),
    [
        ("enable-v2", "remove it"),
        ("experimental-initial-corrupt-check", "use etcd.featureGates.InitialCorruptCheck"),
        ("experimental-watch-progress-notify-interval", "use `watch-progress-notify-interval`"),
    ],
)
def test_flags_that_would_keep_etcd_3_6_from_starting_are_reported(name: str, instead: str) -> None:
    cluster = Cluster(f"{{kubernetesVersion: v1.34.12, etcd: {{extraArgs: [{{name: {name}, value: a}}]}}}}")
    (finding,) = cluster.check(Upgrade("v1.33.13", "v1.34.12"))
    assert finding.name == "RemovedFlag" and f"--{name}" in finding.message and instead in finding.hint


@pytest.mark.parametrize(
    "etcd",
    [
        "{extraArgs: [{name: max-learners, value: '2'}]}",
        "{featureGates: {SetMemberLocalAddr: true}}",
        "{extraArgs: [{name: feature-gates, value: SetMemberLocalAddr=true}]}",
    ],
)
def test_settings_that_etcd_3_5_lacks_stop_the_rollback(etcd: str) -> None:
    cluster = Cluster(f"{{kubernetesVersion: v1.33.13, etcd: {etcd}}}")
    (finding,) = cluster.check(Upgrade("v1.33.13", "v1.34.12", aborted=True))
    assert finding.level == "error" and "etcd 3.5 has no " in finding.message


def test_an_ignored_edit_still_causes_a_warning_about_what_is_lost() -> None:
    cluster = Cluster()
    cluster.edit(*EVENTS)
    cluster.require_ready(frozenset({"EditedManifest"}))
    (notice,) = cluster.emitted
    assert notice.level == "warning" and "--event-ttl=2h0m0s" in notice.message


def test_an_edited_corefile_stops_the_upgrade_before_it_is_reverted() -> None:
    cluster = Cluster()
    meta = {"name": "coredns", "namespace": "kube-system"}
    wanted = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": {"Corefile": ". {}"}}
    owner = {"manager": "kubectl-edit", "fieldsV1": {"f:data": {"f:Corefile": {}}}}
    cluster.steps = (*cluster.steps, ensure_object(wanted, "dns"))
    cluster.api.put({**wanted, "metadata": {**meta, "managedFields": [owner]}})
    assert cluster.check() == ()
    cluster.api.put(
        {**wanted, "metadata": {**meta, "managedFields": [owner]}, "data": {"Corefile": "corp.example {}"}}
    )
    (finding,) = cluster.check()
    assert (finding.name, finding.level) == ("EditedObject", "error")
    assert "data.Corefile, set by kubectl-edit" in finding.message
    assert "`kubectl -n kube-system get configmap coredns -o yaml`" in finding.hint


def test_an_edited_kubelet_configuration_stops_the_upgrade() -> None:
    """Patches do not count as edits: the machine has the shared configuration with the patches applied."""
    patch = "{target: kubeletconfiguration, patch: 'imageGCHighThresholdPercent: 70'}"
    cluster = Cluster(f"patches: {{inline: [{patch}]}}")
    cluster.api.put(configmaps.kubelet_config({"kind": "KubeletConfiguration", "maxPods": 110}))
    text = "kind: KubeletConfiguration\nmaxPods: {}\nimageGCHighThresholdPercent: 70\n"
    cluster.host.files[kubelet_service.CONFIG] = File(text.format(110).encode(), 0o600)
    assert cluster.check() == ()
    cluster.host.files[kubelet_service.CONFIG] = File(text.format(250).encode(), 0o600)
    (finding,) = cluster.check()
    assert (finding.name, finding.host) == ("EditedFile", "cp-1")
    assert "differs from the cluster's kubelet configuration in maxPods" in finding.message


def test_an_upgrade_in_progress_warns_about_edits_that_it_overwrites() -> None:
    """An additional control plane is upgraded with `upgrade node`, after the checks ran on the first one."""
    cluster = Cluster()
    cluster.edit(*EVENTS)
    run, _, tasks, *_ = cluster._given(APPLY, frozenset(), {})
    edited_manifests.warn(run, tasks)
    (notice,) = cluster.emitted
    line = "apiServer: {extraArgs: [{name: event-ttl, value: 2h0m0s}]}"
    assert (notice.level, notice.host) == ("warning", "cp-1")
    assert notice.message.endswith(f"to restore the edit, run `kubeboot up` with `{line}`")


@pytest.mark.parametrize(
    ("current", "options", "command"),
    [
        (None, {}, "run `kubeboot up`"),
        (None, {"is_local": True}, "run `sudo kubeboot init`"),
        (Upgrade("v1.36.8", "v1.37.3", finished=True), {}, "run `kubeboot up`"),
        (APPLY, {}, "roll back with `kubeboot upgrade abort`; then run `kubeboot up`"),
    ],
    ids=["before", "without an inventory", "after the last one", "while it is under way"],
)
def test_hints_name_a_command_that_works_in_the_current_state(
    current: Upgrade | None, options: dict[str, Any], command: str
) -> None:
    cluster = Cluster(
        "apiServer: {extraArgs: [{name: runtime-config, value: scheduling.k8s.io/v1alpha2=true}]}"
    )
    cluster.current = current
    (finding,) = cluster.check(**options)
    assert finding.name == "RemovedFlag" and finding.hint.startswith(command)


def test_a_flag_in_a_patch_is_found() -> None:
    words = "[kube-apiserver, --feature-gates=BtreeWatchCache=true]"
    patch = f"{{spec: {{containers: [{{name: kube-apiserver, command: {words}}}]}}}}"
    cluster = Cluster(f"patches: {{inline: [{{target: kube-apiserver, patch: '{patch}'}}]}}")
    (finding,) = cluster.check()
    assert (finding.name, finding.host) == ("RemovedGate", "cp-1")
    assert "(in a patch)" in finding.message


@pytest.mark.parametrize(
    ("record", "version", "drains", "names"),
    [
        (APPLY, "v1.36.8", True, ["UnmanagedPods"]),
        (APPLY, "v1.36.8", False, []),
        (Upgrade("v1.36.8", "v1.37.3", aborted=True), "v1.37.3", True, ["UnmanagedPods"]),
    ],
    ids=["apply", "apply --no-drain", "abort after the end"],
)
def test_pods_are_checked_only_if_their_nodes_are_drained(
    record: Upgrade, version: str, drains: bool, names: list[str]
) -> None:
    cluster = Cluster()
    for obj in (
        node("cp-1", control_plane=True, version=version),
        node("w-1", version=version),
        {**pod("a", owner=""), "spec": {"nodeName": "cp-1"}},
    ):
        cluster.api.put(obj)
    assert [finding.name for finding in cluster.check(record, drains=drains)] == names
