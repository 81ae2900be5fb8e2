"""Machines whose IP addresses change are reconfigured by the usual commands."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.e2e.support.harness import LAB, Lab, repeatedly
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]

ADMIN = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf")
PODS = ("get", "pods", "-A", "--field-selector", "spec.nodeName=worker-1", "-o", "json")


@dataclasses.dataclass
class Site:
    """Lab machines with changing addresses, reached by `docker exec`, and an inventory that tracks them."""

    lab: Lab
    folder: Path
    options: tuple[str, ...] = ()
    """Options passed to every `up`."""
    moved: dict[str, str] = dataclasses.field(default_factory=dict)

    def run(self, machine: str, *argv: str) -> str:
        """Run a command on a machine and return its output. The command must succeed."""
        container = f"kubeboot-{self.lab.name}-{machine}"
        return subprocess.run(
            ("docker", "exec", container, *argv), check=True, capture_output=True, text=True
        ).stdout

    def move_running(self, machine: str, address: str) -> None:
        """Change the address of a running machine."""
        old = self.address(machine)
        for change, each in (("del", old), ("add", address)):
            self.run(machine, "ip", "address", change, f"{each}/24", "dev", "eth1")
        self.moved[machine] = address

    def move_off(self, machine: str, address: str) -> None:
        """Power off a machine and start it with a new address."""
        self.move_all_off({machine: address})

    def move_all_off(self, current: Mapping[str, str], network: str | None = None) -> None:
        """Power off all these machines, then start them with new addresses, optionally in another network."""
        former = f"kubeboot-{self.lab.name}"
        containers = {f"kubeboot-{self.lab.name}-{name}": at for name, at in current.items()}
        for argv in (
            ("stop", "-t", "3", *containers),
            *(("network", "disconnect", former, each) for each in containers),
            *(("network", "connect", "--ip", at, network or former, each) for each, at in containers.items()),
            ("start", *containers),
        ):
            subprocess.run(("docker", *argv), check=True, stdout=subprocess.DEVNULL)
        for name in current:
            self.run(
                name, "timeout", "60", "sh", "-c", "until systemctl -q is-active ssh; do sleep 0.2; done"
            )
        self.moved |= current

    def address(self, machine: str) -> str:
        return self.moved.get(machine, self.lab[machine].address)

    def free_address(self, number: int) -> str:
        """Return an unused address in the lab's network."""
        return f"{self.lab['cp-1'].address.rpartition('.')[0]}.{number}"

    def up(self, *machines: str, code: int = 0, **variables: str) -> str:
        """Run `kubeboot up` with an inventory of these machines and return its stderr."""
        argv = (str(LAB), "inventory", "--name", self.lab.name)
        found = json.loads(subprocess.run(argv, check=True, capture_output=True, text=True).stdout)
        for name, address in self.moved.items():
            found["_meta"]["hostvars"][name] |= {"ansible_host": address, "ip": address}
        for group in (group for name, group in found.items() if name != "_meta"):
            group["hosts"] = [host for host in group.get("hosts", ()) if host in machines]
        script = self.folder / "inventory"
        script.write_text(f"#!/bin/sh\ncat <<'E'\n{json.dumps(found)}\nE\n")
        script.chmod(0o755)
        return kubeboot(self.lab, "up", *self.options, inventory=script, code=code, **variables).err

    def node_address(self, machine: str) -> str:
        path = '{.status.addresses[?(@.type=="InternalIP")].address}'
        return self.run("cp-1", *ADMIN, "get", "node", machine, "-o", f"jsonpath={path}")

    def ordinary_pods(self) -> dict[str, int]:
        """Return the restart count of each pod on the worker that does not use the host network."""
        pods = json.loads(self.run("cp-1", *ADMIN, *PODS))["items"]
        return {
            pod["metadata"]["name"]: pod["status"]["containerStatuses"][0]["restartCount"]
            for pod in pods
            if not pod["spec"].get("hostNetwork")
        }

    def members(self, machine: str = "cp-1") -> dict[str, tuple[str, list[str]]]:
        """Return the ID and peer URLs of each etcd member by name, as reported by this machine."""
        pki = "/etc/kubernetes/pki/etcd"
        identity = ("--cert", f"{pki}/healthcheck-client.crt", "--key", f"{pki}/healthcheck-client.key")
        url = "https://127.0.0.1:2379/v3/cluster/member/list"
        found = self.run(machine, "curl", "-sS", "--cacert", f"{pki}/ca.crt", *identity, "-d", "{}", url)
        return {each["name"]: (each["ID"], each["peerURLs"]) for each in json.loads(found)["members"]}


@pytest.fixture(scope="module")
def site(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Site:
    made = Site(lab, tmp_path_factory.mktemp("site"))
    made.up("cp-1", "worker-1")
    made.run("cp-1", *ADMIN, "-n", "kube-system", "rollout", "status", "--timeout=180s", "deployment/coredns")
    return made


def test_a_running_worker_keeps_its_pods_when_its_address_changes(site: Site) -> None:
    pods, address = site.ordinary_pods(), site.free_address(61)
    assert pods
    site.move_running("worker-1", address)
    assert "worker-1  done" in site.up("cp-1", "worker-1")
    assert (site.node_address("worker-1"), site.ordinary_pods()) == (address, pods)
    execute = f"{' '.join(ADMIN)} -n kube-system exec haproxy-worker-1 -- haproxy -v"
    site.run("cp-1", "timeout", "60", "sh", "-c", f"until {execute}; do sleep 1; done")


def test_up_reconfigures_the_only_control_plane_and_its_worker_after_an_address_change(site: Site) -> None:
    uid = site.run("cp-1", *ADMIN, "get", "namespace", "kube-system", "-o", "jsonpath={.metadata.uid}")
    address, (member, _) = site.free_address(62), site.members()["cp-1"]
    site.move_off("cp-1", address)
    site.up("cp-1", "worker-1")
    assert site.members() == {"cp-1": (member, [f"https://{address}:2380"])}
    assert uid == site.run(
        "cp-1", *ADMIN, "get", "namespace", "kube-system", "-o", "jsonpath={.metadata.uid}"
    )
    assert f"{address}:8443" in site.run(
        "cp-1", *ADMIN, "-n", "kube-public", "get", "cm", "cluster-info", "-o", "yaml"
    )
    assert f"server {address}:6443" in site.run("worker-1", "cat", "/etc/kubernetes/haproxy/haproxy.cfg")
    site.run("cp-1", *ADMIN, "wait", "--for=condition=Ready", "--timeout=30s", "node/worker-1")


def test_one_of_three_control_planes_changes_its_address_without_losing_a_write(site: Site) -> None:
    machines = ("cp-1", "cp-2", "cp-3", "worker-1")
    site.up(*machines)
    before, address, written = site.members(), site.free_address(63), list[str]()
    names = (f"write-{number}" for number in itertools.count())

    def write() -> None:
        name = next(names)
        with contextlib.suppress(subprocess.CalledProcessError):  # etcd may be electing a leader
            site.run("cp-1", *ADMIN, "create", "configmap", name)
            written.append(f"configmap/{name}")

    with repeatedly(write, every=1.0):
        site.move_off("cp-2", address)
        site.up(*machines)
    stored = site.run("cp-1", *ADMIN, "get", "configmaps", "-o", "name").split()
    assert written and set(written) <= set(stored)
    assert site.members() == before | {"cp-2": (before["cp-2"][0], [f"https://{address}:2380"])}
    assert site.node_address("cp-2") == address
