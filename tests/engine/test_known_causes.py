"""Failure diagnosis: each fault is identified from its log, and a healthy machine's logs match no cause."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import functools
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.config import cri
from kubeboot.engine import diagnosis
from kubeboot.engine.diagnosis import FailedWait
from kubeboot.engine.execute import RunContext, wait_for
from kubeboot.engine.known_causes import CAUSES, Cause
from kubeboot.engine.step import Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, DamagedImage, Image, Listener, Mount, Process
from kubeboot.kube.clients.api import NoApi, Object
from kubeboot.pki.profiles import Profile
from tests.config import support as config_support
from tests.every import every
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.pki import authority, leaf

GOLDEN = Path(__file__).parents[1] / "golden"
NOW = 1_795_230_000.0
HEALTHY = [line.split("\t") for line in (GOLDEN / "log-healthy.txt").read_text().splitlines()]
"""The source and text of log lines from machines that start successfully, although slowly."""


@dataclasses.dataclass(frozen=True)
class Fault:
    """A cause, the component that logs it, and the logged text.

    The source `-` is the wait condition itself, and `event` is an event of a DaemonSet.
    """

    id: str
    source: str
    text: str


FAULTS = [Fault(*line.split("\t")) for line in (GOLDEN / "log-lines.txt").read_text().splitlines()]
EVERYTHING = FailedWait(f"{' '.join(diagnosis.COMPONENTS)} to be well", "not yet", seconds=120.0)
NAMESPACES = {"kube-flannel": "kube-flannel", "envoy": "projectcontour"}
CRASHING = "pod envoy-cp-1: back-off 40s restarting failed container=envoy pod=envoy-cp-1_projectcontour(1)"
"""The message that the wait for an addon reports for a container in CrashLoopBackOff."""


def _active(name: str) -> Callable[[FakeHost], None]:
    def do(host: FakeHost) -> None:
        host.write(f"/etc/systemd/system/{name}", b"[Service]\nExecStart=/bin/true\n")
        host.daemon_reload()
        host.start(name)

    return do


def _set(**state: object) -> Callable[[FakeHost], None]:
    return lambda host: vars(host).update(state)


def _certificates(authority_age: float) -> Callable[[FakeHost], None]:
    """Return a setup that writes a not yet valid API server certificate and a CA of this age in days."""

    def do(host: FakeHost) -> None:
        now = datetime.datetime.fromtimestamp(NOW, datetime.UTC)
        signer = authority(at=now - datetime.timedelta(days=authority_age))
        early = leaf(Profile("x"), signer, now + datetime.timedelta(days=1))
        host.write(f"{PKI_DIR}/ca.crt", signer.certificate)
        host.write(f"{PKI_DIR}/apiserver.crt", early.certificate)

    return do


def _arm64(host: FakeHost) -> None:
    host.known_facts = dataclasses.replace(host.known_facts, arch="arm64")


MADE: Mapping[str, Callable[[FakeHost], None]] = {
    "address-bits": _arm64,
    "damaged-program": _set(damaged=[DamagedImage("etcd:3.7", "sha256:1", ("usr/local/bin/etcd",))]),
    "early": _certificates(9),
    "disk-pressure": _set(free=1 << 30),
    "etcd-disk": _set(free=0),
    "space": _set(free=0),
    "etcd-slow": _set(sync=1.5),
    "exec": _set(mount_table=[Mount("a", "/", "ext4"), Mount("b", "/usr/local", "ext4", ("rw", "noexec"))]),
    "fapolicyd": _active("fapolicyd.service"),
    "port": _set(listener_table=[Listener("tcp", "::", port) for port in (6443, 8443, 10250)]),
}
"""The machine state that a fault also leaves behind, for causes that check that state."""
REGISTRY = "registry.k8s.io"
PUT_RIGHT: Mapping[str, Callable[[FakeHost], None]] = {
    "early": _certificates(-9),
    "swap": lambda host: host.write("/proc/swaps", b"Filename\tType\tSize\tUsed\tPriority\n"),
    "containerd-down": _active("containerd.service"),
    "kubelet-silent": _active("kubelet.service"),
    "missing-file": lambda host: [
        host.write(path, b"")
        for path in (
            "/etc/kubernetes/pki/ca.crt",
            "/etc/kubernetes/scheduler.conf",
            "/usr/local/bin/kubelet",
            "/opt/cni/bin/bridge",
        )
    ],
    "module": lambda host: host.load_module("br_netfilter"),
    "image": lambda host: host.image_table.update(
        {name: Image(name, "") for name in (f"{REGISTRY}/etcd:3.7.3-0", f"{REGISTRY}/kube-proxy:v1.37.1")}
    ),
    "cilium-agent": lambda host: host.process_table.update({7: Process(7, "cilium-agent")}),
    "cni-subnet": lambda host: host.write("/run/flannel/subnet.env", b""),
    "cni": lambda host: host.write("/etc/cni/net.d/10-flannel.conflist", b"{}"),
    **dict.fromkeys(
        ("cgroup-driver", "containerd-files", "cri", "runtime-hangs"),
        lambda host: host.write(cri.RECORD, b"unix:///run/cri-dockerd.sock"),
    ),
}
"""The machine state that rules out a cause. A machine without faults rules out the remaining causes."""


class Machine(FakeHost):
    """A fake machine, together with its cluster's API for events."""

    def __init__(self) -> None:
        super().__init__(facts=dataclasses.replace(FakeHost().known_facts, clock=NOW))
        self.api = FakeApi()


def event(text: str, age: float = 5.0, reason: str = "FailedCreate", name: str = "kube-proxy") -> Object:
    """Return an event that a controller recorded for a DaemonSet `age` seconds ago."""
    about = {"kind": "DaemonSet", "namespace": "kube-system", "name": name}
    meta = {"name": f"{name}.{age}.{reason}", "namespace": "kube-system"}
    said = {"reason": reason, "message": text, "lastTimestamp": _timestamp(NOW - age)}
    return {"apiVersion": "v1", "kind": "Event", "metadata": meta, "involvedObject": about, **said}


def machine(*lines: tuple[str, str], age: float = 5.0, runs: bool = False) -> Machine:
    """Return a machine whose components logged the (source, text) lines `age` seconds ago.

    With `runs`, all of the components are running now.
    """
    host = Machine()
    for unit in ("kubelet", "containerd") if runs else ():
        _active(f"{unit}.service")(host)
    logs = collections.defaultdict(list)
    for source, text in lines:
        if source in ("kubelet", "containerd"):
            host.journals.setdefault(f"{source}.service", []).append(text)
            host.ages[text] = age
        elif source == "event":
            host.api.put(event(text, age))
        else:
            logs[source].append(f"{_timestamp(NOW - age)} stderr F {text}\n")
            host.container_table[source] = Container(source, "image", source, pid=7 if runs else 0)
    for source, texts in logs.items():
        namespace = NAMESPACES.get(source, "kube-system")
        host.write(f"/var/log/pods/{namespace}_{source}-cp-1_1/{source}/0.log", "".join(texts).encode())
    return host


def _timestamp(seconds: float) -> str:
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat().replace("+00:00", "Z")


def broken(fault: Fault, **how: float) -> tuple[Machine, FailedWait]:
    """Return a machine that logs the fault in addition to the normal lines, and a wait that failed on it."""
    said = [] if fault.source == "-" else [(fault.source, fault.text)]
    host = machine(*HEALTHY, *said, **how)  # type: ignore[arg-type]
    MADE.get(fault.id, lambda host: None)(host)
    last = {"-": fault.text, "envoy": CRASHING}.get(fault.source, EVERYTHING.last)
    return host, dataclasses.replace(EVERYTHING, last=last)


class Remembering:
    """A regular expression that caches its search result for each line."""

    def __init__(self, pattern: re.Pattern[str]) -> None:
        self.search = functools.cache(pattern.search)


@pytest.fixture(autouse=True, scope="module")
def once() -> Iterator[None]:
    """Cache the matches of each cause, because every machine in this module logs the same lines."""
    causes = [dataclasses.replace(cause) for cause in CAUSES]
    for cause in causes:
        vars(cause)["pattern"] = Remembering(cause.pattern)
    with mock.patch.object(diagnosis, "CAUSES", causes):
        yield


def named(host: FakeHost, wait: FailedWait) -> str | None:
    found = diagnosis.diagnose(host, wait, host.api if isinstance(host, Machine) else None)
    return found.cause.id if found else None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_a_fault_is_diagnosed_from_its_log_as_its_own_cause_and_no_other(fault: Fault) -> None:
    """Every cause is checked against every log. The first cause that matches a line is the only result."""
    assert named(*broken(fault)) == fault.id


def test_every_cause_has_a_unique_id_and_a_sample_fault() -> None:
    assert set(collections.Counter(cause.id for cause in CAUSES).values()) == {1}
    assert {cause.id for cause in CAUSES} == {fault.id for fault in FAULTS}


@pytest.mark.parametrize("runs", [True, False])
@every("row", HEALTHY, ids=lambda row: row[1][:60])
def test_log_lines_of_healthy_machines_match_no_cause(row: list[str], runs: bool) -> None:
    assert named(machine((row[0], row[1]), runs=runs), EVERYTHING) is None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_lines_logged_before_the_wait_are_ignored(fault: Fault) -> None:
    if fault.source != "-":
        assert named(*broken(fault, age=600.0)) is None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_old_lines_of_a_component_that_has_been_running_since_are_ignored(fault: Fault) -> None:
    if fault.source not in ("-", "event"):
        assert named(*broken(fault, age=60.0, runs=True)) is None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_components_unrelated_to_the_wait_are_ignored(fault: Fault) -> None:
    host, _ = broken(fault)
    if fault.source in diagnosis.COMPONENTS:
        assert named(host, FailedWait("the moon to rise", "not yet", seconds=120.0)) is None


@every("id", [cause.id for cause in CAUSES if cause.is_still_true])
def test_a_cause_that_the_machines_state_contradicts_is_not_reported(id: str) -> None:
    for fault in (fault for fault in FAULTS if fault.id == id):
        said = [] if fault.source == "-" else [(fault.source, fault.text)]
        host = machine(*said)
        PUT_RIGHT.get(id, lambda host: None)(host)
        wait = dataclasses.replace(EVERYTHING, last=fault.text) if fault.source == "-" else EVERYTHING
        assert named(host, wait) != id, "nothing is wrong here any more"


def test_a_kubelet_error_about_a_pod_counts_only_if_the_wait_concerns_that_pod() -> None:
    text = '"Error syncing pod, skipping" err="ErrImagePull" pod="kube-system/{}-1" podUID="1"'
    wait = FailedWait(
        "the API server to be ready", "https://192.0.2.11:6443 does not answer: refused", seconds=60.0
    )
    assert named(machine(("kubelet", text.format("kube-apiserver"))), wait) == "image"
    assert named(machine(("kubelet", text.format("coredns"))), wait) is None


@pytest.mark.parametrize("namespace", ["kube-system", "kube-flannel"])
def test_a_missing_pod_network_is_not_blamed_for_a_wait_for_a_configmap(namespace: str) -> None:
    text = "Container runtime network not ready: NetworkPluginNotReady: cni plugin not initialized"
    last = "it does not exist yet"
    wait = FailedWait(f"ConfigMap kube-root-ca.crt in {namespace}", last, seconds=120.0)
    assert named(machine(("kubelet", text)), wait) is None
    assert named(machine(("kubelet", text)), FailedWait("cp-1 to be Ready", last, seconds=120.0)) == "cni"


def test_a_container_that_has_just_restarted_is_diagnosed_from_its_previous_log() -> None:
    host = machine(("etcd", "walpb: crc mismatch"), runs=True)
    host.write("/var/log/pods/kube-system_etcd-cp-1_1/etcd/1.log", b"")
    assert named(host, EVERYTHING) == "etcd-corrupt"


WEBHOOK = (
    'Error creating: Internal error occurred: failed calling webhook "images.example.org": failed to call '
    'webhook: Post "https://kube-dns.kube-system.svc:53/check?timeout=2s": context deadline exceeded'
)
ROLLOUT = FailedWait(
    "kube-proxy and flannel to be replaced on every Node", "kube-proxy: 0 of 1 pods are replaced", seconds=600
)


def test_pods_that_a_webhook_blocks_are_diagnosed_from_the_events_of_their_daemonset() -> None:
    host = machine()
    host.api.put(event(WEBHOOK, 400.0))
    found = diagnosis.diagnose(host, ROLLOUT, host.api)
    assert found is not None and found.cause.id == "webhook"
    assert "seen in the events of DaemonSet kube-system/kube-proxy: " in str(found)
    assert "images.example.org" in str(found)


def test_a_failure_event_is_ignored_after_its_object_has_made_progress() -> None:
    host = machine()
    host.api.put(event(WEBHOOK, 400.0))
    host.api.put(event("Created pod: kube-proxy-x7k2p", 300.0, "SuccessfulCreate"))
    assert named(host, ROLLOUT) is None
    host.api.put(event(WEBHOOK, 200.0))
    assert named(host, ROLLOUT) == "webhook"


@pytest.mark.parametrize(
    ("last", "id"),
    [("DaemonSet kube-system/speaker: 0 of 1 pods are available", "webhook"), ("no answer yet", None)],
)
def test_events_of_objects_named_in_the_waits_last_message_are_considered(last: str, id: str | None) -> None:
    host = machine()
    host.api.put(event(WEBHOOK, name="speaker"))
    assert named(host, FailedWait("metallb to work", last, seconds=60)) == id


@dataclasses.dataclass(frozen=True)
class Never:
    """A condition that is never met."""

    says: str = ""
    sentence: str = "etcd to answer"
    deadline: float = 0.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return "not there yet"

    def explain(self, view: View) -> str:
        return self.says


def _waited(host: FakeHost, says: str = "") -> errors.TimedOut:
    step = Step(id="a", title="A", on="cp-1")
    with pytest.raises(errors.TimedOut) as caught:
        wait_for(
            step,
            Never(says),
            Target(host, NoApi()),
            RunContext(values=Values(), emit=lambda e: None, stop=threading.Event()),
        )
    return caught.value


def test_a_wait_that_times_out_reports_the_cause_its_evidence_and_the_fix() -> None:
    error = _waited(
        machine(("etcd", "member 8211f1d0f64f3269 has already been bootstrapped")), "etcd:\nits end"
    )
    assert "waited 0s for etcd to answer: not there yet" in str(error)
    assert (error.output or "").startswith(
        "etcd:\nits end\nlikely cause: this machine's etcd data is missing"
    )
    assert "seen in etcd: member 8211f1d0f64f3269" in (error.output or "")
    assert (error.hint or "").startswith("run `kubeboot up`, or the machine's join command")


@every("cause", CAUSES, ids=lambda cause: cause.id)
def test_a_hint_asks_for_a_rerun_exactly_once(cause: Cause) -> None:
    assert "again" in cause.hint
    assert not re.search(
        "run the same (init or join|command) again: .*run the same command again", cause.hint
    )


def test_without_a_known_cause_only_the_conditions_explanation_is_shown() -> None:
    error = _waited(machine(*HEALTHY), "something new")
    assert error.output == "something new" and error.symptoms


def test_the_conditions_own_explanation_is_used_as_evidence() -> None:
    host = FakeHost()
    host.free = 0
    assert "a disk is full" in (_waited(host, "ENOSPC").output or "")


def test_the_conditions_explanation_is_diagnosed_even_if_the_machine_is_unreachable() -> None:
    host = FakeHost()
    host.unreachable = True
    assert named(host, FailedWait("x", "not yet", "no space left on device")) == "space"


def test_the_registry_that_the_fix_for_plain_http_describes_is_valid() -> None:
    fix = next(cause.fix for cause in CAUSES if cause.id == "image-http").partition(", or")[0]
    text = fix.replace("HOST:PORT", "registry.lan:5000")
    loaded = config_support.load(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{text}\n")
    assert loaded.spec.registries[0].server == "http://registry.lan:5000"


@pytest.mark.parametrize(("id", "fix"), [("apparmor", "apparmor-parser"), ("selinux", "container-selinux")])
def test_a_fix_names_the_package_of_the_machines_distribution(id: str, fix: str) -> None:
    host, wait = broken(next(fault for fault in FAULTS if fault.id == id))
    host.known_facts = dataclasses.replace(host.known_facts, os_ids=("suse",), commands=frozenset({"zypper"}))
    found = diagnosis.diagnose(host, wait)
    assert found is not None and found.cause.hint.startswith(f"zypper install {fix}; ")


def test_a_server_without_a_response_concerns_the_path_to_the_api() -> None:
    wait = FailedWait("the Node to register", "timed out", is_unanswered=True)
    assert all(wait.concerns(component) for component in ("etcd", "kube-apiserver", "haproxy"))
