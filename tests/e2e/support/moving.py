"""Change the addresses of lab machines, and keep an inventory that follows them."""

from __future__ import annotations

import contextlib
import dataclasses
import ipaddress
import json
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from lablib import machine_egress, machine_labs, machine_state

from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from tests.e2e.support.harness import LAB, Done, Lab, Machine, eventually
from tests.e2e.support.kube import configmaps, kubectl
from tests.e2e.support.power import answers, container
from tests.e2e.support.workstation import kubeboot

BETWEEN = "moved/members:after-1:kill"
"""Kills the run when the new address of one etcd member is recorded and those of the others are not."""


@dataclasses.dataclass
class Site:
    """A lab and its operator's inventory. `lab` always has the machines at their current addresses."""

    lab: Lab
    folder: Path
    absent: set[str]
    """The machines that are not in the inventory."""

    def __getitem__(self, name: str) -> Machine:
        return self.lab[name]

    def close(self) -> None:
        for machine in self.lab.machines:
            machine.host.close()

    def kubeboot(self, *argv: str, code: int = 0, fail: str = "", listed_at: Mapping[str, str] = {}) -> Done:
        """Run a command with the inventory. `listed_at` overrides addresses, and `fail` injects a failure."""
        found = json.loads(subprocess.check_output((LAB, "inventory", "--name", self.lab.name)))
        for name, host in found["_meta"]["hostvars"].items():
            host["ansible_host"] = host["ip"] = listed_at.get(name, self[name].address)
        for group in (group for name, group in found.items() if name != "_meta"):
            group["hosts"] = [host for host in group.get("hosts", ()) if host not in self.absent]
        script = self.folder / "inventory"
        script.write_text(f"#!/bin/sh\ncat <<'E'\n{json.dumps(found)}\nE\n")
        script.chmod(0o755)
        return kubeboot(self.lab, *argv, inventory=script, code=code, KUBEBOOT_FAIL=fail)

    def free_address(self, number: int) -> str:
        """Return an address in the lab's network. The lab assigns no number above 60."""
        return f"{self['cp-1'].address.rpartition('.')[0]}.{number}"

    def move_running(self, name: str, address: str) -> None:
        """Change the address of a running machine."""
        inside = ("exec", container(self.lab, self[name]), "ip", "address")
        _docker(*inside, "del", f"{self[name].address}/24", "dev", "eth1")
        _docker(*inside, "add", f"{address}/24", "dev", "eth1")
        self._reconnect(name, address)

    def move_off(self, moves: Mapping[str, str], network: str = "") -> None:
        """Power off all these machines, and then start them with new addresses."""
        former = f"kubeboot-{self.lab.name}"
        containers = {container(self.lab, self[name]): address for name, address in moves.items()}
        _docker("stop", "-t", "3", *containers)
        for each in containers:
            _docker("network", "disconnect", former, each)
        for each, address in containers.items():
            _docker("network", "connect", "--ip", address, network or former, each)
        _docker("start", *containers)
        machine_egress.refuse(self.lab.name, machine_egress.container_ways_out(self.lab.name))
        for name, address in moves.items():
            self._reconnect(name, address)

    def move_to_another_network(self, *names: str) -> None:
        """Move these machines to a new network, which is closed and removed like the lab's first one."""
        network, subnet = machine_labs.add_network(self.lab.name)
        hosts = ipaddress.ip_network(subnet)
        self.move_off({name: str(hosts[number]) for number, name in enumerate(names, 11)}, network)

    def members(self, name: str) -> dict[str, tuple[str, list[str]]]:
        """Return the ID and the peer URLs of each etcd member, as this machine reports them."""
        pki = "/etc/kubernetes/pki/etcd"
        identity = ("--cert", f"{pki}/healthcheck-client.crt", "--key", f"{pki}/healthcheck-client.key")
        url = "https://127.0.0.1:2379/v3/cluster/member/list"
        found = self[name].run("curl", "-sS", "--cacert", f"{pki}/ca.crt", *identity, "-d", "{}", url).out
        return {each["name"]: (each["ID"], each["peerURLs"]) for each in json.loads(found)["members"]}

    @contextlib.contextmanager
    def keeping_etcd(self, member: str = "cp-1") -> Iterator[None]:
        """Assert that etcd keeps its last write and its members, and then knows their current addresses."""
        before = self.members(member)
        written = kubectl(self["cp-1"], "create", "configmap", f"write-{time.time_ns()}", "-o", "name")
        yield
        expected = {name: (before[name][0], [f"https://{self[name].address}:2380"]) for name in before}
        assert self.members(member) == expected
        assert written.strip() in configmaps(self["cp-1"])
        for name in before:
            assert "kubeboot-etcd" not in self[name].run("nft", "list", "tables").out

    def _reconnect(self, name: str, address: str) -> None:
        self[name].host.close()
        config = machine_state.require(self.lab.name).ssh_config.read_text()
        host = SshHost(Connection(Login(name, f"Host {name}\n  HostName {address}\n{config}")))
        moved = dataclasses.replace(self[name], address=address, host=host)
        self.lab = Lab(self.lab.name, tuple(moved if m.name == name else m for m in self.lab.machines))
        eventually(f"SSH at {address}", 120, lambda: answers(moved))


def _docker(*argv: str) -> None:
    subprocess.run(("docker", *argv), check=True, stdout=subprocess.DEVNULL)
