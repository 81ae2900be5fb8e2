"""An operator updates kubeboot from commit ce20b4fd, and then the versions that it pinned, under requests.

The cluster is dual-stack and has a virtual IP. Its CNI file is a symlink, and its kubeconfigs refer to files.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from lablib import build, lock, machine_share

from kubeboot.artifacts.bundle import Bundle
from kubeboot.components.network import cni_config
from tests.e2e.support import earlier
from tests.e2e.support.earlier import OLD_PATCH, PATIENT
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import items, versions
from tests.e2e.support.pod_network import DROP_LARGE_PACKETS, findings, use_name_server
from tests.e2e.support.traffic import delete_written, in_use
from tests.e2e.support.upgrading import NEW
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, ipv6=True),
]

CONFIG = f"""{earlier.HEAD}
networking: {{podSubnet: '10.244.0.0/16,fd00:244::/56', serviceSubnet: '10.96.0.0/12,fd00:96::/112'}}
etcd: {{extraArgs: [{{name: quota-backend-bytes, value: "4294967296"}}]}}
"""
"""The earlier `init` and `join` put the etcd flag at different positions in the manifest."""
LOCKED = lock.load()


@pytest.fixture(scope="module")
def old_bundle() -> Path:
    return earlier.own_bundle(earlier.BEFORE_NEW_PINS)


def running(lab: Lab) -> set[str]:
    """Return the images of all pods and the container runtime versions of all Nodes."""
    found = items(lab["cp-1"], "pods,nodes", "-A")
    images = {each["image"] for item in found for each in item["spec"].get("containers", ())}
    return images | {
        item["status"]["nodeInfo"]["containerRuntimeVersion"] for item in found if item["kind"] == "Node"
    }


def test_the_earlier_kubeboot_creates_the_cluster(lab: Lab, old_bundle: Path) -> None:
    use_name_server(lab, lab["cp-1"])
    earlier.share_bundle(lab, old_bundle)
    for machine in lab.machines:
        earlier.install(machine, earlier.BEFORE_NEW_PINS, CONFIG)
    own = ("--config", earlier.CONFIG, *PATIENT)
    virtual = lab["cp-1"].address.rpartition(".")[0] + ".100"
    done = lab["cp-1"].run(*earlier.KUBEBOOT, "init", "--upload-certs", "--virtual-ip", virtual, *own)
    worker, control_plane = (line.split() for line in done.out.splitlines()[:2])
    for machine in lab.machines[1:]:
        command = worker if machine.role == "worker" else control_plane
        machine.run(*earlier.KUBEBOOT, *command[command.index("join") :], *own)
    assert set(versions(lab).values()) == {OLD_PATCH}


def test_up_and_init_replace_files_but_no_version_etcd_or_api_server(lab: Lab, old_bundle: Path) -> None:
    planes = [machine for machine in lab.machines if machine.role == "control_plane"]

    def state() -> object:
        return running(lab), [machine.run("pidof", "etcd", "kube-apiserver").out for machine in planes]

    before = state()
    lab["worker-1"].run("sh", "-c", "echo '[debug]' >>/etc/containerd/config.toml")
    output = kubeboot(lab, "up", "--bundle", str(old_bundle)).err.splitlines()
    warnings = [line for line in output if "overwrites" in line or "edited" in line.lower()]
    assert len(warnings) == 1 and "/etc/containerd/conf.d" in warnings[0], "\n".join(warnings)
    assert {m.run("stat", "-c", "%F", cni_config.PATH).out for m in lab.machines} == {"regular file\n"}
    for machine in planes:
        assert "client-key-data" in machine.run("cat", "/etc/kubernetes/scheduler.conf").out
        machine.run("kubeboot", "init", "--config", "-", stdin=earlier.HEAD.encode())
    kubeboot(lab, "plan", "--bundle", str(old_bundle))
    machine_share.give_bundle(lab.name, old_bundle)  # doctor needs a bundle with the running version.
    await_health(*lab.machines)
    machine_share.give_bundle(lab.name, build.build())
    assert state() == before


def test_up_installs_the_new_pins_without_a_failed_request(lab: Lab, old_bundle: Path, place: Path) -> None:
    bundle = earlier.with_new_pins(old_bundle, place)
    web_image = Bundle(bundle).catalog().image("httpd")  # the earlier bundle has a different image
    for machine in lab.machines:
        machine.run(
            "ctr", "-n", "k8s.io", "images", "import", "-", stdin=b"".join(Bundle(bundle).image(web_image))
        )
    with in_use(lab) as (web, api):
        kubeboot(lab, "up", "--bundle", str(bundle))
    pinned = {LOCKED.images[name].name for name in ("flannel", "haproxy", "keepalived")}
    assert running(lab) >= {*pinned, f"containerd://{LOCKED.executables['containerd'].version[1:]}"}
    assert set(versions(lab).values()) == {OLD_PATCH}
    assert len(web.good) > 100 and web.failed == []
    assert api.gap < 5


def test_upgrade_installs_the_new_patch_release_without_a_failed_request(lab: Lab) -> None:
    delete_written(lab["cp-1"])
    with in_use(lab) as (web, api):
        kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW}
    assert len(web.good) > 100 and web.failed == []
    assert api.gap < 5
    kubeboot(lab, "plan")
    await_health(lab["cp-1"])


def test_the_mtu_allows_for_both_ip_families_and_follows_the_interface(lab: Lab, cp: Machine) -> None:
    assert "PacketSize" not in findings(cp)
    lab["worker-1"].run("nft", "-f", "-", stdin=DROP_LARGE_PACKETS)
    assert "{mtu: 1330}" in findings(cp)["PacketSize"]["hint"]
    for machine in lab.machines:
        interface = machine.run("ip", "-o", "address", "show", "to", machine.address).out.split()[1]
        machine.run("ip", "link", "set", interface, "mtu", "1400")
    assert "Drift-node/mtu" in findings(cp)
    kubeboot(lab, "up")
    await_health(*lab.machines)
