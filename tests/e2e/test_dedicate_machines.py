"""`up` manages a cluster with dedicated etcd and load balancer machines, from its creation to its removal.

The operator uses playbook hooks and a second workstation, adds IPv6, and removes, adds and moves members.
"""

from __future__ import annotations

import contextlib
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support.adoption import write_config
from tests.e2e.support.balancers import server_of
from tests.e2e.support.harness import Lab, Machine, difference, members, snapshot
from tests.e2e.support.ip_families import DUAL_STACK, check_network
from tests.e2e.support.kube import kubectl, nodes
from tests.e2e.support.moving import BETWEEN, Site
from tests.e2e.support.on_machine import join_command, journal
from tests.e2e.support.pod_network import deploy_web, undisturbed
from tests.e2e.support.workstation import ANYBODY, kubeboot, variables

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=2, balancers=1, etcd=3, ipv6=True),
]

ETCD = ("etcd-1", "etcd-2", "etcd-3")
FIRST = (*ETCD, "cp-1", "cp-2", "lb-1", "worker-1")
HARDEN = """\
- hosts: all
  gather_facts: false
  tasks:
  - name: Harden it
    copy: {content: "{{ inventory_hostname }}", dest: /root/hardened}
"""
CHARTS = """\
- hosts: kube_control_plane
  gather_facts: false
  tasks:
  - name: Install what every cluster has
    command: kubectl --kubeconfig /etc/kubernetes/admin.conf create namespace from-a-hook
"""
Snapshots = dict[str, dict[str, str]]


@pytest.fixture(scope="module")
def clean(lab: Lab) -> Snapshots:
    return {machine.name: snapshot(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def site(lab: Lab, place: Path, clean: Snapshots) -> Iterator[Site]:
    with contextlib.closing(Site(lab, place, absent={"worker-2"})) as site:
        yield site


@pytest.fixture(scope="module")
def config(lab: Lab, place: Path) -> str:
    """Return the option that names the Cluster file."""
    (place / "harden.yml").write_text(HARDEN)
    (place / "charts.yml").write_text(CHARTS)
    hooks = {"before_host": str(place / "harden.yml"), "after_init": str(place / "charts.yml")}
    endpoint = f"{lab['lb-1'].address}:8443"
    return f"--config={write_config(place / 'cluster.yaml', controlPlaneEndpoint=endpoint, hooks=hooks)}"


def check_etcd(site: Site, *names: str) -> None:
    """Assert that exactly these machines are voting members, and that the API servers use exactly these."""
    assert members(site["etcd-1"]) == dict.fromkeys(names, True)
    for name in ("cp-1", "cp-2"):
        manifest = site[name].run("cat", "/etc/kubernetes/manifests/kube-apiserver.yaml").out
        assert set(re.findall(r"https://([\d.]+):2379", manifest)) == {site[each].address for each in names}


def leftovers(machine: Machine, clean: Snapshots) -> list[str]:
    """Return what has changed on a machine, except for the files of the playbooks and the test's client."""
    found = difference(clean[machine.name], snapshot(machine))
    return [line for line in found if not re.search(r"/root/(hardened|\.ansible)|/run/cluster.user", line)]


def test_up_sets_up_all_roles_in_one_run(site: Site, config: str) -> None:
    planned = site.kubeboot("plan", config, code=10).out
    assert "hook/before_host" in planned and "Join as a load balancer" in planned
    output = site.kubeboot("up", "-v", config).err
    assert "machines: 7 changed" in output and "harden.yml: Harden it" in output
    assert set(nodes(site.lab)) == {"cp-1", "cp-2", "worker-1"}
    check_etcd(site, *ETCD)
    assert server_of(site["worker-1"], "kubelet.conf") == f"https://{site['lb-1'].address}:8443"


def test_the_playbooks_have_run(lab: Lab) -> None:
    assert tuple(lab[name].run("cat", "/root/hardened").out for name in FIRST) == FIRST
    assert "namespace/from-a-hook" in kubectl(lab["cp-2"], "get", "namespaces", "-o", "name").split()


def test_a_second_run_changes_nothing(site: Site, lab: Lab, config: str) -> None:
    before = {name: journal(lab, name) for name in FIRST}
    assert "7 unchanged" in site.kubeboot("up", config).err
    assert {name: journal(lab, name) for name in FIRST} == before
    assert "nothing would change" in site.kubeboot("plan", config).out


def test_another_workstation_needs_nothing_but_ssh(lab: Lab, tmp_path: Path) -> None:
    login = variables(lab)["cp-2"]
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "config").write_text(ANYBODY.format(key=login["ansible_ssh_private_key_file"]))
    source = "--from={ansible_user}@{ansible_host}:{ansible_port}".format_map(login)
    assert "nothing would change" in kubeboot(lab, "plan", source, inventory=None, home=tmp_path).out
    assert "7 unchanged" in kubeboot(lab, "up", source, inventory=None, home=tmp_path).err


def test_a_load_balancer_registers_and_leaves_with_its_own_credentials(
    site: Site, cp: Machine, config: str
) -> None:
    spare, command = site.lab["worker-2"], join_command(cp)
    command[command.index("join") + 1] = f"{cp.address}:6443"
    spare.run(*command, "--role", "lb")
    refused = site.kubeboot("certs", "rotate-ca", "ca", "--dry-run", config, code=1).err
    assert "KB_ROTATION" in refused and spare.address in refused
    spare.run("kubeboot", "reset", "--yes")
    assert "worker-2" not in site.kubeboot("certs", "rotate-ca", "ca", "--dry-run", config).err


def test_ipv6_is_added_without_disturbing_pods(site: Site, cp: Machine, place: Path) -> None:
    deploy_web(cp)
    (place / "ipv6.yaml").write_text(DUAL_STACK)
    with undisturbed(cp, site["cp-2"], site["worker-1"]):
        site.kubeboot("up", "--yes", f"--config={place}/ipv6.yaml")
    kubectl(cp, "rollout", "restart", "daemonset/web")


def test_an_etcd_member_that_left_the_inventory_is_removed(site: Site, clean: Snapshots, config: str) -> None:
    site.absent.add("etcd-3")
    assert "etcd-3" in site.kubeboot("plan", config, code=10).out
    site.kubeboot("up", "--yes", config)
    check_etcd(site, "etcd-1", "etcd-2")
    assert leftovers(site["etcd-3"], clean) == []
    site.kubeboot("plan", config)


def test_the_member_returns_and_a_new_worker_gets_both_ip_families(site: Site, config: str) -> None:
    site.absent.clear()
    site.kubeboot("up", config)
    check_etcd(site, *ETCD)
    check_network(site.lab, [4, 6])


def test_one_etcd_member_moves(site: Site, config: str) -> None:
    with site.keeping_etcd("etcd-1"):
        site.move_off({"etcd-2": site.free_address(62)})
        site.kubeboot("up", config)
    check_etcd(site, *ETCD)
    assert "8 unchanged" in site.kubeboot("up", config).err


def test_all_members_move_and_two_swap_addresses_although_up_is_killed(site: Site, config: str) -> None:
    swapped = {"etcd-1": site["etcd-2"].address, "etcd-2": site["etcd-1"].address}
    with site.keeping_etcd("etcd-1"):
        site.move_off({**swapped, "etcd-3": site.free_address(63)})
        site.kubeboot("up", config, code=-signal.SIGKILL, fail=BETWEEN)
        site.kubeboot("up", config)
    check_etcd(site, *ETCD)
    assert "8 unchanged" in site.kubeboot("up", config).err


def test_down_leaves_nothing_on_any_machine(site: Site, clean: Snapshots, config: str) -> None:
    site.kubeboot("down", "--yes", config)
    left = [f"{machine.name}: {line}" for machine in site.lab.machines for line in leftovers(machine, clean)]
    new_address = r"etcd-\d: . (contents: \w+ +/etc/hosts$|routes: .* dev eth1 proto kernel)"
    assert [line for line in left if not re.match(new_address, line)] == []
