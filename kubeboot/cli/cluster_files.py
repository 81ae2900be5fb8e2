"""What the Cluster files of a command say about their cluster, and the upkeep of their kubeconfigs."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, ownership, unknown, user_files
from kubeboot.base.quoting import arg
from kubeboot.cli import config_flags
from kubeboot.cli.removed_clusters import RemovedClusters
from kubeboot.cli.runtime import Runtime
from kubeboot.config import yaml_document
from kubeboot.config.schema import KIND
from kubeboot.migrations import saved_files as earlier_files
from kubeboot.operations.up import saved_identity

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import OpenHost
    from kubeboot.inventory.model import Inventory


@dataclasses.dataclass(frozen=True)
class ClusterFile:
    """The fields of one file that name a cluster. An empty field is not set."""

    path: str
    id: str = ""
    state: str = ""
    """Set if the file must still be converted, and until then allows the creation of its cluster."""
    name: str = ""
    endpoint: str = ""
    machines: frozenset[tuple[str, str]] = frozenset()
    """The addresses and SSH hosts in `hosts`, each with its port."""
    known_as: frozenset[str] = frozenset()
    """How a cluster can recognize them: by their addresses, or else by their names and SSH hosts."""
    has_hosts: bool = False
    is_overridden: bool = False
    """Whether its ID was dropped, because a later file lists other machines."""

    @classmethod
    def from_data(cls, path: str, data: Mapping[str, Any]) -> ClusterFile:
        """Read the fields from a document that has not been validated yet."""
        name, endpoint = (str(data.get(field) or "") for field in ("clusterName", "controlPlaneEndpoint"))
        cluster_id, state = earlier_files.read_identity(Path(path), data)
        machines, known_as = set[tuple[str, str]](), set[str]()
        with contextlib.suppress(TypeError, AttributeError):
            for host in data.get("hosts") or ():
                ssh, address = {**(data.get("ssh") or {}), **(host.get("ssh") or {})}, host.get("address")
                login = str(ssh.get("host") or address or host.get("name")).lower()
                machines |= {(login, str(ssh.get("port") or 22)), *([(address, "22")] if address else ())}
                known_as |= {str(address)} if address else {login, str(host.get("name") or login)}
        listed = (frozenset(machines), frozenset(known_as), bool(data.get("hosts")))
        return cls(path, cluster_id, state, name, endpoint, *listed)

    @property
    def is_regular(self) -> bool:
        return Path(self.path).is_file() and user_files.is_lasting(self.path)

    @property
    def option(self) -> str:
        return f"--config {arg(self.path, own=True) if self.is_regular else 'FILE'}"

    def unreadable_machines(self, failures: Mapping[str, errors.KubebootError]) -> errors.Unreachable:
        """Return the error for a removed cluster whose machines cannot all be shown to be empty."""
        return errors.Unreachable(
            f"the cluster of {self.path} was removed, but {', '.join(failures)} could not be examined, and "
            "may belong to a later one; nothing was changed",
            hint="make these machines reachable, and run the same command again",
            output="\n".join(error.message for error in failures.values()),
            reason="KB_NO_CONTROL_PLANE",
        )

    def missing_cluster(
        self, state: str, flags: str, failures: Mapping[str, errors.KubebootError], *, is_empty: bool
    ) -> errors.Unreachable:
        """Return the error for a cluster that no reachable control plane has. `is_empty`: no machine has."""
        restore = f"`kubeboot restore BACKUP {flags}` brings it back from a backup"
        if state == "removed":
            what, hint = "was removed", f"`kubeboot up {flags}` creates a new one, and {restore}"
        elif failures:
            what = f"was not found, but {', '.join(failures)} could not be examined"
            hint = f"make these control planes reachable; if all are lost, {restore}"
        else:
            what = "was not found: the listed control planes are empty"
            hint = f"check their addresses; if the cluster is lost, {restore}"
            if is_empty:
                hint += (
                    f", and `kubeboot up {flags} --new-cluster` replaces it with an empty one; if the file "
                    "is a copy for another cluster, remove clusterID from it"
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
    return layer([ClusterFile.from_data(path, data) for path, data in documents])


def layer(files: Sequence[ClusterFile]) -> tuple[ClusterFile, ...]:
    """Drop the ID of a file whose machines are all replaced, unless a later ID shows a mix of clusters."""
    machines = next((each.machines for each in reversed(files) if each.has_hosts), frozenset())
    return tuple(
        dataclasses.replace(file, id="", state="", is_overridden=True)
        if file.id and file.machines and file.machines.isdisjoint(machines) and not any(e.id for e in later)
        else file
        for file, later in ((file, files[position + 1 :]) for position, file in enumerate(files))
    )


def find_in_directory() -> str | None:
    """Return ./cluster.yaml if it lists machines. Another user's file could run commands as this user."""
    path = Path(saved_identity.CLUSTER_FILE)
    with contextlib.suppress(OSError, ValueError):
        if path.is_file() and path.stat().st_uid in ownership.callers():
            text = user_files.decode(user_files.read_part(path, yaml_document.MAX_BYTES), "replace")
            if all(word in text for word in ("kubeboot.io/", KIND, "hosts")):
                return str(path)
    return None


class SavedFiles:
    """Keeps the kubeconfigs beside the Cluster files current. A failure causes only a warning."""

    def __init__(self, runtime: Runtime, files: Sequence[ClusterFile]) -> None:
        self._runtime, self._cluster_id, self._is_new = runtime, "", False
        self.sources = tuple(each.path for each in files)
        self._listing = next((each for each in reversed(files) if each.has_hosts), None)
        self._files = [each for each in files if each.id or each is self._listing]
        self._lacks_id = not any(each.id or each.is_overridden for each in files)

    @property
    def path(self) -> str:
        """The absolute path of the file with the machines, if it has an ID."""
        file = self._listing
        return str(Path(file.path).absolute()) if file and file.id and file.is_regular else ""

    def before_creation(self) -> None:
        self._is_new = True

    def before_changes(self, cluster_id: str) -> None:
        self._cluster_id = cluster_id
        RemovedClusters(self._runtime).forget(cluster_id)

    def confirm(self) -> None:
        """Make sure that the files protect the cluster, now that it exists."""
        line = f"`clusterID: {self._cluster_id}`"
        for file in (each for each in self._files if each.state and self._cluster_id):
            change = earlier_files.describe_conversion(file.state, self._cluster_id)
            if not (file.is_regular and earlier_files.convert(Path(file.path), self._cluster_id)):
                self.warn(f"{change} in {file.path}, or `up` may replace a lost cluster with an empty one")
        if self._listing and self._lacks_id and self._is_new:
            self._runtime.say(
                f"note: add {line} to {self._listing.path}, so that `up` never replaces a lost cluster with "
                "an empty one"
            )

    def retire_kubeconfigs(self) -> None:
        """Record that the cluster was removed."""
        for path in self._paths():
            saved_identity.retire_kubeconfigs(path, self._cluster_id)

    def renew_kubeconfigs(
        self, inventory: Inventory, opener: OpenHost, *, is_rotated: bool = False, group: str = ""
    ) -> None:
        """Replace the kubeconfigs of a predecessor, and with `is_rotated` those that have a former CA.

        Those that precede the administrators' `group` are replaced too.
        """
        from kubeboot.operations.kubeconfig import kubeconfig
        from kubeboot.operations.up import saved_files

        def renew(path: Path) -> None:
            has_former_ca = is_rotated and any(saved_identity.find_kubeconfigs(path))
            is_revoked = group and saved_files.has_revoked(path, self._cluster_id, group)
            if not (has_former_ca or is_revoked or saved_files.lacks_kubeconfig(path, self._cluster_id)):
                return
            access = kubeconfig.fetch(inventory, opener, warn=lambda text: None)
            for renewed in saved_files.renew_kubeconfigs(path, access):
                self._runtime.say(f"renewed {renewed}")
            if saved_files.lacks_kubeconfig(path, access.cluster_id):
                saved_files.save_kubeconfig(path, access, self.warn)

        for path in self._paths():
            if isinstance(failed := unknown.attempt(functools.partial(renew, path)), unknown.Unknown):
                self.warn("; ".join(filter(None, (failed.why, failed.error.hint))))

    def newest_group(self, authority: bytes) -> str:
        """Return the newest administrators' group in the kubeconfigs for the cluster with this CA."""
        from kubeboot.kube.bootstrap import administrators
        from kubeboot.operations.up import saved_files

        return administrators.newest(*(saved_files.newest_group(path, authority) for path in self._paths()))

    def warn(self, text: str) -> None:
        self._runtime.say(f"warning: {text}")

    def _paths(self) -> list[Path]:
        return [Path(each.path) for each in self._files if each.is_regular]
