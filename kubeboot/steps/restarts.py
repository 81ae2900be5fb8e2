"""Health checks for a restarted unit or static pod, based on reports from after the restart."""

from __future__ import annotations

import dataclasses
import functools
import math
import re

from kubeboot.base import clocks, errors, yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.engine.journal import STATE_DIR
from kubeboot.engine.step import Crashing, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads, last_words
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.steps import pod_logs

API_SERVER = f"{MANIFEST_DIR}/kube-apiserver.yaml"
PAUSED_API_SERVER = f"{STATE_DIR}/kube-apiserver.yaml"
"""The manifest during a pause. A reset removes it with the journal's directory."""
INPUTS_ANNOTATION = "kubeboot.io/inputs"
"""The annotation with the digest of the inputs that a static pod's process was started with."""
POD_HASH = "kubernetes.io/config.hash"
"""The mirror pod annotation that holds the UID under which the kubelet runs the pod's containers."""

KUBELET_UNIT = "kubelet.service"
MAX_RESTARTS = 3
"""After this many restarts in a row a process counts as crashing, and is not waited for any longer."""
_TICKS_PER_SECOND = 100
"""The unit of start times in /proc/PID/stat, whatever the kernel's own tick rate is."""
_BOOT_TIME = re.compile(rb"^btime (\d+)$", re.MULTILINE)
_LINES = 40
_ERROR = re.compile(r'^[EF]\d{4} .*\berr="((?:[^"\\]|\\.)*)"|^Error: (.+)')
"""An error in a klog line, or printed by a component before its log is set up."""


def has_api_server(host: HostView) -> bool:
    """Return whether the machine has a static pod manifest for an API server."""
    return host.stat(API_SERVER) is not None


def read_api_server(host: HostView) -> bytes | None:
    """Return the API server's manifest, even if an interrupted run has left the server paused."""
    return host.read(API_SERVER) or host.read(PAUSED_API_SERVER)


def start_time(host: HostView, unit: str) -> float | None:
    """Return when the main process of a unit started, by the machine's clock; None if that is unknown.

    Infinity if it is not running: it is still to be started.
    """
    return process_start_time(host, host.unit(unit).pid)


def process_start_time(host: HostView, pid: int) -> float | None:
    """Return when a process started, with the same conventions as `start_time`."""
    batch_reads.prefetch(host, lambda: host.read("/proc/stat"), lambda: host.read(f"/proc/{pid}/stat"))
    boot = _BOOT_TIME.search(host.read("/proc/stat") or b"")
    if boot is None:
        return None
    stat = host.read(f"/proc/{pid}/stat") if pid else None
    if not stat:
        return math.inf
    return int(boot[1]) + int(stat.rpartition(b")")[2].split()[19]) / _TICKS_PER_SECOND


def now(host: HostView) -> float:
    """Return the current time by the machine's clock."""
    boot = _BOOT_TIME.search(host.read("/proc/stat") or b"")
    uptime = (host.read("/proc/uptime") or b"0").split()[0]
    return int(boot[1] if boot else 0) + float(uptime)


def unit_crash_error(host: HostView, unit: str) -> errors.KubebootError | None:
    """Return the error of a unit that crashes repeatedly, with the last error in its log."""
    state = host.unit(unit)
    if state.active == "active" or state.restarts < MAX_RESTARTS:
        return None
    log = "\n".join(last_words.of_unit(host.journal_tail(unit, last_words.MAX_LINES), _LINES))
    return _crash_error(unit.removesuffix(".service"), log, state.restarts)


def pod_crash_error(host: HostView, node: str, component: str) -> errors.KubebootError | None:
    """Return the error of a static pod that crashes repeatedly, with the last error in its log.

    Runs before the kubelet's start prove nothing: the count includes reboots, and a healthy log can be short.
    """
    crashes = pod_logs.count_crashes(host, node, component)
    if crashes.restarts < MAX_RESTARTS or crashes.began < (start_time(host, KUBELET_UNIT) or 0.0):
        return None
    error = _crash_error(component, pod_logs.tail_log(host, node, component, _LINES), crashes.restarts)
    error.age = now(host) - crashes.began
    return error


def _crash_error(name: str, log: str, restarts: int) -> Crashing:
    from kubeboot.engine import diagnosis  # a hundred patterns, only needed after a failure

    message = last_error(log)
    found = diagnosis.find_cause(diagnosis.LogLine(name, text) for text in log.splitlines())
    if found and found.cause.logged_by:
        message, hint = f"{found.cause.meaning} ({found.line.text.strip()[:300]})", found.cause.hint
    elif message:
        hint = (
            "correct the setting that the message mentions, then run the same command again; a setting that "
            "you omit keeps its current value in the cluster"
        )
    else:
        hint = "fix the cause that the log shows, then run the same command again"
    return Crashing(
        f"{name} crashes repeatedly ({restarts} restarts){f': {message}' if message else ''}",
        hint=hint,
        reason="KB_NOT_CONVERGED",
        output=None if message else log,
    )


def last_error(log: str) -> str:
    """Return the last error in the log of a Kubernetes component; empty if there is none."""
    matches = [match for line in log.splitlines() if (match := _ERROR.search(line))]
    message = matches[-1][1] or matches[-1][2] if matches else ""
    return message.replace('\\"', '"').replace("\\n", " ").strip()


def stale_status_reason(host: HostView, node: Object) -> str | None:
    """Return why a Node's status is not from the kubelet that is running now; None if it is."""
    kubelet = host.unit(KUBELET_UNIT)
    if kubelet.active != "active":
        return "its kubelet is not running"
    ready = (each for each in object_status.conditions(node) if each.get("type") == "Ready")
    heartbeat = next((each.get("lastHeartbeatTime") for each in ready), None)
    started = process_start_time(host, kubelet.pid)
    if started is None or heartbeat is None:
        return None
    if (reported := clocks.seconds_of(heartbeat)) is None:
        return f"the lastHeartbeatTime of its Node is malformed: {heartbeat}"
    # The kubelet uses the same machine's clock, and writes whole seconds.
    return "it has not reported since its kubelet was started" if reported + 1 <= started else None


@dataclasses.dataclass(frozen=True)
class UnitRuns:
    """A unit is active: its process did not exit after reading its configuration."""

    unit: str
    deadline: float = 120.0

    @property
    def sentence(self) -> str:
        return f"{self.unit} to stay up"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        state = view.host.unit(self.unit).active
        return None if state == "active" else f"it is {state}"

    def explain(self, view: View) -> str:
        return view.host.journal_tail(self.unit)

    def give_up(self, view: View) -> errors.KubebootError | None:
        return unit_crash_error(view.host, self.unit)


@functools.lru_cache(16)
def manifest_inputs(manifest: bytes) -> str | None:
    """Return the digest of its inputs in a static pod's manifest; a wait asks for it ten times a second."""
    try:
        return str(yaml_text.load_untrusted(manifest)["metadata"]["annotations"][INPUTS_ANNOTATION])
    except (ValueError, LookupError, TypeError):
        return None  # another installer wrote it, or it is damaged


def is_outdated(mirror_pod: Object, manifest: bytes) -> bool:
    """Return whether the mirror pod comes from another manifest than this one."""
    inputs: str | None = mirror_pod["metadata"].get("annotations", {}).get(INPUTS_ANNOTATION)
    return inputs != manifest_inputs(manifest)


@dataclasses.dataclass(frozen=True)
class StaticPodReady:
    """A static pod is ready, with its current manifest."""

    node: str
    component: str
    deadline: float = 240.0

    @property
    def sentence(self) -> str:
        return f"{self.component} to be ready"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        manifest = view.host.read(f"{MANIFEST_DIR}/{self.component}.yaml")
        if manifest is None:
            return "its manifest does not exist yet"
        name = f"{self.component}-{self.node}"
        pod = view.api.get("v1", "Pod", name, "kube-system")
        if pod is None:
            return "the kubelet has not reported it yet"
        if is_outdated(pod, manifest):
            return "it still runs with its old manifest"
        containers = pod.get("status", {}).get("containerStatuses") or ()
        if not containers or not all(container.get("ready") for container in containers):
            return "it is starting"
        # An outage of the API server restarts its clients, and also keeps the kubelet from reporting that.
        uid = pod["metadata"].get("annotations", {}).get(POD_HASH)
        if uid and any(pod_logs.has_restarted(view.host, name, uid, each) for each in containers):
            return "the kubelet has not reported its restart yet"
        return None

    def give_up(self, view: View) -> errors.KubebootError | None:
        return pod_crash_error(view.host, self.node, self.component)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, (self.component,))
