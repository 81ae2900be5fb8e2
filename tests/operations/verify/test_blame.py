"""The ring of probes finds the broken Node in a cluster of any size, at a linear cost."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from kubeboot.base.errors import Symptom
from kubeboot.operations.doctor import symptoms
from kubeboot.operations.doctor.examination import Diagnosis
from kubeboot.operations.verify import blame, hops
from kubeboot.operations.verify.model import Check, Endpoint, Probe, Result
from kubeboot.operations.verify.pods import Pair
from kubeboot.operations.verify.survey import Node
from kubeboot.preflight.model import Finding

FAULTS: dict[str, Callable[[Probe, str], bool]] = {
    "isolated": lambda probe, node: (probe.source.node == node) != (probe.target == node),
    "no forwarding": lambda probe, node: node in (probe.source.node, probe.target),
    "outgoing": lambda probe, node: probe.source.node == node != probe.target,
    "incoming UDP": lambda probe, node: probe.target == node != probe.source.node and probe.kind == "udp",
    "IPv6": lambda probe, node: probe.target == node and ":" in probe.address,
}


def probes(size: int) -> list[Probe]:
    def pod(node: int, number: int) -> Endpoint:
        return Endpoint(
            f"pod-{number}", (f"10.244.{node}.{number}", f"fd00:{node}::{number}"), 80, f"n{node}"
        )

    ring = [Pair(Node(f"n{node}", ()), pod(node, 2), pod(node, 3)) for node in range(size)]
    return list(hops.between_pods(ring, knows_tunnel=True))


def blamed(size: int, fails: Callable[[Probe], bool]) -> set[str]:
    outcomes = blame.judge({each: "lost" * fails(each) for each in probes(size)})
    return {each.node for each in outcomes if each.result is Result.FAILED}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("size", [3, 4, 9, 10, 25])
def test_only_the_broken_nodes_are_blamed(size: int, fault: str) -> None:
    broken = {f"n{each}" for each in random.Random(fault).sample(range(size), 1 + size // 9)}  # noqa: S311
    assert blamed(size, lambda probe: any(FAULTS[fault](probe, node) for node in broken)) == broken


@pytest.mark.parametrize("size", [2, 3, 9])
def test_a_broken_link_names_both_of_its_ends(size: int) -> None:
    ends = {"n0", f"n{size // 2}"}
    assert blamed(size, lambda probe: {probe.source.node, probe.target} == ends) == ends


def test_of_two_nodes_the_one_that_fails_locally_is_blamed() -> None:
    assert blamed(2, lambda probe: FAULTS["no forwarding"](probe, "n1")) == {"n1"}


def test_the_number_of_probes_grows_linearly() -> None:
    assert len(probes(100)) == 10 * len(probes(10))


def test_a_cause_must_be_an_error_that_concerns_the_check_and_the_node() -> None:
    right = Finding("Hung-kube-proxy", "", "", host="n1")
    others = (
        Finding("Hung-kube-proxy", "", "", host="n2"),
        Finding("EtcdSize", "", "", host="n1"),
        Finding("PacketRules", "", "", "warning", "n1"),
    )
    assert symptoms.explaining([Symptom(Check.SERVICE, ("n1",))], Diagnosis((*others, right), 0)) == (right,)
