"""What the Cluster files of a command say about their cluster, and their upkeep when that changes."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kubeboot import errors, user_files
from kubeboot.cli import config_flags
from kubeboot.cli.runtime import Runtime
from kubeboot.config import yaml_document
from kubeboot.config.schema import KIND
from kubeboot.fleet.up import saved_identity

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import OpenHost
    from kubeboot.inventory.model import Inventory


@dataclasses.dataclass(frozen=True)
class ClusterFile:
    """The fields of one file that name a cluster. An empty field is not set."""

    path: str
    id: str = ""
    state: str = ""
    """`clusterState`, or `unknown` for a file that an earlier version saved."""
    name: str = ""
    endpoint: str = ""
    has_hosts: bool = False

    @classmethod
    def from_data(cls, path: str, data: Mapping[str, Any]) -> ClusterFile:
        """Read the fields from a document that has not been validated yet."""
        fields = ("clusterID", "clusterState", "clusterName", "controlPlaneEndpoint")
        cluster_id, state, name, endpoint = (str(data.get(field) or "") for field in fields)
        if not cluster_id and (cluster_id := saved_identity.read_earlier_id(Path(path))):
            state = "unknown"
        return cls(path, cluster_id, state, name, endpoint, bool(data.get("hosts")))

    @property
    def option(self) -> str:
        return f"--config {shlex.quote(self.path)}"

    def missing_cluster(
        self, failures: Mapping[str, errors.KubebootError], *, is_empty: bool
    ) -> errors.Unreachable:
        """Return the error for a cluster that no reachable control plane has. `is_empty`: no machine has."""
        restore = f"`kubeboot restore BACKUP {self.option}` brings it back from a backup"
        if self.state == "removed":
            what, hint = "was removed", f"`kubeboot up {self.option}` creates a new one, and {restore}"
        elif failures:
            what = f"was not found, but {', '.join(failures)} could not be examined"
            hint = f"make these control planes reachable; if all are lost, {restore}"
        else:
            what, hint = "is lost: its control planes are empty", f"check their addresses; {restore}"
            if is_empty:
                hint += (
                    f"; to start again with an empty cluster, retire the file and its kubeconfig with "
                    f"`kubeboot down {self.option}`, and run `kubeboot up {self.option}`"
                )
        message = f"the cluster of {self.path} {what}; nothing was changed"
        causes = "\n".join(error.message for error in failures.values()) or None
        return errors.Unreachable(message, hint=hint, output=causes, reason="KB_NO_CONTROL_PLANE")


def read(ctx: click.Context, paths: Sequence[str]) -> tuple[ClusterFile, ...]:
    """Read each file on its own. Mistakes are reported when the whole configuration is loaded."""
    if not paths:
        return ()
    from kubeboot.config import loader

    documents = loader.read_each(paths, config_flags.reader(ctx))
    return tuple(ClusterFile.from_data(path, data) for path, data in documents)


def find_in_directory() -> str | None:
    """Return ./cluster.yaml if it lists machines. Another user's file could run commands as this user."""
    path = Path(saved_identity.CLUSTER_FILE)
    with contextlib.suppress(OSError, ValueError):
        owners = (0, os.geteuid(), int(os.environ.get("SUDO_UID", "0")))
        if path.is_file() and path.stat().st_uid in owners:
            text = user_files.read_part(path, yaml_document.MAX_BYTES).replace(b"\0", b"")
            if all(word.encode() in text for word in ("kubeboot.io/", KIND, "hosts")):
                return str(path)
    return None


class SavedFiles:
    """Updates the files that have a cluster ID. A file that cannot be written causes only a warning."""

    def __init__(self, runtime: Runtime, files: Sequence[ClusterFile]) -> None:
        self._runtime = runtime
        self._files = {Path(each.path): each for each in files if each.id}

    @property
    def path(self) -> str:
        """The absolute path of the file with the machines, if it has an ID."""
        paths = (path for path, file in self._files.items() if file.has_hosts and path.is_file())
        return next((str(path.absolute()) for path in paths), "")

    def add(self, path: Path, cluster_id: str) -> None:
        """Include a saved file that had no ID when the command started."""
        self._files.setdefault(path, ClusterFile(str(path), cluster_id, "creating"))

    def begin(self, cluster_id: str) -> None:
        """Record a new ID before any machine has it, so that an interrupted run can be repeated."""
        for path, file in self._files.items():
            if file.id != cluster_id or file.state == "removed":
                self._retire(path, cluster_id, "creating")

    def begin_restore(self, cluster_id: str) -> None:
        """Record the restored cluster's ID. If the restore fails, `up` must not create an empty cluster."""
        for path, file in self._files.items():
            if file.id != cluster_id and self._retire(path, cluster_id, None):
                with self._runtime.pause_output():
                    self._runtime.say(f"{path} now has the ID of the restored cluster instead of {file.id}")

    def confirm(self) -> None:
        """Record that the cluster exists."""
        for path, file in self._files.items():
            if file.state:
                self._record(path, file.id, None)

    def retire(self) -> None:
        """Record that the cluster was removed."""
        for path, file in self._files.items():
            if self._retire(path, file.id, "removed"):
                self._runtime.say(f"{path} and its kubeconfig are retired until the next `up` or `restore`")

    def renew_kubeconfigs(self, inventory: Inventory, opener: OpenHost, *, is_rotated: bool = False) -> None:
        """Replace the retired kubeconfigs, and with `is_rotated` also those that have a former CA."""
        from kubeboot.fleet.access import kubeconfig
        from kubeboot.fleet.up import saved_files

        for path in self._files:
            if any(is_rotated or each.link.retired for each in saved_identity.find_kubeconfigs(path)):
                with self._warning():
                    access = kubeconfig.fetch(inventory, opener, warn=lambda text: None)
                    for renewed in saved_files.renew_kubeconfigs(path, access):
                        self._runtime.say(f"renewed {renewed}")

    def _retire(self, path: Path, cluster_id: str, state: str | None) -> bool:
        with self._warning():
            saved_identity.retire_kubeconfigs(path, self._files[path].id)
        return self._record(path, cluster_id, state)

    def _record(self, path: Path, cluster_id: str, state: str | None) -> bool:
        self._files[path] = dataclasses.replace(self._files[path], id=cluster_id, state=state or "")
        with self._warning():
            saved_identity.record(path, cluster_id, state)
            return True
        return False

    @contextlib.contextmanager
    def _warning(self) -> Iterator[None]:
        try:
            yield
        except errors.KubebootError as error:
            with self._runtime.pause_output():
                self._runtime.say(f"warning: {'; '.join(filter(None, (error.message, error.hint)))}")
