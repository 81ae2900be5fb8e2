"""Decides which cluster a command means, and compares it with everything else that names a cluster.

`cluster_sources` ranks the options and variables. Without any, the first default that applies is used: the
`hosts` in /etc/kubeboot/cluster.yaml, this machine's cluster, the user's kubeconfig, and ./cluster.yaml.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from kubeboot.base import errors, retries, unknown, user_files
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.base.quoting import arg
from kubeboot.cli import cluster_files, cluster_sources, config_flags, preloading, unasked_files
from kubeboot.cli.cluster_files import ClusterFile
from kubeboot.cli.cluster_sources import BY_KUBECONFIG, BY_SSH, THIS_MACHINE, Choice, Kind, Source, Trait
from kubeboot.cli.effects import EFFECTS, Effect
from kubeboot.cli.machine_lists import MachineLists
from kubeboot.cli.removed_clusters import Place, RemovedClusters
from kubeboot.cli.runtime import current_runtime
from kubeboot.cluster.machine import affiliation, named_cluster, user_kubeconfig
from kubeboot.cluster.machine.named_cluster import Found, Named
from kubeboot.cluster.machine.user_kubeconfig import UserKubeconfig
from kubeboot.components.cluster import drill_machine, succession
from kubeboot.host.api import CommandFailed, HostTarget, HostView
from kubeboot.inventory import comparison
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import ApiError, ApiUnavailable, ApiView
from kubeboot.kube.objects import cluster

if TYPE_CHECKING:
    from kubeboot.fleet.access.cluster_probe import Survey

_DEFAULT_KUBECONFIG = Source(Kind.CONTEXT, "KUBECONFIG")
_IN_DIRECTORY = Source(Kind.HOSTS, "./cluster.yaml")


class Resolver:
    """The cluster of one invocation on `host`. `saved` is a Cluster file to read before those of --config."""

    def __init__(self, ctx: click.Context, host: HostView, saved: Sequence[str] = ()) -> None:
        self._ctx, self._runtime, self._host = ctx, current_runtime(ctx), host
        command = ctx.command_path.partition(" ")[2]
        self.traits = cluster_sources.traits_of(command, merges_kubeconfig=ctx.params.get("merge", False))
        self.is_changing = EFFECTS[command] in (Effect.CLUSTER, Effect.SESSION)
        self.is_member = affiliation.has_cluster_files(host)
        self.removed, self._uses_removal = RemovedClusters(self._runtime), False
        if not self.removed.is_empty and self._own:
            self.note(self._own)
        self._config = cluster_sources.read(ctx, Kind.HOSTS)
        for path in saved:
            unasked_files.require_harmless(path, config_flags.reader(ctx))
        self._use_files((*saved, *ctx.params["config"]))
        self._choice = self._choose()
        self.source = self._choice.used
        """What leads to the cluster, or None if nothing does."""
        for each in self._choice.ignored if self.source else ():
            self._runtime.say(f"note: {each.label} is ignored, because {self._label} selects the cluster")
        for file in (each for each in self.files if each.is_overridden):
            self._runtime.say(f"note: clusterID in {file.path} is ignored, because its machines are replaced")

    @property
    def kind(self) -> Kind | None:
        return self.source.kind if self.source else None

    @property
    def is_explicit(self) -> bool:
        """Whether an option or variable other than --config names the cluster."""
        return self.source != _DEFAULT_KUBECONFIG and self.kind not in (None, Kind.HOSTS, Kind.LOCAL)

    @property
    def flags(self) -> str:
        """The options with which another command selects the same machines."""
        kind = self.kind if self.kind in (Kind.INVENTORY, Kind.FROM) else None
        words = [f"--{kind.value} {arg(self._ctx.params[kind.value], own=True)}"] if kind else []
        return " ".join((*words, *(each.option for each in self.files)))

    @property
    def saved_id(self) -> str | None:
        """The `clusterID` in effect."""
        return next((each.id for each in self._documents if each.id), None)

    @property
    def _label(self) -> str:
        return self.source.label if self.source else ""

    # Choosing the source.

    def _use_files(self, paths: Sequence[str]) -> None:
        self.files = cluster_files.read(self._ctx, paths)
        self.lists = MachineLists(self._ctx, paths, self.traits)

    def _choose(self) -> Choice:
        choice = cluster_sources.choose(
            list(self._sources()), self.traits, is_member=self.is_member, is_admin=self.is_admin
        )
        if choice.used is None:
            return self._default()
        is_beaten = choice.used.is_typed and self._config is not None and not self._config.is_typed
        if is_beaten and Trait.SETTINGS not in self.traits:
            self._use_files(())
        if choice.used.kind is Kind.HOSTS and Trait.API in self.traits and self._is_listed():
            return Choice(THIS_MACHINE, ignored=choice.ignored)
        return choice

    def _sources(self) -> Iterator[Source]:
        def read(*kinds: Kind) -> list[Source]:
            return [source for kind in kinds if (source := cluster_sources.read(self._ctx, kind))]

        yield from read(Kind.ADDRESSES)
        if Trait.API in self.traits:  # A file and its context are one source.
            parts = [each for each in read(*BY_KUBECONFIG) if not self._is_for_another_file(each)]
            yield from sorted(parts, key=lambda each: not each.is_typed)[:1]
        yield from read(Kind.INVENTORY, Kind.FROM)
        if self._config and any(each.has_hosts for each in self.files):
            yield self._config

    def _is_for_another_file(self, source: Source) -> bool:
        """KUBEBOOT_CONTEXT does not apply to admin.conf or --kubeconfig if that file lacks the context."""
        if source.kind is not Kind.CONTEXT or source.is_typed:
            return False
        if not (self.is_member or self._ctx.params["kubeconfig"]):
            return False
        with contextlib.suppress(errors.ConfigInvalid):
            return not self._load_kubeconfig(self._ctx.params["context"]).has_context
        return True

    @functools.cached_property
    def _system_files(self) -> tuple[ClusterFile, ...]:
        """The file in /etc, if it exists and this is a fleet command."""
        if Trait.STAYS in self.traits or self._ctx.params.get("merge"):
            return ()
        from kubeboot.config import loader

        return cluster_files.read(self._ctx, [str(loader.DEFAULT_FILE)])

    def _default(self) -> Choice:
        if system := next((each for each in self._system_files if each.has_hosts), None):
            self.files = (system, *self.files)
            return Choice(Source(Kind.HOSTS, system.path))
        if self.is_member and Trait.LOCAL in self.traits:
            return Choice(THIS_MACHINE)
        if Trait.API in self.traits and self._has_default_kubeconfig():
            return Choice(_DEFAULT_KUBECONFIG)
        if (
            not self._config
            and Trait.EXPLICIT not in self.traits
            and (path := cluster_files.find_in_directory())
        ):
            unasked_files.require_harmless(path, config_flags.reader(self._ctx))
            self._use_files((path,))
            self._runtime.say(f"using the machines and settings in {_IN_DIRECTORY.label}")
            return Choice(_IN_DIRECTORY, tuple(self._surroundings()) if self.is_changing else ())
        return Choice(THIS_MACHINE if Trait.LOCAL in self.traits and Trait.API not in self.traits else None)

    def _has_default_kubeconfig(self) -> bool:
        try:
            return user_kubeconfig.find(self._runtime.environ) is not None
        except errors.ConfigInvalid:  # This is reported when the file is used.
            return True

    def _surroundings(self) -> Iterator[Source]:
        """Yield what a user who has named no cluster may mean instead of the file in the directory."""
        if self.is_member:
            yield THIS_MACHINE
        if self._runtime.environ.get("KUBECONFIG") and self._has_default_kubeconfig():
            yield _DEFAULT_KUBECONFIG

    @functools.cached_property
    def is_admin(self) -> bool:
        """Whether this machine has an administrator's kubeconfig that the user can read."""
        with contextlib.suppress(CommandFailed):
            paths = (ADMIN_CONF, drill_machine.KUBECONFIG)
            return self.is_member and any(self._host.read(path) is not None for path in paths)
        return False

    @functools.cached_property
    def _own(self) -> Found | None:
        return named_cluster.read_machine(self._host, THIS_MACHINE.label) if self.is_member else None

    def _is_listed(self) -> bool:
        """Return whether this machine is one of the `hosts`, and not a namesake in another cluster."""
        from kubeboot.host.model import machine_addresses

        own_id = self._own.id if self._own else None
        saved = [each.id for each in self.files if each.id]
        if not self.is_member or any(own_id and not succession.stands_for(each, own_id) for each in saved):
            return False
        hosts = self.lists.inventory(Kind.HOSTS)
        # Behind NAT, the SSH hosts are not the machines' addresses.
        fits = (
            own_id and saved and self._own and not _known_as(self.files).isdisjoint(self._own.control_planes)
        )
        if fits and (self.is_admin or any(each.name == self._host.name.lower() for each in hosts.machines)):
            return True
        return comparison.lists(hosts, self._host.name, machine_addresses(self._host.facts()))

    # The user's kubeconfig.

    @functools.cached_property
    def kubeconfig(self) -> UserKubeconfig:
        """The file and the context that the options and variables select."""
        context = cluster_sources.read(self._ctx, Kind.CONTEXT) if Trait.API in self.traits else None
        if context is None or self._is_for_another_file(context):
            return self._load_kubeconfig(None)
        selected = self._load_kubeconfig(self._ctx.params["context"])
        if self._ctx.params["kubeconfig"] and not context.is_typed:
            current = self._load_kubeconfig(None)
            if current.has_context and current.cluster_entry != selected.cluster_entry:
                raise errors.Occupied(
                    f"{context.label} is {selected.context}, but the current context of {current.source} is "
                    f"{current.context}; nothing was changed",
                    hint=f"unset {context.label}, or give the context that you mean on the command line",
                    reason=affiliation.OTHER_CLUSTER,
                )
        return selected

    def _load_kubeconfig(self, context: str | None) -> UserKubeconfig:
        if path := self._ctx.params.get("kubeconfig"):
            return user_kubeconfig.load(path, context=context)
        environ = self._runtime.environ
        found = user_kubeconfig.find(environ, context)
        return found or user_kubeconfig.load(*user_kubeconfig.search_paths(environ), context=context)

    # What the other sources say.

    @functools.cached_property
    def named(self) -> tuple[Named, ...]:
        """Everything that must agree with the cluster that the command reaches."""
        if self.lists.paths:  # An invalid file may have been meant to name another cluster.
            self.lists.config(self.kind)
        of_sources = filter(None, map(self._named_by, self._choice.compared))
        return (*self._named_by_files(), *of_sources)

    @functools.cached_property
    def _documents(self) -> tuple[ClusterFile, ...]:
        """All documents whose settings apply, in ascending order of precedence."""
        below = self._system_files if Trait.SETTINGS in self.traits and self.kind is not Kind.FROM else ()
        if self.kind is Kind.INVENTORY:
            inventory = self.lists.inventory(Kind.INVENTORY)
            below += (ClusterFile.from_data(inventory.source, inventory.cluster),)
        return cluster_files.layer((*below, *self.files))

    @functools.cached_property
    def _expected(self) -> frozenset[str]:
        """The `hosts` that the cluster must have one of, unless the command runs on them anyway."""
        known_as = _known_as(self.files)
        is_on_them = self.kind in (Kind.HOSTS, Kind.ADDRESSES) or (
            known_as and self.kind is Kind.LOCAL and self._is_listed()
        )
        return frozenset() if is_on_them else known_as

    def _named_by_files(self) -> Iterator[Named]:
        """A later file overrides the name and the endpoint, but every ID counts."""
        files = self._documents[::-1]
        for each in (each for each in files if each.id):
            yield Named(each.path, self._file_hint(each), each.id, machines=self._expected, is_saved=True)
        if Trait.MERGES not in self.traits and (file := next((each for each in files if each.name), None)):
            yield Named(file.path, self._file_hint(file), name=file.name)
        # Beside a list of machines, another endpoint is a change that `up` has yet to apply.
        has_machines = self.source == Source(Kind.INVENTORY, "--inventory", is_typed=True) or any(
            each.id or each.has_hosts for each in files
        )
        file = next((each for each in reversed(self.files) if each.endpoint), None)
        if file and not has_machines and Trait.CREATES not in self.traits:
            yield Named(file.path, self._file_hint(file), endpoint=file.endpoint)

    def _file_hint(self, file: ClusterFile) -> str:
        if self.kind not in (Kind.HOSTS, Kind.ADDRESSES):
            return self._either(self._config.label if self._config else file.path)
        fields = (
            "clusterID and clusterName"
            if file.id and file.name
            else "clusterID"
            if file.id
            else "clusterName"
        )
        return f"use that cluster's own file; if you do mean it, set {fields} in {file.path} accordingly"

    def _either(self, other: str) -> str:
        return (
            f"{self._label} and {other} must mean the same cluster; omit or unset the one that you do not "
            "mean, or name the cluster's machines with --config FILE or -i INVENTORY"
        )

    def _named_by(self, source: Source) -> Named | None:
        named = Named(source.label, self._either(source.label))
        if source.kind in BY_SSH:
            return self._named_by_machines(source, named)
        if source.kind is Kind.LOCAL:
            return _with_identity(named, self._own) if self._own else None
        config = self.kubeconfig
        if config.link.retired and source == _DEFAULT_KUBECONFIG:
            return None
        named = dataclasses.replace(named, id=config.link.id, authority=config.authority)
        if config.link.id:
            server = urlsplit(config.cluster_entry["server"]).netloc
            return dataclasses.replace(named, endpoint=server, is_saved=True)
        if config.has_plugin:
            return named
        with contextlib.closing(config.connect()) as api:  # If it is down, the CAs are compared.
            found = unknown.attempt(lambda: cluster.read_identity(api), ApiUnavailable, ApiError)
        if isinstance(found, unknown.Unknown):
            return named
        self.removed.forget(found)
        return dataclasses.replace(named, id=found)

    def _named_by_machines(self, source: Source, named: Named) -> Named | None:
        """Ask the machines only if nothing else shows their cluster. Their addresses are the last resort."""
        if self.kind is Kind.ADDRESSES:
            return None
        if source.kind is Kind.HOSTS and any(each.id for each in self.files):
            return None
        if source.kind is Kind.HOSTS and self.kind is Kind.LOCAL and self._is_listed():
            return None
        listed = self.lists.entry_points(source.kind)
        if self.kind in BY_SSH and comparison.share_control_plane(listed, self.lists.entry_points(self.kind)):
            return None
        self.lists.use_logins(listed, self.lists.config(self.kind).spec.cluster_name)
        if found := self._probe(listed.with_role("control_plane"), ()).found:
            return _with_identity(named, found[0])
        return dataclasses.replace(named, machines=comparison.control_plane_hosts(listed))

    # Comparing the cluster that was reached.

    def verify_local(self) -> None:
        """Raise Occupied unless this machine's cluster is the named one."""
        if self.named and self._own:
            named_cluster.require_same(self.named, self._own)
        if self._in_directory and self._own:
            self._warn_about_directory(self._own)

    def compare_directory(self, api: ApiView, place: str) -> None:
        """Warn if a change goes to the default kubeconfig's cluster, while ./cluster.yaml has another."""
        if named := self._in_directory:
            found = unknown.attempt(lambda: named_cluster.read_api(api, place, b"", named))
            self._warn_about_directory(Found(place) if isinstance(found, unknown.Unknown) else found)

    @functools.cached_property
    def _in_directory(self) -> tuple[Named, ...]:
        is_default = self.source in (_DEFAULT_KUBECONFIG, THIS_MACHINE) and not self._config
        path = cluster_files.find_in_directory() if is_default and self.is_changing else None
        return tuple(
            Named(each.path, "", each.id, each.name, machines=each.known_as, is_saved=True)
            for each in cluster_files.read(self._ctx, (path,) if path else ())
        )

    def _warn_about_directory(self, found: Found) -> None:
        if any(named_cluster.find_difference(each, found) for each in self._in_directory):
            self._runtime.say(
                f"warning: this command uses {found.place}, which was not recognized as the cluster of "
                f"{_IN_DIRECTORY.label}; if you mean that cluster, pass --config cluster.yaml"
            )

    def verify_machines(self, machines: Sequence[Machine], *more: Named) -> Survey | None:
        """Raise Occupied if one of them is in another cluster. Return None if nothing names a cluster."""
        if named := (*more, *self.named):
            return self._probe(machines, named)
        if not self.removed.is_empty:
            self._probe(machines, ())
        return None

    def verify_inventory(self, inventory: Inventory, *more: Named) -> None:
        """Raise unless the inventory has the named cluster, or may be without one."""
        planes = self.verify_machines(inventory.with_role("control_plane"), *more)
        if planes is None or planes.found:
            return
        self.verify_lists(inventory, is_new=True)
        file = next((each for each in self._documents if each.id), None)
        if file is None or self._ctx.params.get("new_cluster"):
            return
        vacancy = succession.find_vacancy(
            file.id, {m.name: succession.read(m.view()) for m in planes.machines}
        )
        state = vacancy.state if vacancy else file.state
        if state and Trait.CREATES in self.traits:
            return
        rest = [machine for machine in inventory.machines if machine.role != "control_plane"]
        others = self._probe(rest, self.named)
        is_remembered = not (state or others.found) and self.removed.permits_creation(
            file.id, self._place(inventory)
        )
        failures = {**planes.failures, **others.failures}
        if is_remembered and not (failures or planes.has_drill or others.has_drill):
            state = "removed"
            if "new_cluster" in self._ctx.params:
                self._use_removal(file)
            if Trait.CREATES in self.traits:
                return
        if state not in ("", "removed") or Trait.ANY_STATE in self.traits:
            return
        # The command itself explains control planes that are all down, or are listed with another role.
        is_down = len(planes.failures) + len(rest) == len(inventory.machines)
        if is_down or any(each.spec for each in others.found):
            return
        if is_remembered and failures:
            raise file.unreadable_machines(failures)
        raise file.missing_cluster(state, self.flags, planes.failures, is_empty=not others.found)

    def verify_lists(self, inventory: Inventory, *, is_new: bool = False) -> None:
        """Raise Occupied if `hosts` of the same rank, or for a new cluster of any rank, would be dropped."""
        hosts = next((each for each in self._choice.compared if each.kind is Kind.HOSTS), None)
        if not (hosts and self.source and self.kind in BY_SSH):
            return
        if is_new or hosts.is_typed == self.source.is_typed:
            listed = self.lists.inventory(Kind.HOSTS)
            if names := comparison.differences(inventory, listed):
                raise errors.Occupied(
                    f"{self._label} and the `hosts` in {listed.source} list different machines: "
                    f"{', '.join(names)}; nothing was changed",
                    hint=f"omit or unset {self._label} or {hosts.label}, or use a file without `hosts`",
                    reason=affiliation.OTHER_CLUSTER,
                )

    def _probe(self, machines: Sequence[Machine], named: Sequence[Named]) -> Survey:
        from kubeboot.fleet.access import cluster_probe

        preload = functools.partial(preloading.preload, self._ctx)
        probing = cluster_probe.probing(machines, self.lists.prompter, named, preload, self.note)
        return self._ctx.with_resource(probing)

    # What this workstation remembers of `down`.

    def note(self, found: Found) -> None:
        """Forget the removal of a cluster if this one has taken its place."""
        if found.id:
            self.removed.forget(found.id)

    def note_api(self, api: ApiView) -> None:
        """Like `note`, for a command that has no other reason to ask which cluster it has reached."""
        if not self.removed.is_empty:
            with retries.briefly():
                found = unknown.attempt(lambda: cluster.read_identity(api), ApiUnavailable, ApiError)
            if not isinstance(found, unknown.Unknown):
                self.removed.forget(found)

    def remember_removal(self, inventory: Inventory, cluster_id: str) -> None:
        self.removed.remember(cluster_id, self._place(inventory))

    def before_creation(self, lead: HostTarget, cluster_id: str) -> None:
        """Pass a remembered removal's permission on to the machine, so that an interrupted run resumes."""
        if self._uses_removal:
            succession.Vacancy("creating", cluster_id, ()).write(lead)

    def _use_removal(self, file: ClusterFile) -> None:
        self._uses_removal = True
        self._runtime.warn(
            f"the machines are empty, and `down` on this computer has removed the cluster of {file.path}, so "
            "`up` creates a new, empty one; if another was created from this file since and is lost, use "
            "`kubeboot restore` instead"
        )

    def _place(self, inventory: Inventory) -> Place:
        files = (each.path for each in self.files[::-1] if each.has_hosts)
        path = self._ctx.params["inventory"] if self.kind is Kind.INVENTORY else next(files, "")
        is_lasting = self.kind is not Kind.FROM and user_files.is_lasting(path)
        hosts = tuple(sorted(comparison.control_plane_hosts(inventory)))
        return Place(str(Path(path).resolve()) if is_lasting else "", hosts)


def _known_as(files: Sequence[ClusterFile]) -> frozenset[str]:
    return next((each.known_as for each in reversed(files) if each.has_hosts), frozenset())


def _with_identity(named: Named, found: Found) -> Named:
    return dataclasses.replace(named, id=found.id or "", authority=found.authority)
