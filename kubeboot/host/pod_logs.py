"""The pods of a machine, according to the kubelet's log directories. This needs no runtime and no API."""

from __future__ import annotations

import dataclasses
import re
from typing import NamedTuple

from kubeboot.host import last_words
from kubeboot.host.api import HostView

DIRECTORY = "/var/log/pods"
_SYNC_ERROR = re.compile(r'"Error syncing pod, skipping" err="(.*)" pod="([a-z0-9.-]+/[a-z0-9.-]+)"')
_NOT_STARTED = re.compile(r" with ((Create|Run)\w+Error|ErrImage\w+|Image\w+(Error|BackOff)): ")


@dataclasses.dataclass(frozen=True)
class LoggedPod:
    """A pod that runs on the machine, or did so recently."""

    namespace: str
    name: str
    uid: str

    @property
    def directory(self) -> str:
        return f"{DIRECTORY}/{self.namespace}_{self.name}_{self.uid}"


def list_pods(host: HostView) -> list[LoggedPod]:
    """Return the pods that have a log directory."""
    return [LoggedPod(*name.split("_")) for name in host.listdir(DIRECTORY) if name.count("_") == 2]


class StartFailure(NamedTuple):
    """The kubelet's last message that it could not start a container of a pod."""

    line: str
    is_current: bool
    """Whether no container has crashed since. The pod's own log is then old, and cannot show the cause."""


def read_kubelet_journal(host: HostView, seconds: float) -> list[str]:
    """Return the kubelet's recent lines. Without an API server, it logs twenty other errors each second."""
    return host.journal_tail("kubelet.service", last_words.MAX_LINES, seconds).splitlines()


def start_failures(journal: list[str]) -> dict[str, StartFailure]:
    """Return the failures in the kubelet's journal, by NAMESPACE/NAME of their pods."""
    found: dict[str, StartFailure] = {}
    for match in filter(None, map(_SYNC_ERROR.search, journal)):
        if _NOT_STARTED.search(match[1]):
            found[match[2]] = StartFailure(match.string, is_current=True)
        elif match[2] in found and "CrashLoopBackOff" in match[1]:
            found[match[2]] = found[match[2]]._replace(is_current=False)
    return found
