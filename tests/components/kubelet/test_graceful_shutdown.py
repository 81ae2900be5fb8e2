"""A reset removes the drop-in that the kubelet writes for systemd-logind."""

from __future__ import annotations

import posixpath
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.kubelet import graceful_shutdown, kubelet_service
from kubeboot.components.kubelet.graceful_shutdown import LOGIND_DROP_IN
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import View
from kubeboot.kube.clients.api import NoApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.operations.remove.test_reset import go, journalled

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
BY_THE_KUBELET = b"# Kubelet logind override\n[Login]\nInhibitDelayMaxSec=60\n"
BY_THE_OWNER = b"[Login]\nInhibitDelayMaxSec=10\n"


@pytest.mark.parametrize(
    ("config", "is_needed"),
    [
        ({}, False),
        ({"shutdownGracePeriod": "0s"}, False),
        ({"shutdownGracePeriod": "1m"}, True),
        ({"shutdownGracePeriodByPodPriority": [{"priority": 0, "shutdownGracePeriodSeconds": 60}]}, True),
    ],
)
def test_a_kubelet_with_a_grace_period_starts_after_the_step(config: dict[str, Any], is_needed: bool) -> None:
    source = FakeSource()
    made = kubelet_service.steps(ClusterSpec(), NODE, source.catalog(), source, yaml_text.dump(config))
    steps = {step.id: step for step in made}
    assert ("kubelet/logind" in steps) == is_needed
    assert ("kubelet/logind" in steps[kubelet_service.SERVICE].requires) == is_needed


@pytest.mark.parametrize(
    ("before", "after"), [(None, None), (BY_THE_KUBELET, None), (BY_THE_OWNER, BY_THE_OWNER)]
)
def test_reset_undoes_what_the_kubelet_has_written(before: bytes | None, after: bytes | None) -> None:
    host, directory = FakeHost(), posixpath.dirname(LOGIND_DROP_IN)
    if before is not None:
        host.mkdir(directory)
        host.write(LOGIND_DROP_IN, before)
    [step] = graceful_shutdown.steps(NODE, {"shutdownGracePeriod": "1m"})
    journalled(host, *step.undo_without_change(View(host, NoApi())))
    host.mkdir(directory)
    host.write(LOGIND_DROP_IN, BY_THE_KUBELET)
    outcome, _ = go(host)
    assert outcome.failures == ()
    assert host.read(LOGIND_DROP_IN) == after
    assert (host.stat(directory) is None) == (before is None)
