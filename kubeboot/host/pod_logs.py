"""The pods of a machine, according to the kubelet's log directories. This needs no runtime and no API."""

from __future__ import annotations

import dataclasses

from kubeboot.host.api import HostView

DIRECTORY = "/var/log/pods"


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
