"""Makes a lab look like the machines of the manual, except for the network part of their addresses."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from lablib import build, lock, machine_docker

from tests.e2e.support.debian_packages import REPOSITORY
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.power import container, power, set_hostname
from tests.manual import pages

_ADDON_IMAGES = ("addon-gateway-", "addon-cert-manager-", "addon-lab-page")
_PREPARE = """
id ops || useradd --create-home ops
install -D -o ops -m 600 -t /home/ops/.ssh /home/vagrant/.ssh/authorized_keys
echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops
"""
_UPDATES = f"""rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*{REPOSITORY}
package $0 1 /opt/$0; package $0 2 /boot/vmlinuz-2
package $1 1 /opt/$1; package $1 2 /opt/$1
dpkg --install ./*-1.deb
"""
"""KERNEL PACKAGE"""
_CONNECT = """
ip link add {port} type veth peer name eth0 netns {desk}
ip link set {port} master {bridge} up
ip -n {desk} address add {address}/24 dev eth0
ip -n {desk} link set eth0 up
ip -n {desk} link set lo up
"""


def _lock(minor: str = "") -> lock.Lock:
    """Leave out the other addons, because every machine imports all images of a bundle."""
    full = lock.load(minor=minor, addons=True)
    names = [name for name in full.images if name.startswith(_ADDON_IMAGES) or not name.startswith("addon-")]
    images = {name: full.images[name] for name in names}
    return dataclasses.replace(full, images=images, data={**full.data, "selected": names})


def bundle() -> Path:
    """Build the bundle with the site's images and the next version of Kubernetes."""
    return build.build_of((_lock(), *map(_lock, lock.later_minors())))


def addon_images() -> list[str]:
    return [image.name for name, image in _lock().images.items() if name.startswith(_ADDON_IMAGES)]


def network(lab: Lab) -> str:
    """Return what stands for `pages.NETWORK` in this lab."""
    return f"{lab.machines[0].address.rpartition('.')[0]}."


def machine(lab: Lab, name: str) -> Machine:
    """Return the machine that has this name or address in the manual."""
    address = pages.MACHINES.get(name, name).replace(pages.NETWORK, network(lab))
    return next(each for each in lab.machines if each.address == address)


def prepare(lab: Lab) -> str:
    """Give the machines their names and the login `ops`. Return their lines for `known_hosts`."""
    keys = []
    for name in pages.MACHINES:
        each = machine(lab, name)
        each.run("sh", "-euc", _PREPARE)
        set_hostname(each, name)
        _set_restart(lab, each, "always")  # in place of firmware
        keys.append(f"{each.address} {each.run('cat', '/etc/ssh/ssh_host_ed25519_key.pub').out}")
    return "".join(keys)


def cause(lab: Lab, event: pages.Event) -> None:
    match event.text.split():
        case ["the", "kubelet", "stops", "on", address]:
            machine(lab, address).run("systemctl", "stop", "kubelet")
        case [address, "is", "lost"]:
            _set_restart(lab, machine(lab, address), "no")
            power(lab, machine(lab, address), "kill")
        case ["updates", "are", "published"]:
            for each in lab.machines:
                each.run("sh", "-euc", _UPDATES, *pages.UPDATES)
        case _:
            raise ValueError(f"unknown event: {event.text}")


def _set_restart(lab: Lab, each: Machine, policy: str) -> None:
    subprocess.check_output(("docker", "update", f"--restart={policy}", container(lab, each)))


@contextlib.contextmanager
def workstation(lab: Lab) -> Iterator[str]:
    """Yield a network namespace on the machines' network. It has no route out of the lab."""
    desk, (docker_network,) = f"kubeboot-reader-{os.getpid()}", machine_docker.networks(lab.name)
    script = _CONNECT.format(
        desk=desk, port=f"desk{os.getpid()}", bridge=f"br-{docker_network[:12]}", address=f"{network(lab)}250"
    )
    subprocess.run(("ip", "netns", "add", desk), check=True)
    try:
        subprocess.run(("sh", "-ec", script), check=True)
        yield desk
    finally:
        subprocess.run(("ip", "netns", "delete", desk), check=True)
