"""Finds the known cause of a failed wait in the logs of its machine, and in the cluster's events.

The engine does this for every wait, so conditions do not have to. A cause is reported only with evidence from
the time of the failure: a log line or an event of a component that the wait concerns, or a log line of the
kubelet or containerd. Causes that contradict the current state of the machine are ruled out.
"""

from __future__ import annotations

import dataclasses
import itertools
import re
import time
from collections.abc import Iterable, Iterator

from kubeboot.base import clocks, errors, timeouts, unknown
from kubeboot.engine.known_causes import CAUSES, Cause
from kubeboot.host import last_words, pod_logs
from kubeboot.host.api import HostView
from kubeboot.host.cri.logs import parse_line
from kubeboot.host.no_machine import NO_MACHINE
from kubeboot.kube.clients.api import ApiView, NoApi, Object

LOG_DIR = pod_logs.DIRECTORY
MAX_LINES = 40
RECENT = 30.0
"""Maximum age of a running component's error, in unscaled seconds. A persistent error is logged again."""
BEFORE_WAIT = 15.0
"""Unscaled seconds by which a stopped component's error may precede the start of the wait."""

_API = r"\bAPI\b"
_NETWORK = r"pod network|\bcni\b|(?<! in kube-)flannel|\bDNS\b"
"""An object does not depend on flannel merely because it is in flannel's namespace."""
COMPONENTS = {
    "etcd": rf"{_API}|\betcd\b",
    "kube-apiserver": rf"{_API}|kube-apiserver",
    "kube-controller-manager": r"kube-controller-manager|pod network",
    "kube-scheduler": r"kube-scheduler|\bDNS\b",
    "haproxy": r"haproxy|the API to",
    "keepalived": r"keepalived",
    "kube-proxy": r"kube-proxy|\bDNS\b",
    "kube-flannel": _NETWORK,
    "cilium-operator": rf"{_NETWORK}|cilium",
    "cilium": rf"{_NETWORK}|cilium",
    "coredns": r"coredns|\bDNS\b",
    "kube-network-policies": r"kube-network-policies",
}
"""The cluster's containers, each with a pattern for the descriptions of waits that concern it."""
_CONTAINERS = {"cilium-agent": "cilium"}
"""The components whose container has another name than their pods."""
_API_PATH = frozenset({"etcd", "kube-apiserver", "haproxy"})

_PROGRESS = frozenset({"SuccessfulCreate", "Scheduled", "Pulled", "Created", "Started"})
"""Event reasons which show that earlier failures of the same object are resolved."""

_LOG_LINE = re.compile(r'[IWEF]\d{4} |\{"|time="|\[(ALERT|WARNING|NOTICE|INFO|ERROR|FATAL)\]')
_NO_NETWORK = re.compile(r"NetworkPluginNotReady|cni plugin not initialized")
_CRASHING = re.compile(r"restarting failed container=(\S+) pod=([a-z0-9.-]+)_([a-z0-9-]+)\(([\w-]+)\)")
"""Matches the message of a container in CrashLoopBackOff, such as an addon's container."""
_POD = re.compile(r"(?:\bpods?=[\[\"]+|/etc/kubernetes/manifests/)(?:([a-z0-9-]+)/)?([a-z0-9.-]+)")


@dataclasses.dataclass(frozen=True)
class FailedWait:
    """A failed wait: its condition, the last observed state, and the condition's explanation."""

    sentence: str
    last: str
    explanation: str = ""
    seconds: float = 0.0
    is_unanswered: bool = False
    """Whether the last request to the API or etcd got no answer."""

    @property
    def messages(self) -> tuple[str, ...]:
        """The condition's messages without the logs that it quotes, which are read with their timestamps."""
        return (*(line for line in self.explanation.splitlines() if not _LOG_LINE.match(line)), self.last)

    @property
    def text(self) -> str:
        return "\n".join((self.sentence, *self.messages))

    def concerns(self, component: str) -> bool:
        """Return whether the wait concerns a component or its function."""
        if self.is_unanswered and component in _API_PATH:
            return True
        pattern = COMPONENTS.get(component)
        return pattern is not None and re.search(pattern, self.text, re.IGNORECASE) is not None

    def concerns_object(self, namespace: str, name: str) -> bool:
        """Return whether the object is a relevant component's, or the wait mentions its owner."""
        owners = re.findall(rf"\b{re.escape(namespace)}/([a-z0-9][a-z0-9.-]*)", self.text)
        return self.concerns(_component_of(name)) or name.startswith(tuple(owners))


@dataclasses.dataclass(frozen=True)
class LogLine:
    source: str
    text: str

    def excerpt(self, length: int) -> str:
        """Return the text, shortened. The kubelet's message about a pod has the cause at its end."""
        text = self.text.strip()
        if len(text) <= length or "Error syncing pod" not in text:
            return text[:length]
        return "…" + text.rpartition(" podUID=")[0].replace("\\", "")[-length:]


@dataclasses.dataclass(frozen=True)
class LikelyCause:
    """A known cause, and the log line that shows it."""

    cause: Cause
    line: LogLine

    def with_fix(self, fix: str) -> LikelyCause:
        """Return the cause with a more exact fix."""
        return LikelyCause(dataclasses.replace(self.cause, fix=fix), self.line)

    def __str__(self) -> str:
        return (
            f"likely cause: {self.cause.meaning}\n"
            f"    seen in {self.line.source}: {self.line.excerpt(300)}\n"
            f"    fix: {self.cause.fix}"
        )


def diagnose(host: HostView, wait: FailedWait, api: ApiView | None = None) -> LikelyCause | None:
    """Return the most specific known cause of a failed wait, if there is evidence of one."""
    messages = [LogLine("the failed condition", text) for text in wait.messages]

    def examine() -> LikelyCause | None:
        if host is NO_MACHINE:
            return find_cause([*_read_events(api or NoApi(), wait, time.time()), *messages])
        events = _read_events(api or NoApi(), wait, host.facts().clock)
        return find_cause([*_read_logs(host, wait), *events, *messages], host)

    found = unknown.attempt(examine)
    if isinstance(found, unknown.Unknown):  # the machine cannot be reached
        quoted = [LogLine("the failed condition", text) for text in wait.explanation.splitlines()]
        return find_cause([*messages, *quoted])
    return found


def find_cause(lines: Iterable[LogLine], host: HostView | None = None) -> LikelyCause | None:
    """Return the most specific matching cause, with its latest line. `host` is used to rule out causes."""
    matches: dict[str, LikelyCause] = {}
    for line in lines:
        for cause in CAUSES:
            if cause.logged_by not in (None, line.source):
                continue
            if cause.pattern.search(line.text) and (host is None or cause.is_possible(host, line.text)):
                matches[cause.id] = LikelyCause(cause, line)
                break
    found = next((matches[cause.id] for cause in CAUSES if cause.id in matches), None)
    return LikelyCause(found.cause.for_machine(host), found.line) if found and host else found


def hint_of(error: errors.KubebootError) -> str | None:
    """Return an error's own hint, or else the fix of a known cause that its message proves."""
    found = None if error.hint else find_cause([LogLine("", error.message)])
    return found.cause.hint if found and found.cause.is_still_true is None else error.hint


def _read_logs(host: HostView, wait: FailedWait) -> Iterator[LogLine]:
    """Yield the log lines from the time of the failure, of the components that the wait concerns."""
    stopped_age = wait.seconds + timeouts.scaled(BEFORE_WAIT)
    running_age = min(stopped_age, timeouts.scaled(RECENT))
    failures: dict[str, pod_logs.StartFailure] = {}
    for unit in ("containerd", "kubelet"):
        is_active = host.unit(f"{unit}.service").active == "active"
        if is_active and unit == "containerd":
            continue  # the kubelet logs containerd's errors too, with the pod that they are about
        if is_active:
            texts = pod_logs.read_kubelet_journal(host, running_age)
            failures = pod_logs.start_failures(texts)
            texts = [*texts[-MAX_LINES:], *(each.line for each in failures.values())]
        else:
            journal = host.journal_tail(f"{unit}.service", last_words.MAX_LINES, stopped_age)
            texts = last_words.of_unit(journal, MAX_LINES)
        yield from (LogLine(unit, text) for text in texts if _is_relevant(text, wait))
    now = host.facts().clock
    running = _running_containers(host)
    for pod in host.listdir(LOG_DIR):
        namespace, _, name = pod.partition("_")
        component, failure = _component_of(name), failures.get(f"{namespace}/{name.partition('_')[0]}")
        if failure and failure.is_current:
            continue
        if namespace in ("kube-system", "kube-flannel") and wait.concerns(component):
            since = now - (running_age if component in running else stopped_age)
            yield from read_pod_logs(host, f"{LOG_DIR}/{pod}", since)
    for container, name, namespace, uid in _CRASHING.findall(wait.last):
        since = now - (running_age if container in running else stopped_age)
        lines = read_pod_logs(host, f"{LOG_DIR}/{namespace}_{name}_{uid}", since)
        yield from (line for line in lines if line.source == container)


def _read_events(api: ApiView, wait: FailedWait, now: float) -> Iterator[LogLine]:
    """Yield the messages of the cluster's events for the objects that the wait concerns."""
    failures = unknown.attempt(lambda: read_failures(api, now - wait.seconds - timeouts.scaled(BEFORE_WAIT)))
    if isinstance(failures, unknown.Unknown):  # there is no API server, or it denies the request
        return
    for failure in failures:
        if wait.concerns_object(failure.namespace, failure.name):
            yield LogLine(f"the events of {failure.subject}", failure.message)


@dataclasses.dataclass(frozen=True)
class Failure:
    """An event of an object that has made no progress since."""

    kind: str
    namespace: str
    name: str
    reason: str
    message: str

    @property
    def subject(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"


def read_failures(api: ApiView, since: float, namespace: str | None = None) -> Iterator[Failure]:
    """Return the failures of each object, oldest first. Kubernetes keeps events for an hour."""
    events = sorted(api.list("v1", "Event", namespace), key=_last_seen)
    failures: dict[str, list[Failure]] = {}
    for event in events:
        about = event.get("involvedObject") or {}
        texts = (about.get("kind"), about.get("namespace"), about.get("name"))
        failure = Failure(*(text or "" for text in (*texts, event.get("reason"), event.get("message"))))
        if failure.reason in _PROGRESS:
            failures[failure.subject] = []
        elif _last_seen(event) >= since:
            failures.setdefault(failure.subject, []).append(failure)
    return itertools.chain.from_iterable(failures.values())


def _last_seen(event: Object) -> float:
    """Return when an event was last reported. Controllers use one of several fields for this."""
    series = event.get("series") or {}
    times = (series.get("lastObservedTime"), event.get("lastTimestamp"), event.get("eventTime"))
    return _parse_timestamp(next(filter(None, times), ""))


def _is_relevant(text: str, wait: FailedWait) -> bool:
    """Return whether a kubelet log line mentions no pod, or only pods that the wait concerns.

    Every kubelet logs pod network errors until flannel runs. They only matter when waiting for the network.
    """
    if _NO_NETWORK.search(text) and not wait.concerns("kube-flannel") and "Ready" not in wait.sentence:
        return False
    return all(wait.concerns(_component_of(name)) for _, name in _POD.findall(text))


def _component_of(pod: str) -> str:
    return next((name for name in COMPONENTS if pod.startswith(name)), pod)


def _running_containers(host: HostView) -> frozenset[str]:
    containers = unknown.attempt(host.containers)
    if isinstance(containers, unknown.Unknown):  # containerd does not answer
        return frozenset()
    running = (each.name for each in containers if each.pid and not each.sandbox)
    return frozenset(_CONTAINERS.get(name, name) for name in running)


def read_pod_logs(
    host: HostView, directory: str, since: float, newest: int = 2, count: int = MAX_LINES
) -> Iterator[LogLine]:
    """Yield the last words in each container's newest logs. After a restart, the last may still be empty."""
    for container in host.listdir(directory):
        logs = sorted(host.listdir(f"{directory}/{container}"), key=lambda name: (len(name), name))[-newest:]
        for log in logs:
            data = host.read_end(f"{directory}/{container}/{log}", last_words.MAX_BYTES) or b""
            lines = [parse_line(line) for line in data.decode(errors="replace").splitlines()]
            for number in last_words.positions([message for _, message in lines], count):
                timestamp, message = lines[number]
                if _parse_timestamp(timestamp) >= since:
                    yield LogLine(container, message)


def _parse_timestamp(timestamp: str) -> float:
    """Return seconds since the epoch, or 0 for an invalid timestamp, so that the line counts as old."""
    return clocks.seconds_of(timestamp) or 0.0
