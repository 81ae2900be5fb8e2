"""The configuration that keeps a lab's traffic inside the lab. These tests send no packets."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Sequence
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lablib import (
    machine_docker,
    machine_egress,
    machine_host,
    machine_labs,
    machine_state,
    machine_vagrant,
    machine_vm,
    machine_vm_arch,
    tools,
)
from lablib.machine_vm_image import Image

from kubeboot.base import errors
from tests.lab.support import TOP, lab

pytestmark = pytest.mark.usefixtures("lab_state")

NETWORK = "1eda5315d02b" + "0" * 52
TABLE = """\
table inet kubeboot-lab-lab {
	chain forward {
		type filter hook forward priority filter; policy accept;
		iifname "br-1eda5315d02b" oifname != "br-1eda5315d02b" drop
	}
}
"""
"""The rules of a closed lab, as nft 1.0.6 lists them."""


@dataclasses.dataclass
class Host:
    """What nft and Docker report about a lab with one container, and the changes that were requested."""

    table: str = TABLE
    dns: Sequence[str] = (machine_egress.NAME_SERVER,)
    network: str = NETWORK
    changes: list[str] = dataclasses.field(default_factory=list)

    def run(self, argv: Sequence[str]) -> str:
        if "inspect" in argv:
            settings = {"Networks": {"net": {"NetworkID": self.network}}}
            return json.dumps(
                [{"Name": "/cp-1", "HostConfig": {"Dns": self.dns}, "NetworkSettings": settings}]
            )
        if argv[-1].startswith("list"):
            return self.table.partition(" {")[0] if argv[-1] == "list tables" else self.table
        self.changes.append(argv[-1])
        return ""


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    made = Host()
    monkeypatch.setattr(tools, "run", made.run)
    monkeypatch.setattr(tools, "find", lambda program: program)
    monkeypatch.setattr(machine_host, "docker_answers", lambda: True)
    monkeypatch.setattr(machine_docker, "labels", set)
    monkeypatch.setattr(machine_docker, "networks", lambda name: [NETWORK])
    monkeypatch.setattr(machine_docker, "running", lambda name: {"cp-1": "id"})
    monkeypatch.setattr(machine_docker, "remove", lambda name: made.changes.append("remove containers"))
    monkeypatch.setattr(machine_vagrant, "up", lambda lab: made.changes.append("start containers"))
    monkeypatch.setattr(machine_vagrant, "note_ssh_config", lambda lab: None)
    machine_state.save(lab())
    return made


def test_the_rules_are_loaded_before_the_containers_start_and_deleted_after_their_removal(host: Host) -> None:
    machine_labs._boot(lab())
    machine_labs.down("lab")
    loading, *containers, deletion = host.changes
    assert containers == ["start containers", "remove containers"]
    assert deletion == "add table inet kubeboot-lab-lab\ndelete table inet kubeboot-lab-lab\n"
    assert loading.split() == (deletion + TABLE).split()


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("table", "", "nftables"),
        ("table", TABLE.replace("drop", "accept"), "nftables"),
        ("table", TABLE.replace("inet", "ip"), "nftables"),
        ("table", TABLE.replace("1eda", "ffff"), "nftables"),
        ("dns", None, "DNS queries of cp-1"),
        ("network", "another", "does not belong to the lab"),
    ],
    ids=["no-table", "accepting", "only-ipv4", "other-bridge", "resolver", "other-network"],
)
def test_containers_with_a_way_out_are_refused(host: Host, field: str, value: object, message: str) -> None:
    setattr(host, field, value)
    with pytest.raises(errors.KubebootError, match=message):
        machine_labs._boot(lab())


def test_the_vagrantfile_directs_dns_queries_to_the_machines_own_gateway() -> None:
    assert f"--dns {machine_egress.NAME_SERVER}" in (TOP / "vagrant/Vagrantfile").read_text()
    assert f"{machine_egress.NAME_SERVER}/24 dev nat" in (TOP / "vagrant/machine/entrypoint").read_text()


def test_a_lab_with_internet_access_has_no_rules(host: Host) -> None:
    machine_labs._boot(dataclasses.replace(lab(), internet=True))
    assert host.changes == ["start containers"]


@pytest.mark.parametrize("internet", [False, True])
def test_an_existing_lab_is_not_reused_with_other_access(internet: bool) -> None:
    machine_state.save(dataclasses.replace(lab(), internet=not internet))
    with pytest.raises(errors.UsageProblem, match="--internet"):
        machine_labs.up("lab", 1, 0, "docker", None, internet=internet)


def test_a_qemu_lab_cannot_be_opened() -> None:
    with pytest.raises(errors.UsageProblem, match="--internet"):
        machine_labs.up("lab", 1, 0, "qemu", None, internet=True)


@pytest.mark.parametrize("accelerator", ["kvm", "tcg"])
@pytest.mark.parametrize("arch", machine_vm_arch.ARCHITECTURES)
def test_qemu_restricts_every_interface_and_has_only_two_forwards(arch: str, accelerator: str) -> None:
    made = lab(provider="qemu", arch=arch)
    argv = machine_vm.command(made, made.machines[0], Image(Path("/image")), accelerator)
    assert machine_egress.qemu_ways_out(argv) == []
    forwards = [setting.partition("-cmd:")[0] for setting in ",".join(argv).split(",") if "fwd=" in setting]
    assert forwards == ["hostfwd=tcp:127.0.0.1:0-:22", "guestfwd=tcp:10.0.2.100:6443"]


CLOSED = ("user,restrict=on", "user,id=a,restrict=on,ipv6=off")
OPEN = ("user", "user,restrict=off", "user,restrict=on,restrict=off", "tap,id=a", "bridge,restrict=on")


@given(st.lists(st.tuples(st.sampled_from(["-netdev", "-nic", "-net"]), st.sampled_from(CLOSED + OPEN))))
def test_each_unrestricted_qemu_network_is_a_way_out(networks: list[tuple[str, str]]) -> None:
    argv = ["qemu", *(word for network in networks for word in network)]
    unrestricted = sum(value in OPEN for _, value in networks)
    assert len(machine_egress.qemu_ways_out([*argv, "-nodefaults"])) == unrestricted
    assert len(machine_egress.qemu_ways_out(argv)) == unrestricted + 1
