"""A step that changes haproxy's servers without the updater reloads it, wherever it was interrupted."""

from __future__ import annotations

import pytest

from kubeboot.components.backup.restore_steps import ReplaceServers
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Process
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

NODE = NodeSettings("w-1", "192.0.2.21", "worker")
OLD, NEW, MASTER = "192.0.2.11", "192.0.2.12", 40
STEPS = (
    haproxy.UpdateServers(
        id="update", title="", on="w-1", servers=(f"{NEW}:6443",), removed=frozenset({OLD})
    ),
    ReplaceServers(
        id="replace",
        title="",
        on="w-1",
        path=haproxy.CONFIG,
        spec=ClusterSpec(),
        node=NODE,
        backends=(("cp-2", NEW, 6443),),
    ),
)


@pytest.mark.parametrize("step", STEPS, ids=lambda step: step.id)
@pytest.mark.parametrize("failing_change", range(1, 5))
def test_the_next_run_reloads_haproxy(step: Step, failing_change: int) -> None:
    host = FakeHost("w-1")
    host.write(haproxy.CONFIG, haproxy.server_line(f"{OLD}:6443").encode())
    host.write(f"/proc/{MASTER}/status", b"PPid:\t1\n")
    host.process_table[MASTER] = Process(MASTER, "haproxy", cmdline=("haproxy", haproxy.CONFIG), cgroup="")
    target = Target(host, FakeApi())
    host.fail_at(len(host.changes) + failing_change, KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        step.apply(target, Values())
    host.faults.clear()

    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    assert list(haproxy.parse_servers(host.read(haproxy.CONFIG) or b"")) == [f"{NEW}:6443"]
    assert ("kill", str(MASTER)) in {(change.op, change.subject) for change in host.changes}
