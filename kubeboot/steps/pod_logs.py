"""The last log lines of static pods and of the kubelet, for errors."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import clocks
from kubeboot.host import last_words, pod_logs
from kubeboot.host.api import HostView
from kubeboot.host.cri.logs import parse_line
from kubeboot.host.pod_logs import DIRECTORY, LoggedPod

_LINES = 8
_OLD = 90.0
"""Seconds after which the log of a container that has ended is old."""
_NAME_LENGTH = 15
"""The kernel truncates the names of processes."""
BRIEF = 8.0
"""Seconds within which a component exits if it rejects its settings. Without an API server it takes ten."""
_LINE = 1 << 14
"""Bytes of a line at most. Docker writes the time at its end."""


def last_log_lines(host: HostView, node: str, components: Sequence[str]) -> str:
    """Return the last log lines of each component, or the kubelet's reason why it has no container.

    The log of a container that ended a while ago is marked as old, and the kubelet's is added.
    """
    failures = pod_logs.start_failures(pod_logs.read_kubelet_journal(host, _OLD))
    running, now = {process.name[:_NAME_LENGTH] for process in host.processes()}, host.facts().clock
    parts, needs_kubelet = [], False
    for name in components:
        failure = failures.get(f"kube-system/{name}-{node}")
        text, ended = _tail(host, node, name, _LINES)
        is_old = name[:_NAME_LENGTH] not in running and now - ended > _OLD
        if failure and failure.is_current:
            parts.append(f"{name} has no running container, so its log is old; kubelet:\n{failure.line}")
        elif text and is_old:
            parts.append(f"{name} (an old log, which ended {(now - ended) / 60:.0f} min ago):\n{text}")
        elif text:
            parts.append(f"{name}:\n{text}")
        needs_kubelet |= not failure and (is_old or not text)
    if needs_kubelet:
        parts.append(f"kubelet:\n{host.journal_tail('kubelet.service', _LINES)}")
    return "\n".join(parts)


@dataclasses.dataclass(frozen=True)
class Crashes:
    """How often a container has restarted, and when the earlier of its last two runs began."""

    restarts: int = 0
    began: float = 0.0


def count_crashes(host: HostView, node: str, component: str) -> Crashes:
    """Return the restarts of a static pod's container, if its last runs were short.

    Each start has its own log file, and the last ones are kept. A component that has run for a while does
    not crash because of its settings: it exits whenever the only API server is briefly unavailable.
    Each manifest has its own pod, and only the pod that has logged last counts.
    """
    starts = sorted(
        (_start_time(host, path), *_start_order(path)) for path in _log_files(host, node, component)
    )
    current = next((pod for time, pod, _ in reversed(starts) if time < math.inf), None)
    starts = sorted((start for start in starts if start[1] == current), key=lambda start: start[2])[-2:]
    if not starts or any(_seconds(host, f"{pod}/{number}.log") > BRIEF for _, pod, number in starts):
        return Crashes()
    return Crashes(starts[-1][2], min(time for time, _, _ in starts))


def has_restarted(host: HostView, pod: str, uid: str, status: Mapping[str, Any]) -> bool:
    """Return whether a static pod's container has a later run than the one that its status describes."""
    directory = LoggedPod("kube-system", pod, uid).directory
    return host.stat(f"{directory}/{status['name']}/{status['restartCount'] + 1}.log") is not None


def _start_time(host: HostView, path: str) -> float:
    """Return the time of a log's first line. An empty log belongs to a container that has just started."""
    time = _time(_first_line(host, path))
    return math.inf if time is None else time


def _seconds(host: HostView, path: str) -> float:
    """Return the time between the first line of a log and its last one."""
    first, last = _first_line(host, path), host.read_end(path, _LINE) or b""
    times = [time for line in (first, *last.splitlines()) if (time := _time(line)) is not None]
    return times[-1] - times[0] if times else 0.0


def _first_line(host: HostView, path: str) -> bytes:
    return (host.read_part(path, 0, _LINE) or b"").partition(b"\n")[0]


def _time(line: bytes) -> float | None:
    return clocks.seconds_of(parse_line(line.decode(errors="replace"))[0])


def tail_log(host: HostView, node: str, component: str, lines: int = _LINES) -> str:
    """The last words in a static pod's newest log that is not empty, without what the runtime adds."""
    return _tail(host, node, component, lines)[0]


def _tail(host: HostView, node: str, component: str, lines: int) -> tuple[str, float]:
    """Return the last words, and the time of the last line, which is infinite if it is unknown."""
    files = sorted(_log_files(host, node, component), key=_start_order)
    logs = [data.splitlines() for path in files if (data := host.read_end(path, last_words.MAX_BYTES))]
    if not logs:
        return "", math.inf
    newest = max(reversed(logs), key=lambda log: _time(log[-1]) or math.inf)
    texts = [parse_line(line.decode(errors="replace"))[1] for line in newest]
    return "\n".join(last_words.of(texts, lines)), _time(newest[-1]) or math.inf


def _log_files(host: HostView, node: str, component: str) -> list[str]:
    prefix = f"kube-system_{component}-{node}_"
    pods = [name for name in host.listdir(DIRECTORY) if name.startswith(prefix)]
    return [
        f"{DIRECTORY}/{pod}/{component}/{log}"
        for pod in pods
        for log in host.listdir(f"{DIRECTORY}/{pod}/{component}")
    ]


def _start_order(path: str) -> tuple[str, int]:
    """Return the pod's directory and the number of the start: 0.log is the first."""
    directory, _, name = path.rpartition("/")
    number = name.partition(".")[0]
    return directory, int(number) if number.isdigit() else -1
