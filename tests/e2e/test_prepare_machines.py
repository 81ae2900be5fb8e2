"""An operator receives machines that are not as kubeboot expects them.

Preflight finds every fault on cp-3, and its fixes work. cp-2 has a strict umask and either iptables backend.
The other machines lack nftables, kmod and openssl, and form a cluster after kubeboot has installed these
packages. Later, the operator installs containerd and Docker on the workers, and then removes the cluster.
Finally, the README's command runs on cp-2 and cp-3, which resemble rented servers.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.support import minimal_image, nat, runtimes
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.first_command import Site, use_public_default_route
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, snapshot
from tests.e2e.support.kube import kubectl, nodes
from tests.e2e.support.minimal_image import HOLD_LOCK, IS_WAITING, REMOVED, REPOSITORY, SOURCE, installed
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.preflight_faults import DETACH_FILES, NOT_RUN, USUAL, Fault, faults, findings
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.workloads import run_pod
from tests.e2e.support.workstation import kubeboot
from tests.every import every

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=2, debian=(RELEASE,)),
]

RULES = "nft -s list ruleset; for t in ip ip6; do ${t}tables-legacy-save; done 2>/dev/null | grep -- -A"
EMPTY_CHAIN = re.compile(r"^\tchain \S+ \{\n(\t\ttype .*policy accept;\n)?\t\}\n", re.MULTILINE)
"""iptables creates its built-in chains on first use and never removes them."""
NESTED_DOCKER = b'{"storage-driver": "vfs", "iptables": false, "bip": "172.29.0.1/24"}'
PODMAN = "/etc/cni/net.d/87-podman.conflist"


def picture(machine: Machine) -> dict[str, str]:
    """Return a snapshot of the machine, plus its nftables and legacy iptables rules."""
    rules = machine.run("sh", "-c", RULES, check=False).out
    return {**snapshot(machine), "rules": EMPTY_CHAIN.sub("", rules)}


def test_preflight_passes_a_clean_machine(lab: Lab) -> None:
    machine = lab["cp-3"]
    before = snapshot(machine)
    assert set(findings(machine)) <= USUAL
    assert difference(before, snapshot(machine)) == []


def test_preflight_finds_each_fault_and_its_printed_fix_removes_it(lab: Lab, tmp_path: Path) -> None:
    machine = lab["cp-3"]
    machine.run("sh", "-ec", DETACH_FILES)
    minimal_image.add_repository(tmp_path, machine)
    seeded = faults()
    assert len({fault.finding for fault in seeded}) == len(seeded) >= 60

    @every("fault", seeded, ids=lambda fault: fault.finding)
    def follow(fault: Fault) -> None:
        with fault.seeded_on(machine):
            found = findings(machine, *fault.arguments)
            assert fault.finding in found
            if fault.finding not in NOT_RUN:
                left = fault.follow(found[fault.finding]["hint"], machine)
                assert fault.finding not in left
                assert {name for name in left if left[name]["level"] == "error"} <= {*found, *USUAL}

    follow()
    assert set(findings(machine)) <= USUAL, "every fault was taken back"


@pytest.mark.parametrize(("umask", "iptables"), [("077", "nft"), ("027", "legacy")])
def test_init_succeeds_and_reset_restores_the_original_machine(lab: Lab, umask: str, iptables: str) -> None:
    cp = lab["cp-2"]
    made = [f"/etc/kubernetes/{name}" for name in ("haproxy", "manifests", "pki")] + [
        "/usr/local/lib/kubeboot"
    ]
    for tool in ("iptables", "ip6tables"):
        cp.run("update-alternatives", "--set", tool, f"/usr/sbin/{tool}-{iptables}")
        cp.run(tool, "--list", "--numeric")  # the first use by any program creates the lock file
    before = picture(cp)
    cp.run("sh", "-c", f"umask {umask}; exec kubeboot init --single")
    assert set(cp.run("stat", "-c", "%a", *made).out.split()) == {"755"}

    cp.run("chmod", "700", made[0])
    cp.run("chmod", "777", made[-1])
    cp.run("kubeboot", "init", "--single")
    assert set(cp.run("stat", "-c", "%a", *made).out.split()) == {"755"}

    container = {"name": "web", "ports": [{"containerPort": 80, "hostPort": 8088}]}
    assert "created" in run_pod(cp, "web", "--override-type=strategic", containers=[container])
    fetch = ("curl", "-sf", "--max-time", "5", f"http://{cp.address}:8088/")
    eventually("the pod to answer on its host port", 120, lambda: cp.run(*fetch, check=False).code == 0)
    cp.run("kubeboot", "reset", "--yes", "--force")
    assert difference(before, picture(cp)) == []


def test_without_the_flag_the_findings_suggest_apt_and_the_flag(lab: Lab, cp: Machine, place: Path) -> None:
    minimal_image.strip(place, cp, lab["worker-1"], lab["worker-2"])
    before = snapshot(cp)
    refused = cp.run("kubeboot", "init", check=False)
    assert refused.code == 3
    for package in REMOVED:
        assert f"apt-get install {package}; or run init, join or up with --install-packages" in refused.err
    shown = cp.run("kubeboot", "init", "--install-packages", "--dry-run")
    assert "apt-get install kmod nftables openssl" in shown.out
    assert difference(before, snapshot(cp)) == []


def test_a_broken_repository_is_a_clear_error_and_installs_nothing(cp: Machine) -> None:
    before = installed(cp)
    cp.put("/etc/apt/sources.list", SOURCE.replace(REPOSITORY, "/srv/nowhere").encode())
    failed = cp.run("kubeboot", "init", "--install-packages", check=False)
    cp.put("/etc/apt/sources.list", SOURCE.encode())
    assert failed.code == 1 and "KB_PACKAGES" in failed.err, failed.err
    assert (
        "apt-get could not install kmod nftables openssl: E: Failed to fetch file:/srv/nowhere" in failed.err
    )
    assert installed(cp) == before
    cp.run("test", "!", "-e", "/var/lib/kubeboot")


def test_init_waits_for_the_dpkg_lock_installs_the_packages_and_creates_the_cluster(cp: Machine) -> None:
    cp.run("systemd-run", "--quiet", "--unit", "upgrades", "python3", "-c", HOLD_LOCK)
    eventually("the lock", 60, lambda: "lock-held" in cp.run("ls", "/run").out)
    with ThreadPoolExecutor(1) as background:
        running = background.submit(cp.run, "kubeboot", "init", "--install-packages", "--timeout-scale", "3")
        try:
            eventually("init to wait", 300, lambda: cp.run("sh", "-c", IS_WAITING, check=False).code == 0)
        finally:
            cp.run("systemctl", "stop", "upgrades")
        assert "Install kmod, nftables, openssl" in running.result().err
    assert installed(cp) >= set(REMOVED)
    assert "table inet canary" in cp.run("nft", "list", "tables").out
    again = cp.run("kubeboot", "init", "--install-packages", "--skip-phases", "token", "-o", "json")
    assert json.loads(again.out.splitlines()[-1])["changed"] == 0


def test_join_reads_the_environment_variable_and_installs_what_a_worker_needs(lab: Lab, cp: Machine) -> None:
    command = join_command(cp)
    assert command[:2] == ["kubeboot", "join"]
    lab["worker-1"].run("env", "KUBEBOOT_INSTALL_PACKAGES=true", *command, "--timeout-scale", "3")
    assert installed(lab["worker-1"]) & set(REMOVED) == {"nftables", "kmod"}


def test_up_installs_packages_on_a_machine_without_python_and_on_an_existing_node(
    lab: Lab, place: Path
) -> None:
    lab["worker-2"].run("sh", "-ec", "apt-get -qq --yes purge iproute2; mv /usr/bin/python3 /srv")
    hosts = write_inventory(lab, place / "hosts.json", "cp-1", "worker-1", "worker-2")
    refused = kubeboot(lab, "up", "--limit", "worker-2", code=1, inventory=hosts)
    assert "FileExisting-ip" in refused.err and "--install-packages" in refused.err
    lab["worker-1"].run("apt-get", "-qq", "--yes", "purge", "kmod")
    kubeboot(lab, "up", "--install-packages", "--timeout-scale", "3", inventory=hosts)
    assert set(nodes(lab)) == {"cp-1", "worker-1", "worker-2"}
    assert installed(lab["worker-2"]) >= {"iproute2", "nftables", "kmod"}
    assert "kmod" in installed(lab["worker-1"])
    kubeboot(lab, "plan", "--install-packages", inventory=hosts)
    lab["worker-2"].run("mv", "/srv/python3", "/usr/bin")


def test_reset_leaves_the_packages_and_a_later_containerd_package_takes_over(lab: Lab) -> None:
    worker = lab["worker-2"]
    runtimes.copy_packages(worker)
    runtimes.install_packages(worker, "containerd", "runc")
    done = worker.run("kubeboot", "reset", "--yes")
    assert installed(worker) >= {"nftables", "kmod"}
    assert "the package containerd" in done.out + done.err
    assert "config.toml" not in worker.run("dpkg", "--verify", "containerd").out
    worker.run("/usr/bin/ctr", "version")
    worker.run("test", "!", "-e", "/usr/local/bin/containerd")


def test_a_purged_containerd_needs_no_undo(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-2"]
    kubectl(cp, "delete", "node", worker.name, "--ignore-not-found")
    worker.run(*join_command(cp), "--ignore-preflight-errors=all")
    worker.run("dpkg", "--purge", "containerd")
    worker.run("kubeboot", "reset", "--yes")
    assert worker.run("find", "/etc", "-name", "containerd.service", "-o", "-name", "config.toml").out == ""


def test_a_later_docker_keeps_working_through_reset_up_and_down(lab: Lab, cp: Machine, place: Path) -> None:
    worker = lab["worker-1"]
    worker.put("/etc/docker/daemon.json", NESTED_DOCKER)
    runtimes.copy_packages(worker)
    runtimes.install_packages(worker, *runtimes.PACKAGES)
    worker.run("systemctl", "start", "docker")
    runtimes.start_owners_container(worker)
    worker.run("docker", "exec", "canary", "/bin/sleep", "0")
    assert "Service-docker" in worker.run("kubeboot", "doctor", check=False).out
    for option in ("--dry-run", "--yes"):
        done = worker.run("kubeboot", "reset", option)
        assert "containerd is kept for Docker and the containerd namespace moby" in done.out + done.err
    worker.run("docker", "exec", "canary", "/bin/sleep", "0")
    assert worker.run("ctr", "-n", "k8s.io", "images", "ls", "-q").out == ""
    assert "k8s.io" not in worker.run("cat", "/proc/mounts").out

    kubectl(cp, "delete", "nodes", "worker-1", "worker-2", "--ignore-not-found")
    hosts = write_inventory(lab, place / "hosts.json", "cp-1", "worker-1")
    kubeboot(lab, "up", inventory=hosts)
    await_health(worker)
    worker.put(PODMAN, b'{"name": "podman"}')
    removed = kubeboot(lab, "down", "--yes", inventory=hosts)
    assert PODMAN in removed.err.partition("left on worker-1 for other software")[2]
    assert worker.run("find", "/etc/cni/net.d", "-mindepth", "1").out.split() == [PODMAN]
    worker.run("systemctl", "restart", "containerd")
    worker.run("docker", "exec", "canary", "/bin/sleep", "0")
    worker.run("docker", "run", "--rm", "sleep", "/bin/sleep", "0")
    assert worker.run("cat", "/proc/sys/net/ipv4/ip_forward").out == "1\n"


@pytest.fixture(scope="module")
def site(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with nat.workstation(lab) as namespace:
        yield Site(lab, (lab["cp-2"], lab["cp-3"]), namespace, tmp_path_factory.mktemp("home"))


def test_the_readme_command_offers_nftables_and_works_beside_docker(site: Site, tmp_path: Path) -> None:
    minimal_image.add_repository(tmp_path, *site.machines)
    for machine, variant in zip(site.machines, ("legacy", "nft"), strict=True):
        machine.run("apt-get", "-qq", "--yes", "purge", "nftables")
        machine.run("update-alternatives", "--set", "iptables", f"/usr/sbin/iptables-{variant}")
        runtimes.install_docker_engine(machine)
        assert "-P FORWARD DROP" in machine.run("iptables", "-S").out
    declined = site.up(answers="no\n", code=1)
    assert "--install-packages" in declined and "--ignore-preflight-errors" not in declined
    assert site.up(answers="yes\n").count("install them") == 1
    site.run("verify")


def test_the_readme_cluster_outlasts_docker_and_down_removes_its_rules(site: Site) -> None:
    for machine, action in zip(site.machines, ("restart", "stop"), strict=True):
        machine.run("systemctl", action, "docker.service")
    site.run("verify")
    site.down()
    for machine in site.machines:
        rules = machine.run("sh", "-c", "iptables -S; ip6tables -S").out
        assert "-N DOCKER" in rules and "KUBEBOOT" not in rules


def test_the_readme_command_follows_a_private_endpoint_beside_a_public_default_route(site: Site) -> None:
    for machine in site.machines:
        use_public_default_route(machine)
    site.up("--control-plane-endpoint", site.machines[0].address)
    listed = kubectl(site.machines[0], "get", "nodes", "-o", "wide").split()
    assert all(machine.address in listed for machine in site.machines)
    site.run("verify")
