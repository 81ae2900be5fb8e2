"""What the lab checks and removes in libvirt. The real virsh runs against libvirt's own test driver."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest
from lablib import machine_labs, machine_libvirt, machine_state, requirements, tools

from kubeboot.base import errors
from tests.lab.support import TOP, lab

pytestmark = [pytest.mark.usefixtures("lab_state"), pytest.mark.needs("linux", "virsh")]

LAB = lab(provider="libvirt")
BOX = "kubeboot-debian_vagrant_box_image_1.5_box.img"
CHANGES = ("destroy", "undefine", "net-destroy", "net-undefine", "vol-delete")


@dataclasses.dataclass
class Libvirt:
    """The test driver reads its objects from a file for every command, so changes are only recorded."""

    file: Path
    changes: list[str] = dataclasses.field(default_factory=list)

    def has(self, *objects: str, volumes: str = "") -> None:
        pool = f"<pool type='dir'><name>default</name><target><path>/p</path></target>{volumes}</pool>"
        self.file.write_text(f"<node>{''.join(objects)}{pool}</node>")


@pytest.fixture
def libvirt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Libvirt:
    made, run = Libvirt(tmp_path / "node.xml"), tools.run

    def record(argv: list[str]) -> str:
        if argv[4] not in CHANGES:
            return run(argv)
        made.changes.append(f"{argv[4]} {argv[-1]}")
        return ""

    monkeypatch.setattr(machine_libvirt, "_VIRSH", ("virsh", "--connect", f"test://{made.file}", "--quiet"))
    monkeypatch.setattr(tools, "run", record)
    machine_state.save(LAB)
    return made


def network(name: str, address: str, forward: str = "") -> str:
    return f"<network><name>{name}</name>{forward}<ip address='{address}' netmask='255.255.255.0'/></network>"


def domain(name: str, directory: Path, connected_to: str = "other") -> str:
    interface = f"<interface type='network'><source network='{connected_to}'/></interface>"
    return (
        f"<domain type='test'><name>{name}</name><description>Source: {directory}/Vagrantfile</description>"
        f"<memory>1024</memory><os><type>hvm</type></os><devices>{interface}</devices></domain>"
    )


def volume(name: str, backing: str = "") -> str:
    store = f"<backingStore><path>/p/{backing}</path></backingStore>" if backing else ""
    return f"<volume><name>{name}</name><capacity>1</capacity>{store}</volume>"


@pytest.mark.parametrize(
    ("name", "address", "forward", "is_way_out"),
    [
        ("default", "192.168.122.1", "<forward mode='nat'/>", False),
        ("kubeboot-lab", "192.168.56.1", "", False),
        ("theirs", "192.168.56.1", "<forward mode='nat'/>", True),
        ("theirs", "192.168.156.1", "<forward mode='route'/>", True),
        ("kubeboot.isolated", "192.168.7.1", "<forward/>", True),
    ],
)
def test_a_forwarding_network_that_vagrant_would_reuse_is_refused_before_the_boot(
    libvirt: Libvirt, name: str, address: str, forward: str, is_way_out: bool
) -> None:
    libvirt.has(network(name, address, forward))
    assert machine_libvirt.subnets() == [f"{address[:-1]}0/24"]
    assert bool(machine_libvirt.ways_out(LAB)) == is_way_out
    if is_way_out:
        with pytest.raises(errors.KubebootError, match=f"network {name} forwards"):
            machine_labs.prepare_boot(LAB, None)


def test_the_vagrantfile_names_the_management_network_that_is_checked() -> None:
    text = (TOP / "vagrant/Vagrantfile").read_text()
    assert f'network_name = "{machine_libvirt.MANAGEMENT_NETWORK}"' in text
    assert f'network_address = "{machine_libvirt.MANAGEMENT_SUBNET}"' in text


def test_only_the_lab_s_own_objects_are_removed(libvirt: Libvirt) -> None:
    libvirt.has(
        domain("kubeboot-lab_cp-1", LAB.directory),
        domain("kubeboot-lab_worker-1", Path("/home/other/lab"), connected_to="kubeboot.isolated"),
        network("kubeboot-lab", "192.168.56.1"),
        network("kubeboot.isolated", "192.168.156.1"),
        network("default", "192.168.122.1"),
        volumes=volume(BOX) + volume("some  disk.img") + volume("other_vagrant_box_image_1_box.img"),
    )
    machine_libvirt.remove_leftovers(LAB)
    assert libvirt.changes == [
        "destroy kubeboot-lab_cp-1",
        "undefine kubeboot-lab_cp-1",
        "net-destroy kubeboot-lab",
        "net-undefine kubeboot-lab",
        f"vol-delete {BOX}",
    ]


def test_the_box_s_volume_stays_while_a_disk_is_based_on_it(libvirt: Libvirt) -> None:
    libvirt.has(volumes=volume(BOX) + volume("theirs.img", backing=BOX))
    machine_libvirt.remove_leftovers(LAB)
    assert libvirt.changes == []


def test_shared_objects_stay_while_another_lab_exists(libvirt: Libvirt) -> None:
    machine_state.save(lab("starting", provider="libvirt"))
    libvirt.has(network("kubeboot.isolated", "192.168.156.1"), volumes=volume(BOX))
    machine_libvirt.remove_leftovers(LAB)
    assert libvirt.changes == []


def test_a_lab_is_kept_if_vagrant_cannot_destroy_it(
    libvirt: Libvirt, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise errors.KubebootError("the domain is busy")

    libvirt.has()
    (LAB.directory / "Vagrantfile").touch()
    monkeypatch.setattr(requirements, "install", lambda provider, builds: None)
    monkeypatch.setattr("lablib.machine_host.docker_answers", lambda: False)
    monkeypatch.setattr("lablib.machine_vagrant.vagrant", fail)
    with pytest.raises(errors.KubebootError, match="so it is kept: the domain is busy"):
        machine_labs.down(LAB.name)
    assert machine_state.load(LAB.name) == LAB
