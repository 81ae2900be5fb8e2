"""The flags of the control plane's components and of etcd."""

from __future__ import annotations

import re
from collections.abc import Iterator

from kubeboot.components.etcd import local_member
from kubeboot.host.api import HostView
from kubeboot.host.model import Process

_STATIC_POD = re.compile(r"pod[0-9a-f]{32}")
"""The uid of a static pod has no separators, unlike that of a workload which runs the same program."""


def list_processes(host: HostView) -> Iterator[Process]:
    """Yield the processes of this machine's static pods."""
    return (each for each in host.processes() if each.cmdline and _STATIC_POD.search(each.cgroup))


def read_flags(host: HostView, component: str) -> dict[str, str]:
    """Return the flags of a component's process, or those of its manifest if it does not run."""
    for process in list_processes(host):
        if process.cmdline[0].rpartition("/")[2] == component:
            return dict(word.removeprefix("--").partition("=")[::2] for word in process.cmdline[1:])
    return local_member.manifest_flags(local_member.read_manifest(host, component))
