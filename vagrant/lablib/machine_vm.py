"""A lab with one virtual machine, which unlike a container has its own kernel, modules, swap and clock.

QEMU runs it, with KVM if KVM can boot a guest, and otherwise with emulation (TCG), which is ten times slower.

Unlike the libvirt provider, this one needs no daemon, and can emulate arm64. Debian's cloud kernel boots
without an initial RAM disk, and can then read only an NVMe disk.

Neither root nor a bridge is needed, because both NICs use QEMU's user networking. As on a Vagrant VM, the
first has the default route and the second is the cluster's network. Both are restricted, so QEMU passes on
only two kinds of connections: SSH from the host, and those that `forwarding` allows.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from kubeboot.base import errors
from lablib import machine_egress, machine_host, machine_vagrant, machine_vm_image, tools
from lablib.machine_state import Lab, Machine
from lablib.machine_vm_arch import ARCHITECTURES, KERNEL_OPTIONS
from lablib.machine_vm_image import Image
from lablib.progress import say

MEMORY, CPUS = "4096", "2"
SERIAL = "serial.log"
ANSWERS = 600.0
"""Seconds to wait for SSH. A boot takes 25 seconds on an idle host without KVM."""
_PID, _MONITOR, _DISK, _SHARE = "qemu.pid", "monitor", "disk.qcow2", "share.raw"
_TO_HOST, _HOST_PORT = "10.0.2.100:6443", "host-port"
"""The endpoint through which the machine can reach one port of the host, and the file that names the port."""
_KERNEL = f"root=/dev/nvme0n1 rw {KERNEL_OPTIONS}"
_KVM = ("-accel", "kvm", "-cpu", "host")
_TCG = ("-accel", "tcg,thread=multi,tb-size=2048")
"""When its cache of translated code is full, QEMU drops all of it. A cluster filled 512 MiB every minute."""


def boot(lab: Lab) -> None:
    """Start the machine if it is not running, and wait for SSH. Its disk persists across stops."""
    if running(lab):
        argv = Path(f"/proc/{_process(lab)[0]}/cmdline").read_text().split("\0")
        machine_egress.refuse(lab.name, machine_egress.qemu_ways_out(argv))
        return
    started, image, [machine] = time.monotonic(), machine_vm_image.ensure(lab.arch), lab.machines
    kind = "tcg" if lab.arch else accelerator(image.kernel)
    _make_disks(lab, image)
    argv = command(lab, machine, image, kind)
    machine_egress.refuse(lab.name, machine_egress.qemu_ways_out(argv))
    tools.run(argv)
    pid = (lab.directory / _PID).read_text().strip()
    (lab.directory / _PID).write_text(f"{pid} {machine_host.started(int(pid))}\n")
    config = machine_vagrant.ssh_entry(machine.name, "127.0.0.1", _forwarded(lab), image.key)
    lab.ssh_config.write_text(config)
    _await_ssh(lab, machine.name)
    say(f"  {machine.name} ({kind}) is ready after {time.monotonic() - started:.1f} s")


@contextlib.contextmanager
def forwarding(lab: Lab, port: int) -> Iterator[str]:
    """Let the machine reach a port on the host's loopback address. Yield the ADDRESS:PORT for it to use."""
    file = lab.directory / _HOST_PORT
    file.write_text(f"{port}\n")
    try:
        yield _TO_HOST
    finally:
        file.unlink()


def stop(lab: Lab) -> None:
    """Terminate the machine's QEMU, like a power failure. Do nothing if it is not running."""
    if not running(lab):
        return
    pid, began = _process(lab)
    os.kill(pid, signal.SIGTERM)
    machine_host.until(lambda: machine_host.started(pid) != began, "QEMU to exit", 30)


def running(lab: Lab) -> bool:
    """Return whether the QEMU process that was started for this lab is still running."""
    pid, began = _process(lab)
    return bool(began) and machine_host.started(pid) == began


def _process(lab: Lab) -> tuple[int, str]:
    """Return the PID and start time of the lab's QEMU. The time is empty if the startup never completed."""
    with contextlib.suppress(OSError, ValueError):
        pid, _, began = (lab.directory / _PID).read_text().strip().partition(" ")
        return int(pid), began
    return 0, ""


def accelerator(kernel: Path) -> str:
    """Return "kvm" if a test kernel boots under KVM as far as mounting its root file system, else "tcg"."""
    if not os.access("/dev/kvm", os.R_OK | os.W_OK):
        return "tcg"
    argv = [ARCHITECTURES[""].qemu, *_KVM, "-m", "512", "-display", "none", "-no-reboot", "-serial", "stdio"]
    argv += ["-nodefaults", "-kernel", str(kernel), "-append", "console=ttyS0 panic=-1"]
    try:
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, timeout=20, check=False)
    except subprocess.TimeoutExpired:
        return "tcg"
    return "kvm" if b"Unable to mount root fs" in done.stdout else "tcg"


def command(lab: Lab, machine: Machine, image: Image, kind: str) -> list[str]:
    """Return QEMU's command line. QEMU daemonizes once the machine is set up."""
    home, arch = lab.directory, ARCHITECTURES[lab.arch]
    accelerated = _KVM if kind == "kvm" else (*_TCG, "-cpu", arch.cpu)
    forward = shlex.join((str(machine_vm_image.FILES / "forward"), str(home / _HOST_PORT)))
    return [
        arch.qemu, "-machine", arch.board, *accelerated, "-smp", CPUS, "-m", MEMORY,
        "-nodefaults", "-no-user-config", "-display", "none", "-daemonize", "-pidfile", f"{home}/{_PID}",
        "-serial", f"file:{home}/{SERIAL}", "-qmp", f"unix:{home}/{_MONITOR},server=on,wait=off",
        "-kernel", str(image.kernel),
        "-append", f"{_KERNEL} {arch.kernel} systemd.hostname={machine.name}",
        # only one NVMe disk: the kernel probes them in parallel, so that their names can be swapped
        *_disk("disk", "nvme", f"file={home}/{_DISK},format=qcow2,cache=unsafe"),
        *_disk("share", "virtio-blk-pci", f"file={home}/{_SHARE},format=raw,readonly=on"),
        # with port 0, QEMU picks a free port, so two labs cannot conflict
        *_nic("nat", f"hostfwd=tcp:127.0.0.1:0-:22,guestfwd=tcp:{_TO_HOST}-cmd:{forward}"),
        *_nic("cluster", f"net={lab.subnet},dhcpstart={machine.address}"),
    ]  # fmt: skip


def _disk(name: str, device: str, options: str) -> list[str]:
    return ["-drive", f"if=none,id={name},{options}", "-device", f"{device},drive={name},serial={name}"]


def _nic(name: str, options: str) -> list[str]:
    """Return the options for a restricted NIC without a network boot ROM, which is in a separate package."""
    device = f"virtio-net-pci,netdev={name},romfile="
    return ["-netdev", f"user,id={name},restrict=on,ipv6=off,{options}", "-device", device]


def _make_disks(lab: Lab, image: Image) -> None:
    """Create the machine's copy-on-write disk if it is missing, and recreate the share's disk."""
    disk, share, home = lab.directory / _DISK, lab.directory / _SHARE, lab.directory / "share"
    if not disk.exists():
        backing = ("-b", str(image.disk), "-F", "raw")
        tools.run(["qemu-img", "create", "-q", "-f", "qcow2", *backing, str(disk)])
    share.unlink(missing_ok=True)
    size = sum(path.lstat().st_size // 4096 + 1 for path in home.rglob("*")) * 5 + (64 << 10)
    without = "^has_journal,^resize_inode"
    tools.run(
        [machine_vm_image.MKFS, "-q", "-L", "share", "-O", without, "-d", str(home), str(share), f"{size}k"]
    )


def _forwarded(lab: Lab) -> int:
    """Return the host port that is forwarded to the machine's SSH port."""
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.connect(str(lab.directory / _MONITOR))
        lines = monitor.makefile("rw")
        for question in ({"execute": "qmp_capabilities"}, _human("info usernet")):
            print(json.dumps(question), file=lines, flush=True)
        answers = (json.loads(line) for line in lines)
        told = next(str(a["return"]) for a in answers if a.get("return"))
    return int(next(row.split()[3] for row in told.splitlines() if "HOST_FORWARD" in row))


def _human(line: str) -> object:
    return {"execute": "human-monitor-command", "arguments": {"command-line": line}}


def _await_ssh(lab: Lab, name: str) -> None:
    end, last = time.monotonic() + ANSWERS, "nothing"
    while time.monotonic() < end:
        if not running(lab):
            raise errors.KubebootError(f"QEMU exited unexpectedly\n{_last_words(lab)}")
        try:
            with contextlib.closing(machine_vagrant.connect(lab, name)) as host:
                host.stat("/")
                return
        except errors.KubebootError as error:
            last = error.message
        time.sleep(1)
    raise errors.TimedOut(f"waited {ANSWERS:.0f} s for SSH: {last}\n{_last_words(lab)}")


def _last_words(lab: Lab) -> str:
    """Return the last lines of the console log, which is removed with a lab that fails to start."""
    lines = (lab.directory / SERIAL).read_text(errors="replace").splitlines()
    return "\n".join(f"  {line}" for line in lines[-25:])
