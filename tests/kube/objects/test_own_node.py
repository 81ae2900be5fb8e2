"""Finding a machine's own Node among clones, and the addresses that the machine keeps."""

from __future__ import annotations

import dataclasses
import subprocess
from importlib import resources
from pathlib import Path

import pytest

from kubeboot.base import clocks
from kubeboot.components.kubelet.certificate import CURRENT_LINK
from kubeboot.config.spec import ClusterSpec, Networking, NodeOptions
from kubeboot.host.model import Facts, Nic, parse_facts
from kubeboot.kube.objects import own_node
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki import build, pem, profiles
from kubeboot.plans import node_settings, settings
from kubeboot.preflight import joining
from kubeboot.preflight.model import ClusterToJoin, PreflightContext
from tests.fakes import tls
from tests.fakes.host import FakeHost

NODES = tuple(NodeInfo(f"w-{n}", "template", addresses=(f"192.0.2.{n}",)) for n in (1, 2, 3))
SECOND = Facts(
    "w-2", "template", nics=(Nic("eth0", ("192.0.2.2/24", "fd00::aa:bb/64", "fd00::2/64")),), joined=True
)


@pytest.mark.needs("linux")
def test_the_kubelet_certificate_identifies_the_node_and_its_key_stays_on_the_machine(tmp_path: Path) -> None:
    key, path = build.new_key("ECDSA-P256"), tmp_path / "current.pem"
    signed = build.certificate(
        profiles.kubelet_profile("w-3"), key.public_key(), tls.authority(), days=1, at=clocks.utc_now()
    )
    path.write_bytes(pem.encode_key(key) + signed + pem.encode_key(key))
    script = (
        resources.files("kubeboot.host").joinpath("probe.sh").read_text().replace(CURRENT_LINK, str(path))
    )
    output = subprocess.run(("sh", "-c", script), capture_output=True, check=True).stdout
    assert pem.encode_key(key).splitlines()[1] not in output
    machine = dataclasses.replace(SECOND, kubelet_certificate=parse_facts(output).kubelet_certificate)
    assert own_node.find(NODES, machine) == NODES[2]
    assert own_node.find(NODES[:2], machine) is None


def test_without_a_certificate_no_node_is_guessed() -> None:
    assert own_node.others(NODES, SECOND) == [NODES[0], NODES[2]]
    assert own_node.find(NODES, dataclasses.replace(SECOND, nics=())) == NODES[1]
    assert own_node.find(NODES, dataclasses.replace(SECOND, nics=(), hostname="renamed")) is None


def test_a_clone_that_has_its_own_node_does_not_stop_later_runs() -> None:
    node = node_settings.derive(ClusterSpec(), SECOND, "worker")
    for peers, level in ((NODES, "warning"), (NODES[:1], "error")):
        context = PreflightContext(ClusterSpec(), node, SECOND, FakeHost(), cluster=ClusterToJoin(peers))
        assert [finding.level for finding in joining.machine_ids(context)] == [level]


def test_a_node_keeps_the_ipv6_address_that_it_reports() -> None:
    ranges = Networking(pod_subnet="10.244.0.0/16,fd00:244::/56", service_subnet="10.96.0.0/12,fd00:96::/112")
    existing = settings.ExistingNode("w-2", "worker", NodeOptions(), ("192.0.2.2", "fd00::2"))
    _, node = settings.resolve_machine(
        ClusterSpec(networking=ranges), settings.Machine(SECOND, "worker", existing)
    )
    assert (node.address, node.ipv6_address) == ("192.0.2.2", "fd00::2")
