"""The data model of a lab: names, addresses and saved state. This module never accesses a machine."""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import ipaddress
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Literal, TypeVar

from kubeboot.base import errors

Role = Literal["control_plane", "worker", "load_balancer", "etcd"]
Network = ipaddress.IPv4Network
T = TypeVar("T")

PREFIX: dict[Role, str] = {"control_plane": "cp", "worker": "worker", "load_balancer": "lb", "etcd": "etcd"}
FIRST_HOST: dict[Role, int] = {"control_plane": 11, "worker": 21, "load_balancer": 31, "etcd": 41}
# VirtualBox allows host-only networks only in the first range, so all providers try that range first.
POOL = (Network("192.168.56.0/21"), Network("10.156.0.0/18"))
SHARE = "/var/lib/kubeboot-lab"
"""The path at which the share is mounted on the machines."""
BUNDLE = "bundle.tar"
PLAIN = "vagrant"
"""The name of the lab that a plain `vagrant up` creates."""
VAGRANT_VMS = ("libvirt", "virtualbox")
"""The providers whose machines boot a Vagrant box."""
SUBNETS, DOCKER, DOCKER_USE, LIBVIRT = "@subnets", "@docker", "@docker-use", "@libvirt"
"""The names of the locks that do not belong to a lab. They are not valid lab names."""
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?")


@dataclasses.dataclass(frozen=True)
class Machine:
    """One machine of a lab. The addresses are on the cluster's network, and `ipv6` may be empty.

    `suite` is its Debian release. `image` is the Docker image of that release; a virtual machine has none.
    """

    name: str
    role: Role
    address: str
    ipv6: str = ""
    suite: str = "bookworm"
    image: str = ""


@dataclasses.dataclass(frozen=True)
class Lab:
    """A lab as the Vagrantfile reads it, from lab.json in its directory."""

    name: str
    provider: str
    checkout: str
    subnet: str
    machines: tuple[Machine, ...] = ()
    ipv6: bool = False
    """Whether the machines also have IPv6 addresses."""
    arch: str = ""
    """The Debian name of the machines' architecture, if it differs from the host's."""
    internet: bool = False
    """Whether the machines may reach addresses outside the lab."""
    box: str = ""
    """The name of the Vagrant box. Only the lab's own box also has a URL and a version."""
    box_url: str = ""
    box_version: str = ""
    emulated: bool = False
    """Whether libvirt runs the machines without KVM."""

    @property
    def prefix(self) -> str:
        """The name prefix of the lab's containers, VMs and networks."""
        return f"kubeboot-{self.name}"

    @property
    def directory(self) -> Path:
        return directory(self.name)

    @property
    def vagrant_directory(self) -> Path:
        """The directory in which Vagrant runs, and keeps its data about the machines."""
        return Path(self.checkout, "vagrant") if self.name == PLAIN else self.directory

    @property
    def ssh_config(self) -> Path:
        """The path of the SSH configuration for the machines. The file exists once they have booted."""
        return self.directory / "ssh-config"

    @property
    def booted(self) -> tuple[Machine, ...]:
        """The machines with an SSH configuration. A plain `vagrant up NAME` creates only some."""
        lines = self.ssh_config.read_text().splitlines() if self.ssh_config.exists() else ()
        return tuple(machine for machine in self.machines if f"Host {machine.name}" in lines)

    def machine(self, name: str) -> Machine | None:
        """Return the machine with this name, or None."""
        return next((m for m in self.machines if m.name == name), None)


def root() -> Path:
    """Return the state directory: $KUBEBOOT_LAB_STATE, or kubeboot-lab in the user's state directory."""
    override = os.environ.get("KUBEBOOT_LAB_STATE")
    if override:
        return Path(override).absolute()
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "kubeboot-lab"


def directory(name: str) -> Path:
    """Return the state directory of one lab."""
    return root() / "labs" / name


def check_name(name: str) -> str:
    """Check that a lab name is valid for Docker, DNS and file systems, and return it."""
    if not _NAME.fullmatch(name):
        raise errors.UsageProblem(
            f"{name!r} is not a valid lab name", hint="use up to 32 characters from a-z, 0-9 and -"
        )
    return name


def ipv6_subnet(subnet: str) -> str:
    """Return the IPv6 network paired with an IPv4 one of the pool: fd00:56::/64 for 192.168.56.0/24."""
    _, second, third, _ = subnet.split(".")
    return f"fd00:{third}::/64" if second == "168" else f"fd00:{second}:{third}::/64"


def layout(
    subnet: str, control_planes: int, workers: int, balancers: int = 0, etcd: int = 0, *, ipv6: bool = False
) -> tuple[Machine, ...]:
    """Return a lab's machines. Names and addresses depend only on role and number, so a lab can grow."""
    counts: dict[Role, int] = {
        "control_plane": control_planes,
        "worker": workers,
        "load_balancer": balancers,
        "etcd": etcd,
    }
    base = Network(subnet).network_address
    base6 = ipv6_subnet(subnet).removesuffix("/64") if ipv6 else ""
    return tuple(
        Machine(
            f"{PREFIX[role]}-{n + 1}",
            role,
            str(base + FIRST_HOST[role] + n),
            f"{base6}{FIRST_HOST[role] + n}" if ipv6 else "",
        )
        for role, count in counts.items()
        for n in range(count)
    )


def free_subnets(taken: Iterable[str]) -> Iterator[str]:
    """Yield the /24 networks of the pool that overlap no taken network, in a fixed order."""
    used = [Network(t, strict=False) for t in taken]
    for block in POOL:
        for subnet in block.subnets(new_prefix=24):
            if not any(subnet.overlaps(u) for u in used):
                yield str(subnet)


def routed(route_table: str) -> list[str]:
    """Return the destinations in the output of `ip -4 route show table all`, except default routes."""
    found = re.findall(
        r"^(?:(?:unicast|local|broadcast|blackhole|unreachable) )?(\d+\.\d+\.\d+\.\d+(?:/\d+)?)",
        route_table,
        re.MULTILINE,
    )
    return [f for f in found if not f.startswith("127.")]


def save(lab: Lab) -> None:
    """Write lab.json."""
    lab.directory.mkdir(parents=True, exist_ok=True)
    partial = lab.directory / ".lab.json"
    partial.write_text(json.dumps(dataclasses.asdict(lab), indent=2) + "\n")
    partial.rename(lab.directory / "lab.json")


def load(name: str) -> Lab | None:
    """Return the lab with this name, or None."""
    try:
        data = json.loads((directory(name) / "lab.json").read_text())
    except FileNotFoundError:
        return None
    return _made(Lab, {**data, "machines": tuple(_made(Machine, each) for each in data["machines"])})


def _made(kind: type[T], data: Mapping[str, Any]) -> T:
    """Create a dataclass, ignoring unknown fields, which a newer checkout may have written."""
    known = {field.name for field in dataclasses.fields(kind)}
    return kind(**{name: value for name, value in data.items() if name in known})


def require(name: str) -> Lab:
    """Return the lab with this name, or raise an error if it does not exist."""
    lab = load(check_name(name))
    if lab is None:
        command = "`vagrant up` in the directory vagrant" if name == PLAIN else "`vagrant/lab up`"
        raise errors.UsageProblem(f"there is no lab `{name}`", hint=f"create it with {command}")
    return lab


def names() -> list[str]:
    """Return the names of all labs that have saved state."""
    return sorted(p.parent.name for p in root().glob("labs/*/lab.json"))


@contextlib.contextmanager
def locked(what: str, *, wait: bool = False, shared: bool = False) -> Iterator[None]:
    """Lock a lab so that only one command changes it at a time. Any exit releases the lock."""
    locks = root() / "locks"
    locks.mkdir(parents=True, exist_ok=True)
    how = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    with (locks / what).open("w") as handle:
        try:
            fcntl.flock(handle, how | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError:
            raise errors.Occupied(f"the lab `{what}` is locked by another command") from None
        yield
