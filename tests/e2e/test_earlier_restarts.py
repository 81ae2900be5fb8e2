"""The current kubeboot updates an earlier kubeboot's cluster without restarting etcd or an API server."""

from __future__ import annotations

import pytest
from lablib import lock

from tests.e2e.support import earlier
from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=1)]

ETCD_FLAG = 'etcd: {extraArgs: [{name: quota-backend-bytes, value: "4294967296"}]}\n'
"""The earlier `init` and `join` put this flag at different positions in the manifest."""


def processes(lab: Lab) -> list[str]:
    return [lab[name].run("pidof", "etcd", "kube-apiserver").out for name in ("cp-1", "cp-2")]


def test_up_and_init_restart_no_etcd_or_api_server_and_report_only_the_manual_edit(lab: Lab) -> None:
    earlier.share_bundle(lab, lock.load())
    for machine in lab.machines:
        earlier.install(machine, earlier.BEFORE_NEW_PINS, earlier.NEWEST + ETCD_FLAG)
    own = ("--config", earlier.CONFIG, *earlier.PATIENT)
    printed = lab["cp-1"].run(*earlier.KUBEBOOT, "init", "--upload-certs", *own).out.splitlines()
    for name, line in zip(("worker-1", "cp-2"), printed, strict=False):
        lab[name].run(*earlier.KUBEBOOT, *line[line.index("join") :].split(), *own)
    lab["worker-1"].run("sh", "-c", "echo '[debug]' >>/etc/containerd/config.toml")
    before = processes(lab)
    output = kubeboot(lab, "up").err.splitlines()
    warnings = [line for line in output if "overwrites" in line or "Edited" in line]
    for name in ("cp-1", "cp-2"):
        lab[name].run("kubeboot", "init")
    assert processes(lab) == before
    kubeboot(lab, "plan")
    await_health(*lab.machines)
    assert len(warnings) == 1 and "/etc/containerd/conf.d" in warnings[0], "\n".join(warnings)
