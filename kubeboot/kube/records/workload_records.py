"""The names of the ConfigMaps in which unfinished commands record the workloads that they are waiting for."""

from __future__ import annotations

from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Object

PREFIX = "kubeboot-workloads-"
COMMANDS = ("adopt", "os", "remove", "up", "upgrade")
"""The commands that write such a record."""
_ROLE = "kubeboot:workload-records"


def access_objects() -> tuple[Object, Object]:
    """Return the Role that lets a worker read the records before it drains itself, and its binding."""
    names = [PREFIX + command for command in COMMANDS]
    role, binding = rbac.reader_role(_ROLE, "configmaps", names[0], (rbac.NODES,))
    return {**role, "rules": [{**role["rules"][0], "resourceNames": names}]}, binding
