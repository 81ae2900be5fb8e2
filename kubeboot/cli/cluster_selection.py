"""Connects a command that needs only the API, such as `status`, to the cluster that the resolver chose."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from kubeboot.base import errors, read_only, unknown
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.cli import cluster_files, config_flags, unasked_files
from kubeboot.cli.cluster_resolver import Resolver
from kubeboot.cli.cluster_sources import BY_KUBECONFIG, BY_SSH, Kind
from kubeboot.cli.machine_lists import MachineLists
from kubeboot.cli.runtime import Examined, current_runtime
from kubeboot.cluster.machine import cluster_access, named_cluster, user_kubeconfig
from kubeboot.cluster.machine.named_cluster import Named
from kubeboot.cluster.machine.user_kubeconfig import UserKubeconfig
from kubeboot.components.cluster import drill_machine, succession
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.local import LocalView
from kubeboot.host.model import Listener
from kubeboot.inventory.model import Inventory
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiError, ApiUnavailable
from kubeboot.kube.clients.client import Client

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.fleet.discovery.survey import Survey


@dataclasses.dataclass(frozen=True)
class Remote:
    """A cluster's API. `host` is one of its machines, if this user can read one."""

    api: Client
    host: HostView | None = None
    over_ssh: tuple[Inventory, LoginPrompter] | None = None
    """The machines and their logins, if the client connects through one of them."""


class Selection:
    """The cluster of one invocation. Nothing is connected until it is needed.

    Without `waits`, an API server that is not ready is reported before any request can hang on it.
    """

    def __init__(self, ctx: click.Context, *, waits: bool = True) -> None:
        self._ctx, self._runtime, self._waits = ctx, current_runtime(ctx), waits
        self.host = LocalView()
        self._resolver = Resolver(ctx, self.host)
        self._kind, self._lists = self._resolver.kind, self._resolver.lists
        self.is_explicit = self._resolver.is_explicit
        self.kubeconfig: str = ctx.params["kubeconfig"] if self._kind is Kind.KUBECONFIG else ADMIN_CONF
        """The file to use if there is no `remote`."""
        self.context: str | None = None
        """The context of the user's kubeconfig, once it has been used."""
        self._survey: Callable[[], Survey] | None = None
        self._runtime.examined = self.examined

    def examined(self) -> Examined:
        """Return what `doctor` examines."""
        machines = self.machines()
        return Examined(self.spec, machines, self.kubeconfig, None if machines else self.plugin_api())

    @property
    def spec(self) -> ClusterSpec:
        """The configuration from the user's files, inventory and flags."""
        return self._lists.config(self._kind).spec

    def connect(self) -> Client:
        """Return a client for the selected cluster."""
        remote = self.remote()
        return remote.api if remote else self.connect_locally()

    def connect_locally(self) -> Client:
        """Return the client for a command without a `remote`."""
        api = cluster_access.connect_with_kubeconfig(self.kubeconfig)
        if self._kind is Kind.LOCAL:
            named_cluster.require_own_api(self.host, api, self.kubeconfig)
        return api

    def remote(self) -> Remote | None:
        """Connect to the cluster. Return None if the command runs on this machine, with `kubeconfig`."""
        if self._kind in BY_SSH:
            return self._through_control_plane(self._lists.entry_points(self._kind))
        if self._kind in BY_KUBECONFIG and not (self._is_about_this_machine() and self._is_root()):
            return Remote(self._connect(self._resolver.kubeconfig))
        self._verify_local()
        self.require_member()
        found = self._for_own_cluster() if self._kind is Kind.LOCAL else None
        if found is None:
            return None
        api = self._connect(found)
        with contextlib.suppress(ApiAccessDenied):
            named_cluster.require_own_api(self.host, api, found.source)
        return Remote(api, self.host if self._is_root() else None)

    def local_api(self) -> Api:
        """Return a client for a command that examines this machine, which may be a worker."""
        from kubeboot.operations.status import status

        paths = status.kubeconfig_paths(self.host, self.kubeconfig)
        return self.plugin_api() or cluster_access.lazy_api(self.host, paths)

    def plugin_api(self) -> Client | None:
        """Return a client if --kubeconfig has `exec`, which is refused in a machine's files."""
        found = self._given_file()
        return self._connect(found) if found and found.has_plugin else None

    def machines(self) -> tuple[Inventory, LoginPrompter] | None:
        """Return the machines to examine over SSH, or None if the command is about this machine."""
        if self._kind in BY_SSH:
            inventory = self._lists.inventory(self._kind)
            stored_name = inventory.cluster.get("clusterName") if self._kind is Kind.FROM else None
            return self._verified(inventory, stored_name or self.spec.cluster_name)
        if self._kind in BY_KUBECONFIG and not self._is_about_this_machine():
            return self._machines_of(self._resolver.kubeconfig)
        if self._kind and self._ctx.get_parameter_source("limit") is ParameterSource.COMMANDLINE:
            hint = "to examine other machines from this one, add --config FILE, -i INVENTORY or --from HOST"
            raise errors.UsageProblem("--limit needs a list of machines", hint=hint)
        self._verify_local()
        return None

    def read_listeners(self, nodes: frozenset[str]) -> dict[str, tuple[Listener, ...]]:
        """Read the listening sockets of these Nodes over SSH. Nodes without a working login are omitted."""
        from kubeboot.fleet.access import connect

        listed = unknown.attempt(self.machines)
        if isinstance(listed, unknown.Unknown) and getattr(listed.error.__cause__, "is_temporary", False):
            raise listed.error
        if not isinstance(listed, tuple):
            return {}
        inventory, prompter = listed
        machines = {machine.name: machine for machine in inventory.machines if machine.name in nodes}
        with connect.Connector(lambda event: None, prompter) as connector:
            return connect.map_parallel(machines, lambda each: connector.connect(each).host.listeners())[0]

    def require_member(self) -> None:
        """Raise ConfigInvalid on a workstation, for which no cluster was found."""
        if self._resolver.is_member:
            return
        paths = " or ".join(user_kubeconfig.search_paths(self._runtime.environ)) or "KUBECONFIG"
        raise NoCluster(
            f"there is no {ADMIN_CONF} on this machine, and no cluster in {paths}",
            hint="set KUBECONFIG, or pass --kubeconfig FILE, --config FILE or -i INVENTORY; "
            "to check a new machine, use kubeboot preflight",
            reason="KB_KUBECONFIG",
        )

    def _is_root(self) -> bool:
        return self.host.facts().uid == 0

    def _is_about_this_machine(self) -> bool:
        """On a machine of a cluster, --kubeconfig without a context only replaces admin.conf."""
        if not self._resolver.is_member or self._kind is not Kind.KUBECONFIG:
            return False
        found = self._given_file()
        return found is None or found.context != self._ctx.params["context"]

    def _given_file(self) -> UserKubeconfig | None:
        with contextlib.suppress(errors.ConfigInvalid):  # The command reports it when it reads the file.
            return self._resolver.kubeconfig if self._kind is Kind.KUBECONFIG else None
        return None

    def _verify_local(self) -> None:
        found = self._given_file()
        if found is None:
            self._resolver.verify_local()
        elif self._resolver.named or found.link.id:
            api = unknown.attempt(lambda: self._connect(found), ApiUnavailable)
            if isinstance(api, unknown.Unknown) and self._resolver.is_changing:
                raise api.error

    def _verified(self, inventory: Inventory, cluster: str, *more: Named) -> tuple[Inventory, LoginPrompter]:
        prompter = self._lists.use_logins(inventory, cluster)
        self._resolver.verify_inventory(inventory, *more)
        return inventory, prompter

    def survey(self) -> Survey | None:
        """Read the control planes and etcd machines over SSH. Return None if no list of them is known."""
        if self._survey is None and self._kind in BY_KUBECONFIG and not self._is_about_this_machine():
            listed = unknown.attempt(self.machines)
            self._survey = self._prepare_survey(*listed) if isinstance(listed, tuple) else None
        return self._survey() if self._survey else None

    def _prepare_survey(self, inventory: Inventory, prompter: LoginPrompter) -> Callable[[], Survey]:
        from kubeboot.fleet.access.connect import Connector

        self._connector = self._ctx.with_resource(Connector(lambda event: None, prompter))

        def begin() -> Survey:
            from kubeboot.fleet.discovery import survey

            return survey.begin(inventory, self._connector)

        return functools.cache(begin)

    def _through_control_plane(self, inventory: Inventory) -> Remote:
        over_ssh = self._verified(inventory, "" if self._kind is Kind.FROM else self.spec.cluster_name)
        from kubeboot.fleet.access import admin_api

        begin = self._survey = self._prepare_survey(*over_ssh)
        waiting = (lambda: None) if self._waits else begin
        machine, api = self._ctx.with_resource(admin_api.connected(inventory, self._connector, waiting))
        self._runtime.say(f"using the control plane {machine.name} over SSH")
        return Remote(api, machine.view() if read_only.is_active() else machine.host, over_ssh)

    def _machines_of(self, found: UserKubeconfig) -> tuple[Inventory, LoginPrompter]:
        """Read the machines from the cluster or, if its API is down, from the file that `up` saved."""
        from kubeboot.fleet.discovery import from_cluster

        hint = "to examine the machines without the API, pass --config FILE or -i INVENTORY"
        named = Named(found.source, hint, found.link.id, authority=found.authority, is_saved=True)
        if any(each.has_hosts for each in self._resolver.files):
            return self._verified(self._lists.inventory(Kind.HOSTS), self.spec.cluster_name, named)
        try:
            inventory, host_keys, name = from_cluster.read_inventory(self._connect(found))
        except (errors.Unreachable, ApiError) as error:
            renewal = error.hint if isinstance(error, OutdatedKubeconfig) else None
            file = self._linked_file(found)
            if file is None or found.link.retired:
                message = f"no machine was examined, because their list cannot be read: {error.message}"
                raise errors.Unreachable(message, hint=renewal or hint, reason=error.reason) from error
            unasked_files.require_harmless(file.path, config_flags.reader(self._ctx))
            parts = (error.message, renewal, f"using the machines in {file.path}")
            self._runtime.say(f"warning: {'; '.join(filter(None, parts))}")
            saved = MachineLists(self._ctx, (file.path,), self._resolver.traits)
            return self._verified(
                saved.inventory(Kind.HOSTS), saved.config(Kind.HOSTS).spec.cluster_name, named
            )
        self._lists.prompter.trust_host_keys(host_keys)
        return inventory, self._lists.use_logins(inventory, name)

    def _linked_file(
        self, found: UserKubeconfig, successor: str | None = None
    ) -> cluster_files.ClusterFile | None:
        """Return the kubeconfig's Cluster file, unless another cluster's file has taken its name."""
        path = found.cluster_file()
        files = cluster_files.read(self._ctx, (path,) if path else ())
        ids = (found.link.id, successor or "")
        own = (
            each for each in files if not each.id or any(succession.stands_for(each.id, one) for one in ids)
        )
        return next(own, None)

    def _for_own_cluster(self) -> UserKubeconfig | None:
        """Without a readable admin.conf, return the user's kubeconfig if it trusts this machine's CA."""
        with contextlib.suppress(CommandFailed):  # A drill has the CA of the cluster that it copies.
            if self._resolver.is_admin or self.host.stat(drill_machine.KUBECONFIG):
                return None
        with contextlib.suppress(CommandFailed, errors.ConfigInvalid):
            found = user_kubeconfig.find(self._runtime.environ)
            if found is None or found.trusts(self.host.read(f"{PKI_DIR}/ca.crt") or b""):
                return found
            self._runtime.say(
                f"note: {found.source} is ignored, because this machine belongs to another cluster; "
                "--kubeconfig or --context selects it anyway"
            )
        return None

    def _connect(self, found: UserKubeconfig) -> Client:
        api = found.connect()
        self._ctx.call_on_close(api.close)
        if self.context is None:
            text = f"using the context {found.context or '(unnamed)'} of {found.source}: {api.server}"
            self._runtime.say(text)
            self.context = found.context
            self._verify(found, api)
            self._resolver.compare_directory(api, f"the server {api.server}")
        return api

    def _verify(self, found: UserKubeconfig, api: Client) -> None:
        """Compare the cluster with the one for which the kubeconfig was saved, and with the other sources."""
        named, place = self._resolver.named, f"the server {api.server}"
        own = Named(found.source, "", found.link.id, authority=found.authority, is_saved=True)
        if not (own.id or named):
            self._resolver.note_api(api)
            return
        try:
            if not self._waits and (problem := api.readiness_problem()):
                api.version()  # This needs no etcd, and its error shows whether the kubeconfig is the cause.
                raise ApiUnavailable(problem)
            reached = named_cluster.read_api(api, place, own.authority, (own, *named))
        except ApiUnavailable as error:
            status = error.status if isinstance(error, ApiAccessDenied) else None
            is_rejected = (
                status == 401 and not found.has_plugin
            ) or error.reason == http.UNTRUSTED_CERTIFICATE
            if found.link.retired or (found.link.id and is_rejected):
                cause = "its cluster was removed" if found.link.retired else error.message
                message = f"{found.source} is outdated: {cause}"
                raise OutdatedKubeconfig(message, hint=self._renewal(found), reason=error.reason) from None
            if status != 403 or (named and self._resolver.is_changing):
                raise
            self._runtime.say("warning: your roles do not allow checking which cluster this is")
        else:
            self._resolver.note(reached)
            if own.id and own.id != reached.id:
                cause = "the kubeconfig is outdated if its cluster was replaced"
                own = dataclasses.replace(own, hint=f"{cause}; {self._renewal(found, reached.id)}")
            named_cluster.require_same((own, *named), reached)

    def _renewal(self, found: UserKubeconfig, successor: str | None = None) -> str:
        file = self._linked_file(found, successor)
        if file and found.link.retired:
            return f"`kubeboot up {file.option}` creates a cluster if necessary, and renews the kubeconfig"
        return (
            f"renew it with `KUBECONFIG={arg(found.user_path, own=True)} kubeboot kubeconfig --merge "
            f"{file.option if file else '--config FILE'} --context {arg(found.context, own=True)}`"
        )


class OutdatedKubeconfig(ApiUnavailable):
    """A kubeconfig that kubeboot wrote no longer fits its cluster."""


class NoCluster(errors.ConfigInvalid):
    """This is a workstation, and nothing names a cluster."""
