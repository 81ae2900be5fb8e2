"""An earlier dual-stack cluster, whose CNI file is a symlink and whose kubeconfigs refer to files."""

from __future__ import annotations

import pytest
from lablib import lock

from kubeboot.components.network import cni_config
from tests.e2e.support import earlier
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.workstation import kubeboot
from tests.e2e.test_shared_network import DROP_LARGE_PACKETS, findings, use_name_server

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, ipv6=True)]

DUAL_STACK = (
    "networking: {podSubnet: '10.244.0.0/16,fd00:244::/56', serviceSubnet: '10.96.0.0/12,fd00:96::/112'}"
)


def test_up_replaces_the_files_and_restarts_neither_etcd_nor_the_api_server(lab: Lab, cp: Machine) -> None:
    use_name_server(lab, cp)
    earlier.share_bundle(lab, lock.load())
    for machine in lab.machines:
        earlier.install(
            machine, earlier.BEFORE_NEW_PINS, earlier.NEWEST + (DUAL_STACK if machine == cp else "")
        )
    earlier.make_cluster(cp, lab["worker-1"])
    before = cp.run("pgrep", "-x", "etcd|kube-apiserver").out
    assert "edited" not in kubeboot(lab, "up").err
    await_health(*lab.machines, seconds=60)
    assert cp.run("pgrep", "-x", "etcd|kube-apiserver").out == before
    assert {m.run("stat", "-c", "%F", cni_config.PATH).out for m in lab.machines} == {"regular file\n"}
    assert "client-key-data" in cp.run("cat", "/etc/kubernetes/scheduler.conf").out


def test_packet_size_is_checked_for_both_ip_families_and_the_mtu_follows_the_interface(
    lab: Lab, cp: Machine
) -> None:
    assert "PacketSize" not in findings(cp)
    lab["worker-1"].run("nft", "-f", "-", stdin=DROP_LARGE_PACKETS)
    assert "{mtu: 1330}" in findings(cp)["PacketSize"]["hint"]
    for machine in lab.machines:
        interface = machine.run("ip", "-o", "address", "show", "to", machine.address).out.split()[1]
        machine.run("ip", "link", "set", interface, "mtu", "1400")
    assert "Drift-node/mtu" in findings(cp)
    kubeboot(lab, "up")
    await_health(*lab.machines, seconds=30)
