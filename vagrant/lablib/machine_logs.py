"""Collects the logs and the state of a lab's machines into a directory."""

from __future__ import annotations

import io
import shutil
import tarfile
from concurrent import futures
from pathlib import Path

from lablib import machine_vagrant
from lablib.machine_state import Lab
from lablib.progress import say

REPORTS = {
    "journal.log": "journalctl --no-pager --output=short-precise",
    "kubelet.log": "journalctl --no-pager --output=short-precise --unit=kubelet",
    "containerd.log": "journalctl --no-pager --output=short-precise --unit=containerd",
    "units.txt": "systemctl --no-pager list-units --all",
    "processes.txt": "ps axf -o pid,ppid,user,lstart,rss,args",
    "network.txt": "ip address; ip route show table all; ss -ltnup",
    "nftables.txt": "nft list ruleset",
    "mounts.txt": "cat /proc/mounts",
    "containers.txt": "ctr -n k8s.io containers ls; ctr -n k8s.io tasks ls; ctr -n k8s.io images ls",
}
TREES = (
    "/var/log/pods",
    "/var/log/kubeboot",
    "/etc/kubernetes/manifests",
    "/var/lib/kubelet/config.yaml",
    "/etc/containerd/config.toml",
    "/etc/cni/net.d",
)
"""Keys and kubeconfigs are excluded, because logs get shared."""


def script() -> str:
    """Return a shell script that writes a tar archive of all REPORTS and TREES to stdout."""
    lines = ["set -u", "work=$(mktemp -d)", "trap 'rm -rf \"$work\"' EXIT", "exec 3>&1"]
    lines += [f'{{ {command}; }} >"$work/{name}" 2>&1' for name, command in REPORTS.items()]
    lines += [
        "set --",
        f"for tree in {' '.join(TREES)}; do",
        '  [ -e "$tree" ] && set -- "$@" "$tree"',
        "done",
    ]
    lines += ['tar -ch --warning=no-file-changed -C "$work" . "$@" >&3 2>/dev/null', "true"]
    return "\n".join(lines)


def collect(lab: Lab, directory: Path) -> Path:
    """Collect from all machines in parallel, into one directory each.

    An unreachable machine is reported and does not affect the others.
    """
    directory.mkdir(parents=True, exist_ok=True)
    with futures.ThreadPoolExecutor() as pool:
        asked = {m.name: pool.submit(_collect_one, lab, m.name, directory / m.name) for m in lab.booted}
    for name, future in asked.items():
        if error := future.exception():
            say(f"{name}: {error}")
    for name in ("vagrant.log", "serial.log"):
        if (log := lab.directory / name).exists():
            shutil.copy(log, directory)
    return directory.absolute()


def _collect_one(lab: Lab, name: str, into: Path) -> None:
    host = machine_vagrant.connect(lab, name)
    try:
        archive, complaints = io.BytesIO(), io.BytesIO()
        host.connection.stream(("sudo", "sh", "-c", script()), None, archive, complaints)
        archive.seek(0)
        with tarfile.open(fileobj=archive) as tar:
            tar.extraction_filter = getattr(tarfile, "data_filter", None)  # not in Debian 12's Python
            tar.extractall(into)  # noqa: S202
    finally:
        host.close()
