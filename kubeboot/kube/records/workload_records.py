"""The names of the ConfigMaps in which unfinished commands record the workloads that they are waiting for."""

from __future__ import annotations

PREFIX = "kubeboot-workloads-"
COMMANDS = ("adopt", "os", "remove", "up", "upgrade")
"""The commands that write such a record."""
NAMES = tuple(PREFIX + command for command in COMMANDS)
