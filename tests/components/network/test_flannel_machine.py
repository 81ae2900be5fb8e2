"""The steps that keep flannel's CNI configuration and the MTU correct on a running machine."""

from __future__ import annotations

import json
import random

import pytest

from kubeboot.components.network import cni_config, flannel, pod_mtu
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.step import Check, Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Link
from kubeboot.kube.clients.api import NoApi
from kubeboot.preflight import other_clusters
from kubeboot.preflight.model import PreflightContext
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
OWN = json.loads(cni_config.content(FakeHost()))
CHAINED = {**OWN, "plugins": [*OWN["plugins"], {"type": "istio-cni"}]}


@pytest.fixture
def host() -> FakeHost:
    machine = FakeHost()
    machine.write(cni_config.SUBNET_FILE, flannel.subnet_env("10.244.0.0/16", "10.244.0.0/24", 1450).encode())
    return machine


def run(step: Step, host: FakeHost) -> Check:
    target = Target(host, NoApi())
    if isinstance(result := step.check(target.view, Values()), Drift):
        step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    return result


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (CHAINED, CHAINED),
        ({**OWN, "cniVersion": "1.0.0"},) * 2,
        ({**CHAINED, "name": "other"}, CHAINED),
        ({"plugins": [1]}, OWN),
        ([], OWN),
        (None, OWN),
    ],
)
def test_the_file_is_repaired_and_chained_plugins_stay(host: FakeHost, before: object, after: object) -> None:
    if before is not None:
        host.write(cni_config.PATH, json.dumps(before).encode())
    assert (run(cni_config.file_step(NODE), host) == Ok()) == (before == after)
    assert json.loads(host.files[cni_config.PATH].data) == after
    assert before is None or json.dumps(before).encode() in [file.data for file in host.files.values()]


def test_the_link_of_an_earlier_version_becomes_a_file(host: FakeHost) -> None:
    host.write(cni_config.SAVED, json.dumps(CHAINED).encode())
    host.symlink(cni_config.PATH, cni_config.SAVED)
    run(cni_config.file_step(NODE), host)
    assert json.loads(host.files[cni_config.PATH].data) == CHAINED and not host.symlinks


def test_no_file_is_written_before_flannel_runs() -> None:
    assert run(cni_config.file_step(NODE), FakeHost()) == Ok()


@pytest.mark.parametrize("plugin", ["multus", "multus-shim", "flannel", "calico"])
def test_preflight_accepts_a_file_that_builds_on_flannel(host: FakeHost, plugin: str) -> None:
    host.write("/etc/cni/net.d/00-first.conf", json.dumps({"type": plugin}).encode())
    context = PreflightContext(ClusterSpec(), NODE, host.facts(), host, is_managed=True)
    assert bool(list(other_clusters.cni(context))) == (plugin == "calico")


def test_all_links_follow_any_sequence_of_settings_and_interface_mtus(host: FakeHost) -> None:
    draw = random.Random(7)  # noqa: S311
    masters = {"flannel.1": "", "cni0": "", "veth1": "cni0", "veth2": "docker0", "flannel-v6.1": ""}
    host.link_table |= {name: Link(name, mtu=1500, master=master) for name, master in masters.items()}
    for _ in range(30):
        setting, interface = draw.choice((None, 1280, 1350)), draw.choice((1400, 1500, 9000))
        host.set_mtu("eth0", interface)
        run(pod_mtu.step(ClusterSpec(networking=Networking(mtu=setting)), NODE), host)
        mtu = json.loads(flannel.net_conf("10.244.0.0/16", setting))["Backend"].get("MTU", interface) - 50
        assert [host.link_table[name].mtu for name in masters] == [
            mtu,
            mtu,
            mtu,
            1500,
            min(mtu, interface - 70),
        ]
        assert b"FLANNEL_MTU=%d\n" % mtu in host.files[cni_config.SUBNET_FILE].data


@pytest.mark.parametrize("other", [{"pod_network": "none"}, {"pod_subnet": "fd00::/56"}])
def test_an_mtu_that_cannot_apply_is_refused(other: dict[str, str]) -> None:
    problems = all_rules.check(ClusterSpec(networking=Networking(mtu=1200, **other)))
    assert ("networking", "mtu") in [problem.path for problem in problems]


@pytest.mark.parametrize(("before", "after"), [(1500, 1500), (1350, 1450)])
def test_a_bridge_without_pods_may_have_the_kernels_default_mtu(
    host: FakeHost, before: int, after: int
) -> None:
    host.link_table["cni0"] = Link("cni0", mtu=before)
    run(pod_mtu.step(ClusterSpec(), NODE), host)
    assert host.link_table["cni0"].mtu == after
