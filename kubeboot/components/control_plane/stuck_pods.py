"""Makes a kubelet that has no API server apply a changed manifest.

Until it has reached an API server, a kubelet deletes no pod (`deletePod` in its source), and a static pod's
successor waits for that. After a reboot with a broken etcd or API server, a repair would never take effect.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Sequence

from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.etcd import local_member
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.steps import restarts, units

PREFIX = "repair/replace-"
_WITHOUT_NODE = re.compile(r'node \\?"[^"]+" not found|Attempting to register node')
_KUBELET_STEPS = frozenset({"kubelet/service", "kubelet/client-certificate", "kubeconfig/kubelet"})
"""These may stop the kubelet."""
_MANIFEST_STEPS = {local_member.ETCD: "etcd/manifest", api_server_pause.NAME: "control-plane/kube-apiserver"}


class ReplaceStuckPod(Step):
    """Ends a pod that is older than its manifest, and restarts the kubelet so that it forgets the pod."""

    name: str

    def check(self, view: View, values: Values) -> Check:
        host, path = view.host, local_member.manifest_path(self.name)
        kubelet = host.unit(restarts.KUBELET_UNIT)
        if kubelet.active != "active" or host.stat(path) is None:
            return Ok()
        pid = next(iter(api_server_pause.static_pod_pids(host, {self.name})), kubelet.pid)
        is_stuck = host.changed_since_start(pid, (path,)) and not _has_read_its_node(host)
        return Drift(f"start {self.name} with its new manifest", "change") if is_stuck else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return units.undo_unit(view, restarts.KUBELET_UNIT)

    def apply(self, target: Target, values: Values) -> None:
        """An API server without etcd is ended too, or it would delay the kubelet's start by two minutes."""
        api_server_pause.end_static_pods(target.host, frozenset({self.name, api_server_pause.NAME}))
        target.host.start(restarts.KUBELET_UNIT)


def _has_read_its_node(host: HostView) -> bool:
    """Until then, the kubelet complains at least every ten seconds. A silent journal proves nothing."""
    recent = host.journal_tail(restarts.KUBELET_UNIT, 200, 30.0)
    return bool(recent.strip()) and not _WITHOUT_NODE.search(recent)


def add_steps(plan: Plan, node: str) -> Plan:
    """Return the repair of a server with these steps. They run while it waits for the pods."""
    steps = list(plan.steps)
    known = plan.skipped | {step.id for step in steps}
    resumed = (step.id for step in steps if isinstance(step, api_server_pause.ResumeApiServer))
    earlier = (_KUBELET_STEPS & known).union(resumed)
    for name, manifest in ((name, step) for name, step in _MANIFEST_STEPS.items() if step in known):
        title, earlier = f"Make the kubelet start the repaired {name}", earlier | {manifest}
        steps.append(ReplaceStuckPod(id=f"{PREFIX}{name}", title=title, on=node, after=earlier, name=name))
        earlier |= {steps[-1].id}
    return dataclasses.replace(plan, steps=tuple(steps))
