"""The program of a pod network that runs on every Node, attaches its pods and forwards their Services."""

from __future__ import annotations

import abc
from collections.abc import Mapping
from typing import ClassVar

from kubeboot.base.quoting import arg
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiView


class Agent(abc.ABC):
    """Where the agent runs, and what it knows. No pod starts on a Node without it."""

    title: ClassVar[str]
    namespace: ClassVar[str]
    daemon_set: ClassVar[str]
    labels: ClassVar[str]
    container: ClassVar[str]
    operator: ClassVar[str]
    """The Deployment without which no new agent becomes ready."""
    settings: ClassVar[str]
    """The ConfigMap with its settings."""
    interfaces: ClassVar[tuple[str, ...]]
    """Regular expressions for the names of the interfaces that it creates."""
    start_seconds: ClassVar[float]
    """How long a sound agent may take to start on a busy machine."""

    @abc.abstractmethod
    def probe_process(self, host: HostView) -> str:
        """Return the process that it keeps in the pod network, or "" if it is configured to have none."""

    @abc.abstractmethod
    def routers(self, host: HostView) -> Mapping[str, tuple[str, ...]]:
        """Return the other Nodes' own addresses in the pod network, as far as this machine knows them."""

    @abc.abstractmethod
    def may_have_policies(self, api: ApiView, namespace: str) -> bool:
        """Return whether something other than a NetworkPolicy may isolate this namespace or the probe."""

    def owns(self, pod: str) -> bool:
        """Return whether this is the name of one of its pods."""
        return pod.rpartition("-")[0] == self.daemon_set

    def pod_command(self, verb: str, node: str) -> str:
        """Return the kubectl command that gets, describes or deletes its pod on a Node."""
        return (
            f"kubectl -n {arg(self.namespace)} {verb} pod -l {arg(self.labels)} --field-selector "
            f"spec.nodeName={arg(node)}"
        )
