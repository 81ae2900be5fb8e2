"""Control and inspect the virtual machine's swap, clock, resolver, modules and reboots."""

from __future__ import annotations

import contextlib
import json

from kubeboot.base import errors
from tests.e2e.support.harness import Machine
from tests.e2e.support.virtual import (
    PATIENCE,
    dns,
    eventually,
    kubectl,
)

MODULES = ("br_netfilter", "overlay", "nf_conntrack")
SWAP = r"""
for file in /swap1 /swap2 /swap3; do
  dd if=/dev/zero of=$file bs=1M count=16 status=none
  chmod 600 $file
  mkswap $file >/dev/null
done
echo '/swap1 none swap sw 0 0' >>/etc/fstab
printf '[Swap]\nWhat=/swap2\n[Install]\nWantedBy=swap.target\n' >/etc/systemd/system/swap2.swap
printf '[zram0]\nzram-size = 16\n' >/etc/systemd/zram-generator.conf
systemctl enable --quiet swap2.swap
mkdir -p /etc/systemd/system-generators
cat >/etc/systemd/system-generators/partitions <<'GENERATOR'
#!/bin/sh
printf '[Swap]\nWhat=/swap3\n' >"$3/swap3.swap"
mkdir -p "$3/swap.target.wants"
ln -s ../swap3.swap "$3/swap.target.wants/"
GENERATOR
chmod 755 /etc/systemd/system-generators/partitions
"""
"""Enables swap at the next boot: by fstab, a unit, a generator (like systemd's for partitions) and zram."""
NAME_SERVER, NAME, ADDRESS = "192.0.2.53", "behind-the-stub.example", "192.0.2.80"
BEHIND_THE_STUB = f"""
cat >/usr/local/lib/name_server.py
cat >/etc/systemd/system/name-server.service <<UNIT
[Service]
ExecStartPre=ip address replace {NAME_SERVER}/32 dev lo scope host
ExecStart=python3 /usr/local/lib/name_server.py {NAME_SERVER} {NAME} {ADDRESS}
[Install]
WantedBy=multi-user.target
UNIT
mkdir -p /etc/systemd/resolved.conf.d
printf '[Resolve]\\nDNS={NAME_SERVER}\\n' >/etc/systemd/resolved.conf.d/name-server.conf
systemctl enable --quiet --now name-server.service
systemctl restart systemd-resolved.service
"""
"""Starts a DNS server, read from stdin, that only systemd-resolved is configured to use."""


def keep_time(vm: Machine, word: str) -> None:
    """Enable or disable NTP. The default D-Bus timeout of 25 s is too short on a busy machine."""
    vm.run("env", "SYSTEMD_BUS_TIMEOUT=600s", "timedatectl", "set-ntp", word)


def set_clock(vm: Machine, seconds: float) -> None:
    vm.run("date", "--utc", "--set", f"@{seconds:.0f}")


def findings(vm: Machine) -> dict[str, dict[str, str]]:
    """Return the preflight findings by name."""
    done = vm.run("kubeboot", "preflight", "-o", "json", check=False)
    assert done.code in (0, 3), done.err
    return {found["name"]: found for found in json.loads(done.out)["findings"]}


def reboot(vm: Machine) -> None:
    """Reboot, and wait until SSH responds with a new boot ID."""
    last = boot_id(vm)
    with contextlib.suppress(errors.KubebootError):
        vm.run("systemctl", "reboot", check=False)
    eventually("another boot", 600, lambda: boot_id(vm) not in ("", last))


def boot_id(vm: Machine) -> str:
    with contextlib.suppress(errors.KubebootError):
        return vm.run("cat", "/proc/sys/kernel/random/boot_id", check=False).out.strip()
    return ""


def modules(vm: Machine) -> set[str]:
    return {line.split()[0] for line in vm.run("cat", "/proc/modules").out.splitlines()}


def swaps(vm: Machine) -> list[str]:
    return vm.run("cat", "/proc/swaps").out.splitlines()[1:]


def in_its_place(vm: Machine) -> bool:
    """Check that the modules are loaded, pods are in systemd's cgroup v2 slice, and swap is off."""
    assert modules(vm).issuperset(MODULES)
    vm.run("test", "-d", "/sys/fs/cgroup/kubepods.slice/kubepods-burstable.slice")
    assert vm.run("cat", "/proc/sys/net/bridge/bridge-nf-call-iptables").out.strip() == "1"
    return swaps(vm) == []


def await_cluster(vm: Machine) -> None:
    eventually("DNS", PATIENCE, lambda: dns(vm) == "10.96.0.1")
    kubectl(vm, "wait", "node/cp-1", "--for=condition=Ready", f"--timeout={PATIENCE:.0f}s")
    assert in_its_place(vm)


def last_word(vm: Machine) -> float:
    """Return the time of the previous boot's last journal entry, by the machine's clock."""
    line = vm.run("journalctl", "-b", "-1", "-n", "1", "-o", "json", "--no-pager").out
    return int(json.loads(line)["__REALTIME_TIMESTAMP"]) / 1e6
