"""`os upgrade` installs another Debian kernel in the virtual machine, and the Node comes back on it."""

from __future__ import annotations

import pytest

from tests.e2e import virtual
from tests.e2e.harness import Lab, Machine
from tests.e2e.test_os import REPOSITORY
from tests.e2e.test_up import nodes

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu")]

BOOT_LOADER = b"""#!/bin/sh
exec kexec --load "$2" --initrd "/boot/initrd.img-$1" --reuse-cmdline
"""
"""QEMU always starts the same kernel, but `systemctl reboot` prefers one that kexec has loaded."""
PREPARE = f"""export DEBIAN_FRONTEND=noninteractive
resolvectl dns eth0 10.0.2.3
apt-get -q update
apt-get -q install --yes --no-install-recommends kexec-tools initramfs-tools zstd
echo MODULES=dep >/etc/initramfs-tools/conf.d/lab
{REPOSITORY}
package kernel 1 /opt/kernel
package kernel 2 /opt/kernel 'Depends: linux-image-amd64'
dpkg --install kernel-1.deb
"""
"""The machine runs the newest cloud kernel, so a metapackage leads from there to the standard one."""


def test_the_node_is_ready_on_the_new_kernel(lab: Lab, cp: Machine) -> None:
    before = cp.run("uname", "-r").out.strip()
    cp.run("sh", "-euc", PREPARE)
    cp.run("install", "-D", "/dev/stdin", "/etc/kernel/postinst.d/zz-kexec", stdin=BOOT_LOADER)
    virtual.init(cp)
    virtual.from_workstation(lab, "os", "upgrade", "--yes", *virtual.SLOW[:2])
    cp.host.close()
    reported = virtual.kubectl(cp, "get", "node", cp.name, "-o", "jsonpath={.status.nodeInfo.kernelVersion}")
    after = cp.run("uname", "-r").out.strip()
    assert after != before and reported.startswith(after) and cp.name in nodes(lab)
    virtual.eventually("DNS", virtual.PATIENCE, lambda: virtual.dns(cp) == "10.96.0.1")
