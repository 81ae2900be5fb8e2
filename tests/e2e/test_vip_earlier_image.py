"""The virtual IP with the keepalived image of earlier bundles: Alpine's layout, and keepalived before 2.3.

That keepalived resolves the link /usr/bin/wget to busybox, and starts it under that name.
"""

from __future__ import annotations

import pytest
from lablib import lock

from tests.e2e.support import earlier
from tests.e2e.support.harness import Lab, Machine

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines()]


def test_the_machine_acquires_the_virtual_ip(lab: Lab, cp: Machine) -> None:
    virtual = cp.address.rpartition(".")[0] + ".100"
    earlier.share_bundle(lab, lock.load(previous=True))
    cp.put(earlier.CONFIG, earlier.HEAD.encode())
    cp.run("kubeboot", "init", "--config", earlier.CONFIG, "--virtual-ip", virtual)
    assert "keepalived:2.2." in cp.run("cat", "/etc/kubernetes/manifests/keepalived.yaml").out
    assert f"{virtual}/32" in cp.run("ip", "-brief", "address").out
