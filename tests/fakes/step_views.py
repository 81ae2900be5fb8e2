"""Targets and checks for steps on an in-memory machine."""

from __future__ import annotations

from kubeboot.engine.step import Check, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from tests.fakes.host import FakeHost


def target(host: FakeHost) -> Target:
    """Return a Target for the machine, without a cluster."""
    return Target(host, NoApi())


def check(step: Step, host: FakeHost) -> Check:
    """Return the result of the step's check on the machine."""
    return step.check(View(host, NoApi()), Values())
