"""`os upgrade` installs another Debian kernel in the virtual machine, and the Node comes back on it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import virtual
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import nodes
from tests.e2e.support.vm_kernel import (
    BOOT_LOADER,
    publish_other_kernel,
    running_kernel,
)

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu")]


def test_the_node_is_ready_on_the_new_kernel(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    release = publish_other_kernel(cp, tmp_path)
    print(f"kernel {running_kernel(cp)} → {release}")
    cp.run("install", "-D", "/dev/stdin", "/etc/kernel/postinst.d/zz-kexec", stdin=BOOT_LOADER)
    virtual.init(cp)
    virtual.from_workstation(lab, "os", "upgrade", "--yes", *virtual.SLOW[:2])
    cp.host.close()
    reported = virtual.kubectl(cp, "get", "node", cp.name, "-o", "jsonpath={.status.nodeInfo.kernelVersion}")
    assert running_kernel(cp) == release and reported.startswith(release) and cp.name in nodes(lab)
    virtual.eventually("DNS", virtual.PATIENCE, lambda: virtual.dns(cp) == "10.96.0.1")
