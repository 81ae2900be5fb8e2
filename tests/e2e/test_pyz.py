"""A machine with only kubeboot.pyz: create a cluster, write a support file without secrets, and reset."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Machine, difference, snapshot
from tests.pyz_support import build_release

pytestmark = [pytest.mark.cluster, pytest.mark.machines()]

FILE = "/root/kubeboot.pyz"
BUNDLE = "/var/lib/kubeboot-lab/bundle.tar"
CANARIES = r"""
cat /etc/kubernetes/pki/*.key /etc/kubernetes/pki/etcd/*.key /var/lib/kubelet/pki/*.pem |
  awk '/BEGIN.*PRIVATE/ {key = 1; next} /END/ {key = 0} key && length > 20'
awk '/client-key-data/ {print $2}' /etc/kubernetes/*.conf
kubectl --kubeconfig /etc/kubernetes/admin.conf --namespace kube-system get secret \
  --output 'go-template={{range .items}}{{index .data "token-secret" | base64decode}}{{"\n"}}{{end}}'
"""


@pytest.fixture(scope="module")
def machine(cp: Machine) -> Machine:
    """Return a machine without the kubeboot that the lab normally installs."""

    cp.run("rm", "-f", "/usr/local/bin/kubeboot")
    return cp


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_release(tmp_path_factory.mktemp("tree"))


@pytest.fixture(scope="module")
def before(machine: Machine, built: Path) -> dict[str, str]:
    """Copy kubeboot.pyz to the machine, run it once to unpack it, and return a snapshot."""
    machine.run("sh", "-c", f"cat > {FILE}", stdin=built.read_bytes())
    machine.run("python3", FILE, "version")
    return snapshot(machine)


def test_the_archive_unpacks_where_only_root_can_write(machine: Machine, before: dict[str, str]) -> None:
    assert machine.run("stat", "-c", "%a %U", "/var/cache/kubeboot/pyz").out == "700 root\n"


def test_init_creates_a_cluster(machine: Machine, before: dict[str, str]) -> None:
    done = machine.run("python3", FILE, "init", "--single", "--bundle", BUNDLE)
    assert "the cluster is ready" in done.err
    again = machine.run("python3", FILE, "init", "--single", "--bundle", BUNDLE)
    assert "nothing changed" in again.err


def test_the_support_file_contains_no_secrets(machine: Machine) -> None:
    machine.run("python3", FILE, "support", "-o", "/root/support.tar.gz")
    canaries = machine.run("sh", "-c", CANARIES).out.split()
    assert len(canaries) > 30
    text = machine.run("tar", "-xOzf", "/root/support.tar.gz").out
    assert "kube-apiserver" in text
    assert [canary for canary in canaries if canary in text] == []
    machine.run("rm", "/root/support.tar.gz")


def test_reset_reverts_all_changes(machine: Machine, before: dict[str, str]) -> None:
    machine.run("python3", FILE, "reset", "--yes")
    left = [line for line in difference(before, snapshot(machine)) if "/var/cache/kubeboot/pyz" not in line]
    assert left == []
