"""Common outages of whole clusters: `doctor` reports every fault once, and none of its consequences."""

from __future__ import annotations

import functools
import math
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import timeouts
from kubeboot.components.etcd import data
from kubeboot.components.optional_addons.apply import EnsureStorageClass
from kubeboot.engine import journal
from kubeboot.operations.doctor import drift, examination
from tests.fakes.datacentre.centre import KILLED, DataCentre, Disruptions
from tests.fakes.datacentre.clusters import created
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SMALL, LARGE, DEDICATED = "cp-1 w-1", "cp-1 cp-2 cp-3 w-1", "cp-1 e-1 lb-1 w-1"


def crash(name: str, machine: Machine) -> None:
    machine._backoff[name] = math.inf
    machine.end(machine.programs[name])


FAULTS: dict[str, Callable[[Machine], object]] = {
    "Unit-kubelet": lambda machine: machine.stop("kubelet.service"),
    "Unit-containerd": lambda machine: machine.stop("containerd.service"),
    "Etcd": functools.partial(crash, "etcd"),
    "APIServer": functools.partial(crash, "kube-apiserver"),
    "LoadBalancer": functools.partial(crash, "haproxy"),
    "NotExamined": Machine.power_off,
    "Unit-kubeboot-certificates": lambda machine: machine.stop("kubeboot-certificates.timer"),
    "File-etc-kubernetes-manifests-etcd.yaml": lambda m: m.remove("/etc/kubernetes/manifests/etcd.yaml"),
    "Drift-control-plane/kube-scheduler": lambda m: m.remove("/etc/kubernetes/manifests/kube-scheduler.yaml"),
}
"""Each fault, by the name of the finding that must report it."""
ON_WORKER = ("Unit-kubelet", "LoadBalancer", "NotExamined")
CASES = (
    *((SMALL, f"cp-1:{fault}") for fault in FAULTS),
    *((SMALL, f"w-1:{fault}") for fault in ON_WORKER),
    *((SMALL, f"cp-1:Etcd w-1:{fault}") for fault in ON_WORKER),
    *(long(SMALL, f"cp-1:LoadBalancer w-1:{fault}") for fault in ON_WORKER),
    *((LARGE, f"cp-2:{fault}") for fault in ("Etcd", "NotExamined")),
    *(long(LARGE, f"cp-2:{fault}") for fault in ("APIServer", "LoadBalancer")),
    *((DEDICATED, f"{name}:NotExamined") for name in ("e-1", "lb-1", "cp-1")),
    *((DEDICATED, fault) for fault in ("e-1:Etcd", "cp-1:APIServer", "lb-1:LoadBalancer")),
    (SMALL, "cp-1:Unit-containerd cp-1:Unit-kubelet"),
    (SMALL, "cp-1:APIServer cp-1:LoadBalancer"),
    (LARGE, "cp-2:Etcd cp-3:APIServer"),
    (LARGE, "cp-2:Etcd cp-3:Etcd"),
)


@built_once
def _created(machines: str) -> DataCentre:
    centre = created(machines).centre
    centre.write("cluster.yaml", Path(centre.directory, centre.config(machines)).read_text())
    return centre


def broken(machines: str, faults: str = "") -> DataCentre:
    centre = _created(machines)
    for name, fault in (each.split(":") for each in faults.split()):
        FAULTS[fault](centre[name])
    centre.wait(120)
    return centre


def errors(centre: DataCentre, on: str = "workstation") -> dict[str, Any]:
    """Return the errors by machine and name."""
    selection = "--config cluster.yaml" if on == "workstation" else ""
    findings = centre.run(f"doctor -o json {selection}", on=on).events[0]["findings"]
    real = (each for each in findings if each["level"] == "error")
    return {f"{each['host']}:{each['name']}": each for each in real if not each["cause"]}


@pytest.mark.parametrize(("machines", "faults"), CASES)
def test_the_errors_are_exactly_the_faults(machines: str, faults: str) -> None:
    has_lost_quorum = "e-1:NotExamined" in faults and "e-2" not in machines
    assert sorted(errors(broken(machines, faults))) == sorted(
        faults.split() + [":EtcdQuorum"] * has_lost_quorum
    )


@pytest.mark.parametrize(
    ("machines", "faults", "expected"),
    [
        (SMALL, "w-1:NotExamined", "cp-1:NodeReady-w-1"),
        (SMALL, "cp-1:Etcd", "w-1:Backend-192.0.2.11:6443"),
        (SMALL, "cp-1:LoadBalancer w-1:NotExamined", "cp-1:LoadBalancer cp-1:NodeReady-w-1"),
        (LARGE, "cp-2:NotExamined", "cp-1:NodeReady-cp-2"),
        (LARGE, "cp-2:NotExamined cp-3:NotExamined", "cp-1:EtcdLeader"),
        (DEDICATED, "e-1:Etcd", "cp-1:ExternalEtcd-192.0.2.12:2379"),
        (DEDICATED, "lb-1:LoadBalancer", "w-1:API"),
    ],
)
def test_a_machine_reports_the_first_cause_that_it_can_see(machines: str, faults: str, expected: str) -> None:
    assert sorted(errors(broken(machines, faults), expected.partition(":")[0])) == expected.split()


def test_text_and_json_list_the_consequences_below_their_cause() -> None:
    centre = broken(SMALL, "cp-1:Etcd")
    result = centre.run("doctor", on="cp-1")
    cause, _, consequences, *_, count = result.out.splitlines()
    names = [each["name"] for each in errors(centre, "cp-1")["cp-1:Etcd"]["consequences"]]
    assert names == ["API", "APIServer", "Backend-192.0.2.11:6443"]
    assert cause.startswith("[ERROR Etcd]") and consequences == f"    consequences: {', '.join(names)}"
    assert result.code == 1 and "1 error," in count
    listed = {each["name"]: each for each in centre.run("doctor -o json", on="cp-1").events[0]["findings"]}
    assert all(listed[name]["cause"] == {"name": "Etcd", "host": "cp-1"} for name in names)


@pytest.mark.parametrize("endpoint", ["192.0.2.99:6443", long("192.0.2.11:9443")])
def test_a_dead_endpoint_is_not_blamed_on_the_api_server(endpoint: str) -> None:
    centre = DataCentre()
    centre.run(f"init --control-plane-endpoint {endpoint}", on="cp-1")
    (error,) = errors(centre, "cp-1").values()
    assert error["name"] == "APIEndpoint" and endpoint in error["message"]
    assert error["hint"] in centre.run("token create", on="cp-1").err
    fix = error["hint"].rpartition("sudo kubeboot ")[2].replace("HOST:PORT", "192.0.2.11:8443")
    centre.run(fix, on="cp-1").require_success()
    assert errors(centre, "cp-1") == {}


def test_an_unresolvable_endpoint_is_a_fault_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    centre, name = DataCentre(), "api.site.test"
    centre.names[name] = centre["cp-1"].address
    centre.run(f"init --control-plane-endpoint {name}:8443", on="cp-1").require_success()
    connect = centre.connect

    def without_name(source: Machine, address: str, port: int) -> object:
        if address == name:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return connect(source, address, port)

    monkeypatch.setattr(centre, "connect", without_name)
    (error,) = errors(centre, "cp-1").values()
    assert f"getent hosts {name}" in error["hint"]
    assert f"getent hosts {name}" in centre.run("token create", on="cp-1").err
    crash("etcd", centre["cp-1"])
    assert sorted(errors(centre, "cp-1")) == ["cp-1:APIEndpointName", "cp-1:Etcd"]


@pytest.mark.parametrize(
    ("on", "lost", "finder"),
    [("workstation", "", "cp-1"), ("workstation", "cp-1", "cp-2"), ("cp-3", "", "cp-3")],
)
def test_the_objects_of_addons_are_compared_once_after_all_probes(
    monkeypatch: pytest.MonkeyPatch, on: str, lost: str, finder: str
) -> None:
    centre, calls = _with_edited_addon(), []
    if lost:
        centre[lost].power_off()
        centre.wait(120)
    probe, compare = examination._check_cluster, EnsureStorageClass.check
    monkeypatch.setattr(examination, "_check_cluster", lambda *a: (probe(*a), calls.append("probed"))[0])
    monkeypatch.setattr(EnsureStorageClass, "check", lambda *a: calls.append("compared") or compare(*a))
    found = [name for name in errors(centre, on) if ":Drift" in name]
    assert found == [f"{finder}:Drift-addons/local-path/storageclass-local-path"]
    assert calls[calls.index("compared") :] == ["compared"]


@built_once
def _with_edited_addon() -> DataCentre:
    centre = broken(LARGE)
    centre.run("addon enable local-path --config cluster.yaml").require_success()
    store = centre.cluster_of("cp-1")
    store.put("storageclasses", store.get("storageclasses", "local-path") | {"provisioner": "another"})
    return centre


@pytest.mark.parametrize("machines", [long(LARGE), DEDICATED])
def test_longer_timeouts_are_not_expected_in_the_files_of_any_machine(machines: str) -> None:
    centre = broken(machines)
    with timeouts.scaled_by(3):
        assert not errors(centre, "workstation")


def test_a_marker_that_the_script_has_renamed_is_not_damage() -> None:
    machine, first = broken(SMALL)["cp-1"], f"/var/lib/etcd/member/wal/{data.MARKER}"
    earlier = journal.Journal(machine)
    earlier.begin("init")
    earlier.record_written(first, journal.Version("0" * 64, 0o600))
    earlier.flush()
    machine.rename(first, f"{first}-1-2-3")
    machine.symlink(data.LINK, f"{first}-1-2-3")
    assert first in journal.read_written(machine)
    assert list(drift.by_journal(machine, "")) == []


@pytest.mark.parametrize(
    "lines",
    [
        "certs renew",
        "certs rotate-ca ca --yes --config cluster.yaml",
        "etcd snapshot save ./a.db; etcd snapshot restore ./a.db --yes",
    ],
)
def test_the_changes_of_a_command_are_not_damage(lines: str) -> None:
    centre = broken(SMALL)
    for line in lines.split(";"):
        centre.run(line, on="cp-1").require_success()
    assert [each for name in SMALL.split() for each in drift.by_journal(centre[name], "")] == []


@pytest.mark.parametrize("restarts", [3, 9])
def test_an_unfinished_change_is_not_drift_and_hides_no_damage(restarts: int) -> None:
    centre, line = broken(SMALL), "certs rotate-ca ca --yes --config cluster.yaml"
    assert centre.run(line, kill_after=Disruptions(restarts)).code == KILLED
    centre.wait()
    centre["w-1"].remove("/usr/local/bin/runc")
    assert list(errors(centre)) == ["w-1:File-usr-local-bin-runc"]


def test_a_new_configuration_with_other_input_files_is_not_a_manual_edit() -> None:
    centre = broken(SMALL)
    flags = {"oidc-issuer-url": "https://login.example.org", "oidc-client-id": "kubernetes"}
    config = centre.config("", apiServer={"extraArgs": [{"name": n, "value": v} for n, v in flags.items()]})
    assert "edited" not in centre.run(f"init --config {config}", on="cp-1").require_success().text
    assert "edited" not in centre.run("preflight", on="cp-1").text
