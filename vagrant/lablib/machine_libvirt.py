"""The host's libvirt: its daemon, and the networks and volumes that Vagrant does not look after.

Nothing here changes libvirt's configuration.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import shutil
import stat
from pathlib import Path
from xml.etree import ElementTree

from kubeboot.base import errors
from lablib import machine_box, machine_host, machine_state, machine_vm, machine_vm_image, tools
from lablib.machine_host import as_root
from lablib.machine_state import Lab
from lablib.progress import say

MANAGEMENT_NETWORK, MANAGEMENT_SUBNET = "kubeboot.isolated", "192.168.156.0/24"
"""The network of the first interface in all closed labs. The Vagrantfile has the same values."""
_VIRSH = ("virsh", "--connect", "qemu:///system", "--quiet")
_DAEMONS = ("virtlogd", "libvirtd")
_RUN, _KVM = Path("/run"), Path("/dev/kvm")
_POOL = "default"
"""vagrant-libvirt's storage pool."""


def answers() -> bool:
    """Return whether libvirt's system daemon is running and this user can access it."""
    return shutil.which("virsh") is not None and machine_host.succeeds([*_VIRSH, "version"])


def ensure_daemon() -> None:
    """Ensure that libvirt is running. Daemons that are started directly are recorded for stop_daemon()."""
    with machine_state.locked(machine_state.LIBVIRT, wait=True):
        if answers():
            return
        if os.geteuid() != 0 and _is_forbidden():
            raise errors.KubebootError(
                "this user has no permission to access libvirt",
                hint="sudo usermod -aG libvirt $USER, then log in again",
            )
        say("starting libvirtd")
        if machine_host.SYSTEMD.is_dir():
            tools.run(as_root("systemctl", "start", "libvirtd"))
        else:
            for daemon in _DAEMONS:
                _start(daemon)
        machine_host.until(answers, "libvirt to start", 60, f"run `{' '.join(_VIRSH)} version` for the cause")


def _is_forbidden() -> bool:
    try:
        tools.run([*_VIRSH, "version"], env={"LC_ALL": "C"})
    except errors.KubebootError as error:
        return "Permission denied" in error.message or "authentication" in error.message
    return False


def _start(daemon: str) -> None:
    """Start a daemon on a host without systemd.

    Without udev, only root can open /dev/kvm. libvirt then finds KVM when it probes QEMU, but not when it
    checks the result, and so probes again for every request. Such a device is hidden from the daemon.
    """
    if _process(daemon):
        return
    command = (tools.find(daemon) or daemon, "--daemon")
    if daemon == "libvirtd" and _KVM.exists() and not _KVM.stat().st_mode & stat.S_IWGRP:
        command = (str(machine_vm_image.FILES / "without-kvm"), *command)
    tools.run(as_root(*command))
    _record(daemon).write_text(_process(daemon))


def _process(daemon: str) -> str:
    """Return the PID and start time of a daemon, or an empty string if it is not running."""
    with contextlib.suppress(OSError, ValueError):
        pid = int((_RUN / f"{daemon}.pid").read_text())
        if Path(f"/proc/{pid}/comm").read_text() == f"{daemon}\n" and (began := machine_host.started(pid)):
            return f"{pid} {began}"
    return ""


def _record(daemon: str) -> Path:
    return machine_state.root() / f"{daemon}.pid"


def stop_daemon() -> None:
    """Stop the daemons that ensure_daemon() started directly, unless a lab or a domain needs them."""
    with machine_state.locked(machine_state.LIBVIRT, wait=True):
        recorded = [daemon for daemon in reversed(_DAEMONS) if _record(daemon).exists()]
        if not recorded or _labs() or (answers() and _names("list")):
            return
        for daemon in recorded:
            if (process := _process(daemon)) and process == _record(daemon).read_text():
                say(f"stopping {daemon}")
                tools.run(as_root("kill", "-TERM", process.split()[0]))
                machine_host.until(lambda name=daemon: not _process(name), f"{daemon} to exit", 30)
            _record(daemon).unlink()


def needs_emulation() -> bool:
    """Return whether libvirt cannot use KVM, or KVM fails to boot the kernel of the lab's box."""
    if not machine_host.succeeds([*_VIRSH, "domcapabilities", "--virttype", "kvm"]):
        return True
    kernel = machine_box.current().kernel
    can_test = kernel.exists() and os.access(_KVM, os.R_OK | os.W_OK)
    return can_test and machine_vm.accelerator(kernel) != "kvm"


def subnets() -> list[str]:
    """Return the IPv4 subnets of all networks, including stopped ones, for which the host has no route."""
    return [str(subnet) for network in _networks() for subnet in _subnets(network)]


def ways_out(lab: Lab) -> list[str]:
    """Describe each network that would forward the lab's traffic.

    Vagrant creates isolated networks, but it reuses any network with the right subnet, whatever its mode.
    """
    wanted = {ipaddress.ip_network(subnet) for subnet in (lab.subnet, MANAGEMENT_SUBNET)}
    return [
        f"libvirt's network {name} forwards traffic, and has one of the lab's names or subnets"
        for network in _networks()
        if (name := network.findtext("name")) in (lab.prefix, MANAGEMENT_NETWORK)
        or wanted & _subnets(network)
        if network.find("forward") is not None
    ]


def remove_domains(lab: Lab) -> None:
    """Remove the lab's domains with their disks. A Vagrant that was killed may not have recorded them all.

    Another user's lab can have the same name, so the description must name this lab's Vagrantfile.
    """
    for name in {f"{lab.prefix}_{machine.name}" for machine in lab.machines} & {*_names("list", "--all")}:
        domain = _xml("dumpxml", name)
        if domain.findtext("description") == f"Source: {lab.vagrant_directory.resolve()}/Vagrantfile":
            if domain.get("id"):
                tools.run([*_VIRSH, "destroy", name])
            everything = ("--remove-all-storage", "--managed-save", "--snapshots-metadata")
            tools.run([*_VIRSH, "undefine", *everything, name])


def remove_leftovers(lab: Lab) -> None:
    """Remove what `vagrant destroy` can leave. What labs share stays until the last of them is removed."""
    remove_domains(lab)
    is_last = not _labs() - {lab.name}
    domains = [_xml("dumpxml", name) for name in _names("list", "--all")]
    used = {source.get("network") for each in domains for source in each.findall("devices/interface/source")}
    own = {lab.prefix, *((MANAGEMENT_NETWORK,) if is_last else ())}
    for network in (own - used) & {*_names("net-list", "--all")}:
        if network in _names("net-list"):
            tools.run([*_VIRSH, "net-destroy", network])
        tools.run([*_VIRSH, "net-undefine", network])
    if is_last and _POOL in _names("pool-list"):
        _remove_unused_box_volumes()


def _remove_unused_box_volumes() -> None:
    volumes = _volumes(_POOL)
    everywhere = [volume for pool in _names("pool-list") for volume in _volumes(pool)]
    needed = {volume.findtext("backingStore/path") for volume in everywhere}
    for volume in volumes:
        name, path = volume.findtext("name", ""), volume.findtext("target/path")
        if name.startswith(f"{machine_box.NAME}_vagrant_box_image_") and path not in needed:
            tools.run([*_VIRSH, "vol-delete", "--pool", _POOL, name])


def _labs() -> set[str]:
    labs = (machine_state.load(name) for name in machine_state.names())
    return {lab.name for lab in labs if lab and lab.provider == "libvirt"}


def _networks() -> list[ElementTree.Element]:
    return [_xml("net-dumpxml", name) for name in _names("net-list", "--all")]


def _subnets(network: ElementTree.Element) -> set[ipaddress.IPv4Network]:
    return {
        ipaddress.IPv4Interface(f"{ip.get('address')}/{ip.get('netmask') or ip.get('prefix', 24)}").network
        for ip in network.findall("ip")
        if ip.get("family", "ipv4") == "ipv4"
    }


def _volumes(pool: str) -> list[ElementTree.Element]:
    """`vol-list` has no --name, and a name may contain spaces, so the path's column is cut off."""
    rows = tools.run([*_VIRSH, "vol-list", "--pool", pool]).splitlines()
    names = [row.strip().rsplit("   ", 1)[0].strip() for row in rows if row.strip()]
    return [_xml("vol-dumpxml", "--pool", pool, name) for name in names]


def _names(*command: str) -> list[str]:
    return [line.strip() for line in tools.run([*_VIRSH, *command, "--name"]).splitlines() if line.strip()]


def _xml(*command: str) -> ElementTree.Element:
    return ElementTree.fromstring(tools.run([*_VIRSH, *command]))  # noqa: S314 - written by the local libvirt
