"""crictl and its configuration. They are only for troubleshooting, so no other step waits for them."""

from __future__ import annotations

import posixpath

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.base import yaml_text
from kubeboot.config.node import NodeSettings
from kubeboot.engine import journal
from kubeboot.engine.edits import detect
from kubeboot.engine.step import Check, Ok, Step, View
from kubeboot.engine.undo import RemovePath
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.local import SEARCH_PATH
from kubeboot.steps import artifacts, files

NAME = "crictl"
CONFIG = "/etc/crictl.yaml"
_TIMEOUT_SECONDS = 10
"""crictl's default of two seconds is too short for an overloaded machine."""


def is_user_managed(host: HostView, path: str) -> bool:
    """Return whether someone else provides the executable or configuration that belongs at `path`.

    A new file would hide one in the search path. That includes crictl.yaml, which crictl reads from its own
    directory if /etc has none. An executable that kubeboot installed is repaired like any other, but edits
    of the configuration are kept, because `crictl config` makes them.
    """
    if host.stat(path) is None:
        name = posixpath.basename(path)
        return any(host.stats(tuple(f"{directory}/{name}" for directory in SEARCH_PATH.split(":"))).values())
    if path == CONFIG and (written := journal.read_written(host).get(path)):
        is_damaged = b"\0" in (host.read(path) or b"")
        return not is_damaged and detect.in_file(host, path, written) is not None
    return all(undo != RemovePath(path) for _, undo in journal.read_intact_undos(host))


class EnsureCrictl(artifacts.EnsureBinary):
    """The crictl of the catalog, unless the machine has its own."""

    def exact_file(self) -> None:
        return None

    def check(self, view: View, values: Values) -> Check:
        result = super().check(view, values)
        return Ok() if result == Ok() or is_user_managed(view.host, self.binary.path) else result


class EnsureCrictlConfig(files.EnsureFile):
    """A configuration with the kubelet's runtime endpoint, unless the machine has its own."""

    def exact_file(self) -> None:
        return None

    def check(self, view: View, values: Values) -> Check:
        result = super().check(view, values)
        return Ok() if result == Ok() or is_user_managed(view.host, self.path) else result


def steps(node: NodeSettings, catalog: Catalog, source: Source) -> tuple[Step, ...]:
    """Return the steps for crictl, or none if the source does not have it."""
    if not catalog.has_binary(NAME):
        return ()
    endpoint = node.runtime_endpoint
    settings = {"runtime-endpoint": endpoint, "image-endpoint": endpoint, "timeout": _TIMEOUT_SECONDS}
    return (
        artifacts.binary_step("crictl/binary", node, catalog, source, NAME, kind=EnsureCrictl),
        EnsureCrictlConfig(
            id="crictl/config",
            title="Configure crictl",
            on=node.name,
            requires=frozenset({"trees/"}),
            path=CONFIG,
            data=f"# Written by kubeboot, which keeps your changes.\n{yaml_text.dump(settings)}".encode(),
        ),
    )
