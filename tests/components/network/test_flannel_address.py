"""flannel on a machine whose address has changed."""

from __future__ import annotations

import pytest

from kubeboot.components.network import flannel
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Link, Process
from kubeboot.kube.clients.api import NoApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def test_flannel_is_restarted_when_the_address_that_it_uses_no_longer_exists() -> None:
    host, node = FakeHost(), NodeSettings("worker-1", "192.0.2.92", "worker")
    (step,) = flannel.address_steps(ClusterSpec(), node)
    target = Target(host, NoApi())
    assert step.check(target.view, Values()) == Ok(), "it does not run here"
    command = ("/opt/bin/flanneld", "--kube-subnet-mgr", "--iface=192.0.2.21")
    host.process_table[7] = Process(7, "flanneld", "/kubepods.slice/x", command)
    host.link_table["eth0"] = Link("eth0", addresses=("192.0.2.21/24",))
    assert step.check(target.view, Values()) == Ok()
    host.link_table["eth0"] = Link("eth0", addresses=("192.0.2.92/24",))
    assert step.check(target.view, Values()) == Drift(
        "restart flannel, which uses 192.0.2.21 instead of 192.0.2.92", "change"
    )
    step.apply(target, Values())
    assert 7 not in host.process_table and step.check(target.view, Values()) == Ok()
