"""Every command names a cause that `doctor` can find, and words a guess as one."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.engine import known_causes
from kubeboot.host.model import Chain
from kubeboot.operations.doctor import symptoms
from kubeboot.operations.verify.model import Check
from tests.fakes.datacentre.centre import DataCentre, Result
from tests.fakes.datacentre.clusters import created
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
NODES = "cp-1 w-1"
GUESS = "the cause is unknown"


@pytest.fixture
def centre() -> DataCentre:
    return created(NODES).centre


def run(centre: DataCentre, command: str) -> Result:
    """Run `init` or `join` on its machine, and any other command from the workstation."""
    if command == "init":
        return centre.run("init", on="cp-1")
    if command == "join":
        line = centre.run("token create --print-join-command", on="cp-1").require_success().out
        return centre.run(line.partition("kubeboot ")[2], on="w-1")
    return centre.run(f"{command} --config {centre.config(NODES)}")


def errors_of_doctor(centre: DataCentre, on: str = "") -> dict[str, Any]:
    result = centre.run("doctor -o json", on=on) if on else run(centre, "doctor -o json")
    found = json.loads(result.out)["findings"]
    return {each["name"]: each for each in found if each["level"] == "error" and not each["cause"]}


def register_again(centre: DataCentre, name: str) -> None:
    """Replace a Node by a new one, as `kubectl delete node` and a restart of its kubelet do."""
    for machine in NODES.split():
        centre[machine].shows_flannel = True
    store = centre.cluster_of("cp-1")
    node = store.get("nodes", name)
    store.put("nodes", {**node, "metadata": {**node["metadata"], "annotations": {}}})
    centre.wait(30)


@pytest.mark.parametrize(
    ("name", "repair"), [("cp-1", "init"), ("w-1", "join"), ("w-1", "up"), long("cp-1", "up")]
)
def test_a_node_that_has_registered_again_is_named_and_repaired(
    centre: DataCentre, name: str, repair: str
) -> None:
    register_again(centre, name)
    found = errors_of_doctor(centre, "" if repair == "up" else "cp-1")
    assert list(found) == [f"FlannelNode-{name}"]
    assert f"kubeboot {repair}" in found[f"FlannelNode-{name}"]["hint"]
    run(centre, repair).require_success()
    assert not errors_of_doctor(centre)


def test_pods_outside_the_range_of_their_node_are_named(centre: DataCentre) -> None:
    meta = {"name": "shop", "namespace": "default"}
    spec = {"nodeName": "w-1", "containers": [{"name": "shop", "image": "shop"}]}
    centre["w-1"].stop("kubelet.service")
    centre.cluster_of("cp-1").ensure("v1", "Pod", meta, spec=spec, status={"podIP": "10.244.9.7"})
    assert "default/shop (10.244.9.7)" in errors_of_doctor(centre, "cp-1")["PodRange-w-1"]["message"]


@dataclasses.dataclass(frozen=True)
class Fault:
    """A fault, the words that name it, and the commands that it stops."""

    seed: Callable[[DataCentre], object]
    words: str
    commands: str


def _drop(centre: DataCentre, *chains: str) -> None:
    centre["w-1"].chains += [Chain("ip", "filter", "FORWARD", "forward", "drop")]
    centre["w-1"].chains += [Chain("ip", "filter", each) for each in chains]


def _stop_control_plane(centre: DataCentre) -> None:
    centre["cp-1"].remove("/etc/kubernetes/manifests/etcd.yaml")
    centre.wait(60)


FAULTS = {
    "policy": Fault(_drop, "policy of the chain ip filter FORWARD", "join|up|verify"),
    "ufw": Fault(
        lambda c: _drop(c, "ufw-user-input"),
        "sudo ufw route prepend allow from 10.244.0.0/16",
        "join|up|verify",
    ),
    "new Node": Fault(
        lambda c: register_again(c, "cp-1"), "lacks flannel's annotations", "verify|up --limit w-1"
    ),
    "etcd": Fault(
        _stop_control_plane, "etcd.yaml is missing", "upgrade apply 1.37 --yes|addon enable metrics-server"
    ),
}


@pytest.mark.parametrize(
    ("fault", "command"),
    [(name, each) for name, fault in FAULTS.items() for each in fault.commands.split("|")],
)
def test_a_command_names_what_doctor_knows(centre: DataCentre, fault: str, command: str) -> None:
    FAULTS[fault].seed(centre)
    result = run(centre, command)
    assert result.code, result.text
    assert FAULTS[fault].words in result.text
    assert GUESS not in result.text and "8472 between" not in result.text


@pytest.mark.parametrize("command", ["join", "up", "verify"])
def test_a_firewall_between_the_machines_is_only_a_guess(centre: DataCentre, command: str) -> None:
    centre["w-1"].blocked_ports.add(8472)
    text = run(centre, command).text
    assert GUESS in text and "may block" in text and "8472" in text
    assert "cause:" not in text


def test_the_json_result_has_the_causes(centre: DataCentre) -> None:
    _drop(centre)
    result = run(centre, "up -o json").events[-1]
    assert [(each["name"], each["host"]) for each in result["causes"]] == [("Dropped-forward", "w-1")]


def test_an_unrelated_error_is_not_called_the_cause(centre: DataCentre) -> None:
    add_broken_api(centre)
    centre["w-1"].blocked_ports.add(8472)
    text = run(centre, "up").text
    assert "APIService-v1.example.org, which may be unrelated" in text and "cause:" not in text


def add_broken_api(centre: DataCentre) -> None:
    centre.cluster_of("cp-1").ensure(
        "apiregistration.k8s.io/v1",
        "APIService",
        {"name": "v1.example.org"},
        spec={"service": {"namespace": "shop", "name": "api"}},
        status={"conditions": [{"type": "Available", "status": "False", "message": "no endpoints"}]},
    )


def test_verify_does_not_promise_to_remove_a_namespace_that_cannot_be_deleted(centre: DataCentre) -> None:
    add_broken_api(centre)
    for _ in range(2):
        start = centre.now
        text = centre.run("verify", on="cp-1").require_success().text
        assert "kubectl delete apiservice v1.example.org" in text and "the next" not in text
        assert centre.now - start < 30


def test_a_webhook_with_a_bad_certificate_is_not_called_silent() -> None:
    failed = 'failed calling webhook "a.example.org": failed to call webhook: Post "https://a.b.svc:443/": '
    assert (
        "caBundle" in known_causes.of_webhook(f"{failed}tls: failed to verify certificate: x509: unknown").fix
    )
    assert "start the webhook" in known_causes.of_webhook(f"{failed}no endpoints available").fix


def test_every_check_of_verify_has_findings() -> None:
    assert set(Check) <= symptoms.FINDINGS.keys()
