"""Five machines boot with Debian's cloud-init and the user data of `kubeboot cloud-init`.

The first control plane boots last. SSH only prepares the machines' images, and inspects the result.
"""

from __future__ import annotations

import contextlib
import ipaddress
import subprocess
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.components.cluster import identity
from kubeboot.components.network import metadata_block
from kubeboot.components.node.first_boot import DIRECTORY, UNIT, UNIT_FILE
from kubeboot.kube.clients import client
from tests.e2e.support import adoption, debian_packages, metadata_service, power
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, members
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=2, debian=(debian_packages.RELEASE,)),
]

ROLES = {
    "worker-1": "worker",
    "cp-2": "control-plane",
    "worker-2": "worker",
    "cp-3": "control-plane",
    "cp-1": "first-control-plane",
}
SEED = "/var/lib/cloud/seed/nocloud"
ONLY_THE_SEED = b"""\
datasource_list: [NoCloud]
network: {config: disabled}
growpart: {mode: "off"}
resize_rootfs: false
preserve_hostname: true
ssh_deletekeys: false
ssh_genkeytypes: [ed25519]
locale: false
users: []
"""
"""cloud-init contacts no metadata address, and leaves the lab's network, disks and logins alone."""
DISABLED = "/etc/cloud/cloud-init.disabled"
PROXMOX_USER_DATA = b"#cloud-config\nhostname: worker-2\nbootcmd: [touch /run/platform-user-data]\n"


def seed_file(machine: Machine) -> str:
    """worker-2 gets kubeboot's file as on Proxmox, where the platform writes the user data."""
    return f"{SEED}/{'vendor' if machine.name == 'worker-2' else 'user'}-data"


def journal(machine: Machine) -> str:
    return machine.run("journalctl", "--boot", "--output=cat", "--unit", UNIT).out


def exists(machine: Machine, path: str) -> bool:
    return machine.run("test", "-e", path, check=False).code == 0


def has_block(machine: Machine) -> bool:
    return f"{metadata_service.address(machine)} unreachable" in machine.run("ip", "rule").out


def ready_nodes(kubeconfig: Path) -> set[str]:
    api = client.from_kubeconfig(kubeconfig.read_bytes())
    with contextlib.closing(api), contextlib.suppress(errors.Unreachable):
        return {
            node["metadata"]["name"]
            for node in api.list("v1", "Node")
            if any((c["type"], c["status"]) == ("Ready", "True") for c in node["status"]["conditions"])
        }
    return set()


def switch_off(lab: Lab, *names: str) -> None:
    for name in names:
        power.power(lab, lab[name], "kill")


def test_the_user_data_is_written_before_any_machine_runs_kubeboot(lab: Lab, place: Path) -> None:
    address = ipaddress.ip_network(f"{lab['cp-1'].address}/24", strict=False)[200]
    networking = {"metadataAddresses": [metadata_service.address(lab["cp-1"])]}
    config = adoption.write_config(place / "cluster.yml", networking=networking)
    flags = (f"--virtual-ip={address}", f"--to={place}", f"--config={config}", "--timeout-scale=3")
    kubeboot(lab, "cloud-init", *flags, inventory=None)
    assert [path.stem for path in place.glob("*.yaml") if "PRIVATE KEY" in path.read_text()] == [
        ROLES["cp-1"]
    ]


def test_cloud_init_accepts_the_user_data(lab: Lab, place: Path, tmp_path: Path) -> None:
    packages = debian_packages.Apt.of(lab["cp-1"], tmp_path).download("cloud-init")
    for name, role in ROLES.items():
        machine = lab[name]
        machine.put(DISABLED, b"")
        machine.put("/etc/cloud/cloud.cfg.d/99_lab.cfg", ONLY_THE_SEED)
        machine.put(f"{SEED}/meta-data", f"instance-id: {name}\n".encode())
        machine.put(f"{SEED}/user-data", PROXMOX_USER_DATA)
        machine.put(seed_file(machine), (place / f"{role}.yaml").read_bytes())
        debian_packages.install_files(machine, packages)
        machine.run("rm", "-f", "/etc/cloud/cloud.cfg.d/90_dpkg.cfg")  # the package's list of data sources
        machine.run("cloud-init", "schema", "--config-file", seed_file(machine))
        sources = machine.run("sh", "-c", "grep -rh ^datasource_list /etc/cloud | sort -u").out
        assert sources == "datasource_list: [NoCloud]\n"
        machine.run("rm", DISABLED)
        assert not exists(machine, DIRECTORY)


def test_machines_that_boot_first_say_why_they_wait(lab: Lab) -> None:
    *early, _ = ROLES
    switch_off(lab, *ROLES)
    power.boot(lab, *early)
    cause = "for the cluster: cannot reach a cluster"
    eventually("all joins to wait", 180, lambda: all(cause in journal(lab[name]) for name in early), every=3)
    assert all(has_block(lab[name]) for name in early)


def test_a_waiting_machine_continues_after_a_power_loss(lab: Lab) -> None:
    switch_off(lab, "worker-2")
    power.boot(lab, "worker-2")
    eventually("the unit", 120, lambda: lab["worker-2"].host.unit(UNIT).active == "active", every=2)


def test_all_nodes_become_ready_after_the_first_control_plane_boots(lab: Lab, place: Path) -> None:
    power.boot(lab, "cp-1")
    eventually("five Ready Nodes", 540, lambda: ready_nodes(place / "admin.conf") == set(ROLES), every=5)


def test_the_units_finish_and_the_cluster_is_healthy(lab: Lab, cp: Machine) -> None:
    token = f"{DIRECTORY}/token"
    eventually("the units", 300, lambda: not any(exists(each, token) for each in lab.machines), every=3)
    assert members(cp) == {"cp-1": True, "cp-2": True, "cp-3": True}
    assert len({machine.run("cat", identity.PATH).out for machine in lab.machines}) == 1
    assert exists(lab["worker-2"], "/run/platform-user-data")
    await_health(cp)


def test_pods_cannot_read_the_user_data_even_after_a_power_loss(lab: Lab, cp: Machine) -> None:
    """worker-2 has booted a second time, and a firewall's reload removes all its nftables tables."""
    assert all(map(has_block, lab.machines))
    lab["worker-2"].run("nft", "flush", "ruleset")
    metadata_service.require_block(cp, lab["worker-2"])


def test_init_finds_the_ca_key_on_a_machine_that_booted_without_the_block(cp: Machine) -> None:
    cp.run("systemctl", "disable", "--now", metadata_block.UNIT)
    cp.run("rm", metadata_block.UNIT_FILE, metadata_block.SCRIPT)
    assert not has_block(cp)
    assert "the user data has the CA key" in cp.run("kubeboot", "init").err
    assert has_block(cp)


def test_no_log_contains_a_secret(lab: Lab, place: Path) -> None:
    token, key, ca_key = ((place / name).read_text() for name in ("token", "certificate-key", "ca.key"))
    secrets = (token.strip().partition(".")[2], key.strip(), ca_key.splitlines()[1])
    patterns = "\n".join(secrets).encode()
    for machine in lab.machines:
        assert "DataSourceNoCloud" in machine.run("cat", "/run/cloud-init/result.json").out
        machine.run("sh", "-c", "journalctl --output=export >/var/log/journal.txt")
        found = machine.run("grep", "-rlFf-", "/var/log", DIRECTORY, SEED, stdin=patterns)
        assert found.out.split() == [seed_file(machine)]
        logs = ("docker", "logs", power.container(lab, machine))
        console = subprocess.check_output(logs, stderr=subprocess.STDOUT, text=True)
        assert not any(secret in console for secret in secrets)


def test_the_unit_does_not_run_again_after_success_or_reset(lab: Lab) -> None:
    worker = lab["worker-1"]
    worker.run("systemctl", "start", UNIT)
    assert worker.run("systemctl", "show", "--value", "-pConditionResult", UNIT).out.strip() == "no"
    worker.run("kubeboot", "reset", "--yes")
    assert not has_block(worker) and not exists(worker, metadata_block.UNIT_FILE)
    switch_off(lab, worker.name)
    power.boot(lab, worker.name)
    worker.run("cloud-init", "status", "--wait")
    assert not any(exists(worker, path) for path in (DIRECTORY, UNIT_FILE, "/etc/kubernetes"))


def test_a_second_first_control_plane_does_not_create_another_cluster(lab: Lab, place: Path) -> None:
    machine = lab["worker-1"]
    machine.put(f"{SEED}/meta-data", b"instance-id: replacement\n")
    machine.put(f"{SEED}/user-data", (place / "first-control-plane.yaml").read_bytes())
    switch_off(lab, machine.name)
    power.boot(lab, machine.name)
    eventually("the refusal", 120, lambda: "this cluster already runs" in journal(machine), every=2)
    assert not exists(machine, "/etc/kubernetes")


def test_reset_removes_the_ca_that_came_with_the_user_data(cp: Machine) -> None:
    cp.run("kubeboot", "reset", "--yes", "--force")
    assert not any(exists(cp, path) for path in (DIRECTORY, UNIT_FILE, "/etc/kubernetes/pki/ca.key"))


def test_a_recreated_endpoint_finds_the_cluster_by_its_health_checks(cp: Machine, place: Path) -> None:
    for name in ("ca.crt", "ca.key"):
        cp.put(f"/etc/kubernetes/pki/{name}", (place / name).read_bytes())
    flags = ("--token-file=-", f"--control-plane-endpoint={cp.address}", "--timeout-scale=3")
    done = cp.run("kubeboot", "init", *flags, stdin=(place / "token").read_bytes(), check=False)
    assert done.code == 7 and "KB_CLUSTER_EXISTS" in done.err
    assert not exists(cp, "/etc/kubernetes/manifests")
