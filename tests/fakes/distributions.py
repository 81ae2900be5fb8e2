"""In-memory minimal cloud images of each distribution family, and the packages that they lack."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable

from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.preflight import seeds

POLICY = "/var/lib/selinux/targeted/active/modules/200/container/cil"


@dataclasses.dataclass(frozen=True)
class Image:
    """A cloud image.

    `tools` lists the missing commands and their packages. `modules` is the package that has br_netfilter.
    """

    name: str
    os_ids: tuple[str, ...]
    manager: str
    kernel: str
    tools: tuple[tuple[str, str], ...]
    modules: str = ""
    selinux: bool = False

    @property
    def packages(self) -> tuple[str, ...]:
        """Return all packages that a control plane needs."""
        policy = "container-selinux" if self.selinux else ""
        return tuple(sorted(filter(None, (*(package for _, package in self.tools), self.modules, policy))))


NFT, TAR, OPENSSL = ("nft", "nftables"), ("tar", "tar"), ("openssl", "openssl")
DEBIAN = Image("debian", ("debian",), "apt-get", "6.12.57-cloud-amd64", (NFT, ("modprobe", "kmod"), OPENSSL))
UBUNTU = Image(
    "ubuntu",
    ("ubuntu", "debian"),
    "apt-get",
    "6.8.0-1018-raspi",
    (NFT,),
    "linux-modules-extra-6.8.0-1018-raspi",
)
ROCKY = Image(
    "rocky",
    ("rocky", "rhel", "centos", "fedora"),
    "dnf",
    "6.12.0-55.el10_0.x86_64",
    (NFT, TAR, ("cmp", "diffutils")),
    "kernel-modules-extra-6.12.0-55.el10_0.x86_64",
    selinux=True,
)
AMAZON = Image("amazon", ("amzn", "centos", "rhel", "fedora"), "yum", "5.15.1-1.amzn2.x86_64", (NFT,))
LEAP = Image(
    "leap", ("opensuse-leap", "suse", "opensuse"), "zypper", "6.4.0-150600.23-default", (NFT, ("awk", "gawk"))
)
IMAGES = (DEBIAN, UBUNTU, ROCKY, AMAZON, LEAP)


def change_facts(host: FakeHost, **changes: object) -> None:
    host.known_facts = dataclasses.replace(host.known_facts, **changes)  # type: ignore[arg-type]


def provides(command: str) -> Callable[[FakeHost], None]:
    """Return the installation callback of a package that provides this command."""
    return lambda host: change_facts(host, commands=host.known_facts.commands | {command})


def boot(host: FakeHost, image: Image) -> FakeHost:
    """Make the host a machine of this image that meets all requirements except for its packages."""
    seeds.fit(host)
    commands = seeds.FIT.commands - {"apt-get", *(command for command, _ in image.tools)} | {image.manager}
    selinux = "enforcing" if image.selinux else "disabled"
    change_facts(
        host, os_ids=image.os_ids, kernel=image.kernel, commands=commands, selinux=selinux, cpus=2,
        memory=4 << 30, clock=time.time(), nameservers=seeds.FIT.nameservers,
    )  # fmt: skip
    index, complete = f"/lib/modules/{image.kernel}/modules.dep", host.files[seeds.MODULES]
    host.write(index, complete.data.replace(b"br_netfilter", b"other") if image.modules else complete.data)
    host.repository = {package: provides(command) for command, package in image.tools}
    if image.modules:
        host.repository[image.modules] = lambda host: host.files.update({index: complete})
    if image.selinux:
        host.repository["container-selinux"] = _install_policy
    host.changes.clear()
    return host


def _install_policy(host: FakeHost) -> None:
    host.files[host._parents(POLICY)] = File(b"")


def installations(host: FakeHost) -> list[str]:
    """Return each run of the package manager, as its name followed by the packages."""
    return [change.subject for change in host.changes if change.op == "install_packages"]
