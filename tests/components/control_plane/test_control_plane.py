"""The control plane steps, run on an in-memory machine."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base import yaml_text
from kubeboot.components.cluster.default_rbac import RestoreDefaults
from kubeboot.components.control_plane import control_plane_pods, static_pod
from kubeboot.components.control_plane.control_plane_pods import ApiServerReady
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import EmptyTree, RemoveTree
from kubeboot.engine.values import Values
from kubeboot.host.model import Process
from kubeboot.kube.clients.api import ApiAccessDenied, NoApi
from kubeboot.steps import pod_logs, restarts, waits
from tests.fakes import step_contract as contract
from tests.fakes.api import FakeApi
from tests.fakes.entries import Dir, File
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

SPEC = ClusterSpec()
NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
IMAGES = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "haproxy")
CATALOG = Catalog(
    "v1.37.3", "amd64", (), tuple(Image(n, f"registry.k8s.io/{n}:1", "sha256:0") for n in IMAGES)
)
BACKENDS = (("cp-1", "192.0.2.11", 6443),)
MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"


def all_steps(spec: ClusterSpec = SPEC) -> dict[str, Step]:
    made = (
        *stacked_etcd.steps(spec, NODE, CATALOG),
        *control_plane_pods.steps(spec, NODE, CATALOG),
        *haproxy.steps(spec, NODE, BACKENDS, CATALOG),
    )
    return {step.id: step for step in made}


def machine() -> FakeHost:
    """Return a machine with all files that the pods read at startup."""
    host = FakeHost("cp-1")
    for step in all_steps().values():
        if isinstance(step, EnsureStaticPod):
            host.files |= {path: File(path.encode()) for path in step.pod.inputs}
    for path in ("/etc/kubernetes/manifests", "/etc/ssl/certs", "/etc/kubernetes", "/etc/kubernetes/haproxy"):
        host.dirs[path] = Dir()
    return host


def view(host: FakeHost, api: FakeApi | NoApi | None = None) -> View:
    return View(host, api or NoApi())


def test_the_step_ids_that_other_steps_depend_on_are_stable() -> None:
    assert set(all_steps()) == {
        "control-plane/default-rbac",
        "etcd/data-dir", "etcd/manifest", "etcd/data-marker", "etcd/data-sealed",
        "etcd/data-script", "etcd/data-service", "etcd/data-path", "etcd/data-watch",
        "control-plane/kube-apiserver", "control-plane/rights", "control-plane/ready",
        "control-plane/kube-controller-manager", "control-plane/kube-scheduler",
        "control-plane/kube-controller-manager-ready", "control-plane/kube-scheduler-ready",
        "load-balancer/config", "load-balancer/servers", "load-balancer/manifest",
        "load-balancer/backends", "load-balancer/backends-service", "load-balancer/backends-timer",
        "load-balancer/backends-state", "load-balancer/report-reboot", "load-balancer/timer",
    }  # fmt: skip


def test_api_clients_start_only_after_their_rbac_rules_exist() -> None:
    made = all_steps()
    for name in ("controller-manager", "scheduler"):
        after = made[f"control-plane/kube-{name}"].requires
        assert {"control-plane/rights", f"kubeconfig/{name}"} <= after
    for name in ("rights", "ready"):
        assert "kubelet/service" in made[f"control-plane/{name}"].requires
    for name in ("etcd/manifest", "control-plane/kube-apiserver", "load-balancer/manifest"):
        assert not {"kubelet/service", "control-plane/ready"} & made[name].requires


@pytest.mark.parametrize(
    "step_id", [i for i, s in all_steps().items() if not isinstance(s, waits.Await | RestoreDefaults)]
)
def test_every_step_keeps_the_contract(step_id: str) -> None:
    host = machine()
    host.dirs["/var/lib/etcd"] = Dir()
    for unit in ("kubeboot-backends.timer", "kubeboot-etcd-data.path", "kubeboot-etcd-data.service"):
        if step_id in ("load-balancer/timer", "etcd/data-watch"):
            host.files[f"/etc/systemd/system/{unit}"] = File(b"[Unit]\n")
    contract.converges(all_steps()[step_id], host)


def test_manifests_are_readable_only_by_root() -> None:
    host, step = machine(), all_steps()["etcd/manifest"]
    contract.converges(step, host)
    stat = host.stat("/etc/kubernetes/manifests/etcd.yaml")
    assert stat is not None and stat.mode == 0o600
    host.chmod("/etc/kubernetes/manifests/etcd.yaml", 0o644)
    found = step.check(view(host), Values())
    assert isinstance(found, Drift) and "0644 → 0600" in found.summary


@pytest.mark.parametrize(
    "step_id", ["etcd/manifest", "control-plane/kube-apiserver", "load-balancer/manifest"]
)
def test_a_file_that_is_only_read_at_start_restarts_the_pod_when_it_changes(step_id: str) -> None:
    host, step = machine(), all_steps()[step_id]
    assert isinstance(step, EnsureStaticPod)
    contract.converges(step, host)
    for path in step.pod.inputs:
        host.write(path, b"renewed")
        found = step.check(view(host), Values())
        assert isinstance(found, Drift) and found.change == "change", path
        assert found.diff is not None and restarts.INPUTS_ANNOTATION in found.diff
        step.apply(Target(host, NoApi()), Values())
        assert step.check(view(host), Values()) == Ok()


def test_a_dry_run_on_an_empty_machine_shows_the_digest_as_unknown() -> None:
    found = all_steps()["control-plane/kube-apiserver"].check(view(FakeHost("cp-1")), Values())
    assert isinstance(found, Drift) and found.diff is not None
    assert static_pod.UNKNOWN in found.diff


def test_only_trust_directories_of_the_machine_are_mounted() -> None:
    host, step = machine(), all_steps()["control-plane/kube-apiserver"]
    contract.converges(step, host)
    volumes = yaml_text.load(host.files[MANIFEST].data)["spec"]["volumes"]
    assert {v["name"] for v in volumes} == {"ca-certs", "k8s-certs"}


def test_changing_a_flag_changes_the_digest_too() -> None:
    host = machine()
    contract.converges(all_steps()["control-plane/kube-apiserver"], host)
    old = annotation(host)
    spec = ClusterSpec.model_validate({"apiServer": {"certSANs": [], "bindPort": 6444}}, strict=False)
    changed = all_steps(spec)["control-plane/kube-apiserver"]
    changed.apply(Target(host, NoApi()), Values())
    assert annotation(host) != old


@pytest.mark.parametrize("step_id", ["etcd/manifest", "control-plane/kube-apiserver"])
def test_a_larger_timeout_scale_extends_the_startup_probe_and_a_smaller_one_keeps_it(step_id: str) -> None:
    host, step = machine(), all_steps()[step_id]
    assert isinstance(step, static_pod.EnsureStaticPod)
    contract.converges(step, host)
    assert allowed(host, step) == static_pod.STARTUP
    patient = dataclasses.replace(step, timeout_scale=2.5)
    assert isinstance(patient.check(view(host), Values()), Drift)
    patient.apply(Target(host, NoApi()), Values())
    assert allowed(host, step) == 600
    assert (patient.check(view(host), Values()), step.check(view(host), Values())) == (Ok(), Ok())


def allowed(host: FakeHost, step: static_pod.EnsureStaticPod) -> int:
    """Return the number of seconds that the written manifest allows its process for startup."""
    [container] = yaml_text.load(host.files[step.pod.path].data)["spec"]["containers"]
    probe = container["startupProbe"]
    return int(probe["failureThreshold"] * probe["periodSeconds"])


class NotReady(FakeApi):
    """An API server that responds, but whose post-start hooks have not finished."""

    def readiness_problem(self) -> str | None:
        return "[-]poststarthook/rbac/bootstrap-roles failed"


def test_the_rbac_wait_finishes_at_the_first_role_even_if_the_api_server_is_not_ready() -> None:
    waits, api = all_steps()["control-plane/rights"], NotReady()
    assert isinstance(waits.check(view(machine(), api), Values()), Drift)
    kind = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole"}
    api.put({**kind, "metadata": {"name": "system:kube-controller-manager"}})
    assert waits.check(view(machine(), api), Values()) == Ok()
    assert isinstance(all_steps()["control-plane/ready"].check(view(machine(), api), Values()), Drift)


def annotation(host: FakeHost) -> str:
    value: str = yaml_text.load(host.files[MANIFEST].data)["metadata"]["annotations"][
        restarts.INPUTS_ANNOTATION
    ]
    return value


# --- etcd's data ------------------------------------------------------------------------------------------


def test_foreign_etcd_data_is_not_touched() -> None:
    host = machine()
    host.dirs |= {"/var/lib/etcd": Dir(0o700), "/var/lib/etcd/member": Dir(0o700)}
    found = all_steps()["etcd/data-dir"].check(view(host), Values())
    assert isinstance(found, Blocked) and found.reason == "KB_ETCD_DATA"
    host.files["/etc/kubernetes/manifests/etcd.yaml"] = File(b"ours")
    assert all_steps()["etcd/data-dir"].check(view(host), Values()) == Ok()


@pytest.mark.parametrize(
    ("present", "undo"),
    [(False, RemoveTree("/var/lib/etcd")), (True, EmptyTree("/var/lib/etcd"))],
)
def test_undoing_the_etcd_manifest_removes_the_etcd_data(present: bool, undo: object) -> None:
    host = machine()
    if present:
        host.dirs["/var/lib/etcd"] = Dir(0o700)
    assert undo in all_steps()["etcd/manifest"].undo(view(host))


# --- readiness --------------------------------------------------------------------------------------------


def mirror(inputs: str) -> dict[str, object]:
    meta = {"name": "kube-apiserver-cp-1", "namespace": "kube-system"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {**meta, "annotations": {restarts.INPUTS_ANNOTATION: inputs}},
    }


def ready_machine() -> FakeHost:
    host = machine()
    contract.converges(all_steps()["control-plane/kube-apiserver"], host)
    return host


@pytest.mark.parametrize(
    ("running", "expected"),
    [
        (None, None),
        ("same", None),
        ("0" * 32, "the API server still runs with its old manifest"),
    ],
)
def test_the_api_server_is_not_ready_while_its_mirror_pod_is_outdated(
    running: str | None, expected: str | None
) -> None:
    host, api = ready_machine(), FakeApi()
    if running:
        api.put(mirror(annotation(host) if running == "same" else running))
    assert ApiServerReady("cp-1").unmet_reason(view(host, api), Values()) == expected


NEW, OLD = "a" * 32, "b" * 32
"""The hashes by which the kubelet identifies the API server pod of each manifest."""


@pytest.mark.parametrize(
    ("pod", "process", "is_ready"),
    [(NEW, NEW, True), (NEW, OLD, False), ("", NEW, True), ("", OLD, False)],
)
def test_a_process_of_the_old_manifest_is_not_mistaken_for_the_new_one(
    pod: str, process: str, is_ready: bool
) -> None:
    """The kubelet replaces the old mirror pod with the new one while the old process still responds."""
    host, api = ready_machine(), FakeApi()
    if pod:
        new = mirror(annotation(host))
        new["metadata"]["annotations"]["kubernetes.io/config.hash"] = pod  # type: ignore[index]
        api.put(new)
    command = yaml_text.load(host.read(restarts.API_SERVER) or b"")["spec"]["containers"][0]["command"]
    command += ["--v=2"] if process == OLD else []
    host.process_table[7] = Process(7, "kube-apiserver", f"/kubepods-pod{process}.slice/x", tuple(command))
    assert (ApiServerReady("cp-1").unmet_reason(view(host, api), Values()) is None) == is_ready


def test_an_old_mirror_pod_is_ignored_after_the_api_server_was_stopped() -> None:
    """After an etcd repair, the old mirror pod remains until the kubelet reaches the API.

    The kubelet may need a different address for that.
    """
    host, api = ready_machine(), FakeApi(mirror("0" * 32))
    assert ApiServerReady("cp-1", was_stopped=True).unmet_reason(view(host, api), Values()) is None


def test_an_unready_api_server_reports_the_observed_error() -> None:
    api = FakeApi()
    api.unavailable = "connection refused"
    assert ApiServerReady("cp-1").unmet_reason(view(ready_machine(), api), Values()) == "connection refused"


def test_forbidden_access_to_pods_does_not_delay_readiness() -> None:
    class Raises(FakeApi):
        def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> None:
            raise ApiAccessDenied("not allowed", status=403)

    assert ApiServerReady("cp-1").unmet_reason(view(ready_machine(), Raises()), Values()) is None


def test_the_timeout_explanation_shows_the_latest_logs() -> None:
    host = FakeHost("cp-1")
    host.journals["kubelet.service"] = ["failed to pull"]
    log = "/var/log/pods/kube-system_kube-apiserver-cp-1_abc/kube-apiserver"
    host.write(f"{log}/2.log", b"2026-11-20T21:43:01.1Z stderr F old\n")
    host.write(
        f"{log}/10.log", b"2026-11-20T21:43:01.1Z stderr F one\n2026-11-20T21:43:02.1Z stderr F last words\n"
    )
    told = ApiServerReady("cp-1").explain(view(host))
    assert "kube-apiserver:\none\nlast words" in told
    assert "kubelet:\nfailed to pull" in told and "old" not in told


def test_logs_of_another_machines_pod_are_ignored() -> None:
    host = FakeHost("cp-1")
    host.write("/var/log/pods/kube-system_etcd-cp-10_abc/etcd/0.log", b"t stderr F theirs\n")
    assert pod_logs.tail_log(host, "cp-1", "etcd") == ""


def test_the_haproxy_pod_depends_on_the_rendered_config_and_not_on_the_file() -> None:
    step = all_steps()["load-balancer/manifest"]
    assert isinstance(step, EnsureStaticPod) and haproxy.BASE_CONFIG not in step.pod.inputs
    other = dataclasses.replace(NODE, timeout_scale=NODE.timeout_scale + 2)
    assert haproxy.pod(SPEC, other, step.pod.image) != step.pod
    assert "load-balancer/servers" in step.requires
    assert "load-balancer/config" in all_steps()["load-balancer/servers"].requires


def test_haproxy_keeps_the_longer_timeouts_of_an_earlier_run() -> None:
    host, slow = machine(), dataclasses.replace(NODE, timeout_scale=3)
    patient = haproxy.steps(SPEC, slow, BACKENDS, CATALOG)[:3]
    for step in patient:
        contract.converges(step, host)
    assert b"timeout check 3s" in host.files[haproxy.CONFIG].data
    assert [all_steps()[step.id].check(view(host), Values()) for step in patient] == [Ok()] * 3
    del host.files[haproxy.BASE_CONFIG]
    for step in patient:
        all_steps()[step.id].apply(Target(host, NoApi()), Values())
    assert b"timeout check 1s" in host.files[haproxy.CONFIG].data


def test_adding_servers_that_are_not_listed_yet_is_left_to_the_timer() -> None:
    backends = [("cp-1", "192.0.2.11", 6443), ("cp-2", "192.0.2.12", 6443), ("cp-3", "192.0.2.13", 6443)]
    there = ("192.0.2.13:6443",)
    assert haproxy.render_servers(NODE, backends, there).split()[1::4] == [*there, "192.0.2.11:6443"]
    worker = dataclasses.replace(NODE, name="w-1", role="worker")
    assert haproxy.render_servers(worker, backends, there).split() == ["server", *there * 2]
    assert haproxy.render_servers(worker, backends).count("server ") == 3


def test_a_machine_that_lists_only_dead_servers_is_given_the_live_ones() -> None:
    worker, gone = dataclasses.replace(NODE, name="w-1", role="worker"), "192.0.2.9:6443"
    backends = [("cp-1", "192.0.2.11", 6443), ("cp-2", "192.0.2.12", 6443)]
    told = haproxy.render_servers(worker, backends, (gone,)).split()[1::3]
    assert told == [gone, "192.0.2.11:6443", "192.0.2.12:6443"]


def test_servers_found_by_the_timer_survive_a_new_base_config() -> None:
    host, step = machine(), all_steps()["load-balancer/servers"]
    base = haproxy.config(SPEC, NODE).encode()
    found = b"    server 192.0.2.12:6443 192.0.2.12:6443 backup\n    server 192.0.2.11:6443 192.0.2.11:6443\n"
    host.files[haproxy.CONFIG] = File(base + found)
    assert step.check(view(host), Values()) == Ok()
    host.files[haproxy.CONFIG] = File(b"# another base\n" + found)
    assert isinstance(step.check(view(host), Values()), Drift)
    step.apply(Target(host, NoApi()), Values())
    assert host.files[haproxy.CONFIG].data == base + found
