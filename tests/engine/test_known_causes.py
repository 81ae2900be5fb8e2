"""What a failure is blamed on: each fault is named by its own log, and nothing by a healthy machine's."""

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

from kubeboot import errors
from kubeboot.config import cri
from kubeboot.engine import diagnosis
from kubeboot.engine.diagnosis import FailedWait
from kubeboot.engine.execute import RunContext, wait_for
from kubeboot.engine.known_causes import CAUSES, Cause
from kubeboot.engine.step import Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, DamagedImage, Image, Listener, Mount
from kubeboot.kube.clients.api import NoApi, Object
from kubeboot.pki.profiles import PKI_DIRECTORY, Profile
from tests.config import support as config_support
from tests.every import every
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.pki import authority, leaf

GOLDEN = Path(__file__).parents[1] / "golden"
NOW = 1_795_230_000.0
HEALTHY = [line.split("\t") for line in (GOLDEN / "log-healthy.txt").read_text().splitlines()]
"""Source and text of what machines log that start well, if slowly."""


@dataclasses.dataclass(frozen=True)
class Fault:
    """A cause, the component that logs it (`-`: the condition itself, `event`: a DaemonSet's), its words."""

    id: str
    source: str
    text: str


FAULTS = [Fault(*line.split("\t")) for line in (GOLDEN / "log-lines.txt").read_text().splitlines()]
EVERYTHING = FailedWait(f"{' '.join(diagnosis.COMPONENTS)} to be well", "not yet", seconds=120.0)
NAMESPACES = {"kube-flannel": "kube-flannel", "envoy": "projectcontour"}
CRASHING = "pod envoy-cp-1: back-off 40s restarting failed container=envoy pod=envoy-cp-1_projectcontour(1)"
"""What the wait for an addon says of a container in CrashLoopBackOff."""


def _active(name: str) -> Callable[[FakeHost], None]:
    def do(host: FakeHost) -> None:
        host.write(f"/etc/systemd/system/{name}", b"[Service]\nExecStart=/bin/true\n")
        host.daemon_reload()
        host.start(name)

    return do


def _set(**state: object) -> Callable[[FakeHost], None]:
    return lambda host: vars(host).update(state)


def _certificates(authority_age: float) -> Callable[[FakeHost], None]:
    """The API server's certificate is not valid yet; the authority was made so many days ago."""

    def do(host: FakeHost) -> None:
        now = datetime.datetime.fromtimestamp(NOW, datetime.UTC)
        signer = authority(at=now - datetime.timedelta(days=authority_age))
        early = leaf(Profile("x"), signer, now + datetime.timedelta(days=1))
        host.write(f"{PKI_DIRECTORY}/ca.crt", signer.certificate)
        host.write(f"{PKI_DIRECTORY}/apiserver.crt", early.certificate)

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
"""What else the fault leaves on its machine, where the cause looks at that."""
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
    "cni-subnet": lambda host: host.write("/run/flannel/subnet.env", b""),
    "cni": lambda host: host.write("/etc/cni/net.d/10-flannel.conflist", b"{}"),
    **dict.fromkeys(
        ("cgroup-driver", "cri", "runtime-hangs"),
        lambda host: host.write(cri.RECORD, b"unix:///run/cri-dockerd.sock"),
    ),
}
"""What contradicts a cause; the other ones are contradicted by a machine without a fault."""


class Machine(FakeHost):
    """One of a cluster, with the cluster's events."""

    def __init__(self) -> None:
        super().__init__(facts=dataclasses.replace(FakeHost().known_facts, clock=NOW))
        self.api = FakeApi()


def event(text: str, age: float = 5.0, reason: str = "FailedCreate", name: str = "kube-proxy") -> Object:
    """What a controller said of a DaemonSet so many seconds ago."""
    about = {"kind": "DaemonSet", "namespace": "kube-system", "name": name}
    meta = {"name": f"{name}.{age}.{reason}", "namespace": "kube-system"}
    said = {"reason": reason, "message": text, "lastTimestamp": _timestamp(NOW - age)}
    return {"apiVersion": "v1", "kind": "Event", "metadata": meta, "involvedObject": about, **said}


def machine(*lines: tuple[str, str], age: float = 5.0, runs: bool = False) -> Machine:
    """One whose components said (source, text) so many seconds ago; `runs`: all of them run now."""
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
    """A machine with that fault beside what every machine logs, and a wait that failed on it."""
    said = [] if fault.source == "-" else [(fault.source, fault.text)]
    host = machine(*HEALTHY, *said, **how)  # type: ignore[arg-type]
    MADE.get(fault.id, lambda host: None)(host)
    last = {"-": fault.text, "envoy": CRASHING}.get(fault.source, EVERYTHING.last)
    return host, dataclasses.replace(EVERYTHING, last=last)


class Remembering:
    """A pattern that has searched each line once."""

    def __init__(self, pattern: re.Pattern[str]) -> None:
        self.search = functools.cache(pattern.search)


@pytest.fixture(autouse=True, scope="module")
def once() -> Iterator[None]:
    """Every machine here logs the same lines: no cause looks at one of them again."""
    causes = [dataclasses.replace(cause, pattern=Remembering(cause.pattern)) for cause in CAUSES]  # type: ignore[arg-type]
    with mock.patch.object(diagnosis, "CAUSES", causes):
        yield


def named(host: FakeHost, wait: FailedWait) -> str | None:
    found = diagnosis.diagnose(host, wait, host.api if isinstance(host, Machine) else None)
    return found.cause.id if found else None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_a_fault_is_named_by_its_own_log_and_no_other_cause_is(fault: Fault) -> None:
    """Every cause is asked about every log here: the first that holds for a line is the only one."""
    assert named(*broken(fault)) == fault.id


def test_every_cause_has_one_name_and_a_fault_that_shows_it() -> None:
    assert set(collections.Counter(cause.id for cause in CAUSES).values()) == {1}
    assert {cause.id for cause in CAUSES} == {fault.id for fault in FAULTS}


@pytest.mark.parametrize("runs", [True, False])
@every("row", HEALTHY, ids=lambda row: row[1][:60])
def test_what_healthy_machines_log_names_nothing(row: list[str], runs: bool) -> None:
    assert named(machine((row[0], row[1]), runs=runs), EVERYTHING) is None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_what_was_logged_before_the_wait_is_no_evidence(fault: Fault) -> None:
    if fault.source != "-":
        assert named(*broken(fault, age=600.0)) is None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_what_a_component_logged_that_has_run_since_is_no_evidence(fault: Fault) -> None:
    if fault.source not in ("-", "event"):
        assert named(*broken(fault, age=60.0, runs=True)) is None


@every("fault", FAULTS, ids=lambda fault: f"{fault.id}-{fault.source}")
def test_a_component_that_the_wait_is_not_about_is_no_witness(fault: Fault) -> None:
    host, _ = broken(fault)
    if fault.source in diagnosis.COMPONENTS:
        assert named(host, FailedWait("the moon to rise", "not yet", seconds=120.0)) is None


@every("id", [cause.id for cause in CAUSES if cause.is_still_true])
def test_what_the_machine_contradicts_is_not_named(id: str) -> None:
    for fault in (fault for fault in FAULTS if fault.id == id):
        said = [] if fault.source == "-" else [(fault.source, fault.text)]
        host = machine(*said)
        PUT_RIGHT.get(id, lambda host: None)(host)
        wait = dataclasses.replace(EVERYTHING, last=fault.text) if fault.source == "-" else EVERYTHING
        assert named(host, wait) != id, "nothing is wrong here any more"


def test_the_pod_that_the_kubelet_complains_of_must_matter() -> None:
    text = '"Error syncing pod, skipping" err="ErrImagePull" pod="kube-system/{}-1" podUID="1"'
    wait = FailedWait(
        "the API server to be ready", "https://192.0.2.11:6443 does not answer: refused", seconds=60.0
    )
    assert named(machine(("kubelet", text.format("kube-apiserver"))), wait) == "image"
    assert named(machine(("kubelet", text.format("coredns"))), wait) is None


@pytest.mark.parametrize("namespace", ["kube-system", "kube-flannel"])
def test_the_missing_pod_network_is_no_cause_of_a_wait_for_a_configmap(namespace: str) -> None:
    text = "Container runtime network not ready: NetworkPluginNotReady: cni plugin not initialized"
    last = "it does not exist yet"
    wait = FailedWait(f"ConfigMap kube-root-ca.crt in {namespace}", last, seconds=120.0)
    assert named(machine(("kubelet", text)), wait) is None
    assert named(machine(("kubelet", text)), FailedWait("cp-1 to be Ready", last, seconds=120.0)) == "cni"


def test_a_container_that_has_just_started_again_is_judged_by_how_it_ended() -> None:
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


def test_pods_that_a_webhook_prevents_are_explained_by_the_events_of_their_daemonset() -> None:
    host = machine()
    host.api.put(event(WEBHOOK, 400.0))
    found = diagnosis.diagnose(host, ROLLOUT, host.api)
    assert found is not None and found.cause.id == "webhook"
    assert "seen in the events of DaemonSet kube-system/kube-proxy: " in str(found)
    assert "images.example.org" in str(found)


def test_a_failure_is_over_when_its_object_has_made_progress() -> None:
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
def test_objects_that_a_wait_names_count_too(last: str, id: str | None) -> None:
    host = machine()
    host.api.put(event(WEBHOOK, name="speaker"))
    assert named(host, FailedWait("metallb to work", last, seconds=60)) == id


@dataclasses.dataclass(frozen=True)
class Never:
    """What never comes about."""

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


def test_any_wait_that_ends_tells_the_cause_with_its_witness_and_the_fix() -> None:
    error = _waited(
        machine(("etcd", "member 8211f1d0f64f3269 has already been bootstrapped")), "etcd:\nits end"
    )
    assert "waited 0s for etcd to answer: not there yet" in str(error)
    assert (error.output or "").startswith(
        "etcd:\nits end\nlikely cause: this machine's etcd data is missing"
    )
    assert "seen in etcd: member 8211f1d0f64f3269" in (error.output or "")
    assert (error.hint or "").startswith("run kubeboot reset, then join again")


@every("cause", CAUSES, ids=lambda cause: cause.id)
def test_a_hint_asks_for_one_more_run_and_not_for_two(cause: Cause) -> None:
    assert "again" in cause.hint
    assert not re.search(
        "run the same (init or join|command) again: .*run the same command again", cause.hint
    )


def test_without_a_known_cause_the_last_words_are_all_there_is() -> None:
    error = _waited(machine(*HEALTHY), "something new")
    assert error.output == "something new" and "see the lines above" in (error.hint or "")


def test_what_the_condition_says_itself_counts() -> None:
    host = FakeHost()
    host.free = 0
    assert "a disk is full" in (_waited(host, "ENOSPC").output or "")


def test_a_machine_that_is_gone_still_leaves_what_the_condition_said() -> None:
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


@pytest.mark.parametrize("state", ["it does not answer", "it does not respond"])
def test_a_server_without_a_response_concerns_the_path_to_the_api(state: str) -> None:
    wait = FailedWait("the Node to register", state)
    assert all(wait.concerns(component) for component in ("etcd", "kube-apiserver", "haproxy"))
