"""Steps for the user's playbooks. Each runs once: a mark on the machine or in the cluster has its digest."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Callable

from kubeboot.engine import journal
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import Object
from kubeboot.steps.objects import EnsureObject

MARKS = f"{journal.STATE_DIR}/hooks"
CONFIG_MAP = "kubeboot-hooks"

Play = Callable[[], None]
"""Runs the playbook; HookFailed has the message of the task that failed."""


class MachineHook(Step):
    """A playbook has run on this machine. `reset` removes the mark with kubeboot's directory."""

    playbook: str
    hook: str
    """The name of the hook, such as `before_host`."""
    digest: str = dataclasses.field(repr=False)
    run_playbook: Play = dataclasses.field(repr=False, compare=False)
    verify: Callable[[HostView], None] | None = dataclasses.field(default=None, repr=False, compare=False)
    """Raises if the playbook has not provided the configured paths. It then runs again the next time."""

    @property
    def is_first(self) -> bool:
        return self.hook in ("before_host", "before_init")

    def may_write(self, path: str) -> bool:
        return self.is_first

    def check(self, view: View, values: Values) -> Check:
        mark = view.host.read(self._mark)
        if mark == self.digest.encode():
            return Ok()
        return Drift(describe_hook(self.playbook, self.hook), "create" if mark is None else "change")

    def apply(self, target: Target, values: Values) -> None:
        self.run_playbook()
        if self.verify:
            self.verify(target.host)
        target.host.mkdir(MARKS, 0o700)
        target.host.write(self._mark, self.digest.encode(), 0o600)

    @property
    def _mark(self) -> str:
        return posixpath.join(MARKS, self.hook)


class ClusterHook(EnsureObject):
    """A playbook has run for this cluster. Its mark is a ConfigMap."""

    playbook: str
    hook: str
    run_playbook: Play = dataclasses.field(repr=False, compare=False)

    def check(self, view: View, values: Values) -> Check:
        result = super().check(view, values)
        if not isinstance(result, Drift):
            return result
        return Drift(describe_hook(self.playbook, self.hook), result.change)

    def apply(self, target: Target, values: Values) -> None:
        self.run_playbook()
        super().apply(target, values)


def describe_hook(playbook: str, place: str) -> str:
    return f"run {playbook} ({place})"


def hook_mark(place: str, digest: str) -> Object:
    """Return the ConfigMap with the digest of a playbook that has run for the cluster."""
    metadata = {"name": CONFIG_MAP, "namespace": KUBE_SYSTEM}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {place: digest}}
