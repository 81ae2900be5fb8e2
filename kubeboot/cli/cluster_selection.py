"""Decides which cluster a command means, and connects to it. The first of these rules that applies wins:

1. --kubeconfig or --context; or --inventory or --from, which lead to a control plane over SSH.
2. The `hosts` of --config, over SSH, unless this machine is in a cluster and is one of them.
3. On a machine of a cluster, that cluster. Without a readable admin.conf, the user's kubeconfig provides
   the credentials, but only if it trusts this machine's CA.
4. KUBECONFIG, or else ~/.kube/config.

Commands that change the local machine or use its keys never come here, and ignore the user's kubeconfig.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from kubeboot import errors
from kubeboot.actions.machine import affiliation, cluster_access, user_kubeconfig
from kubeboot.actions.machine.user_kubeconfig import UserKubeconfig
from kubeboot.actions.options import ADMIN_CONF
from kubeboot.cli import config_flags, fleet_options
from kubeboot.cli.runtime import current_runtime
from kubeboot.components.cluster import drill_machine
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.local import LocalView
from kubeboot.host.model import Listener, machine_addresses
from kubeboot.inventory import model
from kubeboot.inventory.model import Inventory
from kubeboot.kube.clients.api import Api, ApiError
from kubeboot.kube.clients.client import Client
from kubeboot.log import escape_control_characters
from kubeboot.pki import profiles

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.fleet.options import FleetOptions

_BY_KUBECONFIG, _BY_SSH = ("kubeconfig", "context"), ("inventory", "from")


@dataclasses.dataclass(frozen=True)
class Remote:
    """A cluster's API. `host` is one of its machines, if this user can read one."""

    api: Client
    host: HostView | None = None
    over_ssh: tuple[Inventory, LoginPrompter] | None = None
    """The machines and their logins, if the client connects through one of them."""


class Selection:
    """The cluster of one invocation. Nothing is read or connected until it is needed."""

    def __init__(self, ctx: click.Context) -> None:
        self._ctx, self._runtime = ctx, current_runtime(ctx)
        self.host = LocalView()
        self._is_member = affiliation.has_cluster_files(self.host)
        self._given = self._read_options()
        self.kubeconfig: str = self._given.get("kubeconfig", ADMIN_CONF)
        """The file to use if there is no `remote`."""
        self.context: str | None = None
        """The context of the user's kubeconfig, once it has been used."""

    def _read_options(self) -> dict[str, str]:
        """Return the options that select the cluster. The command line overrides KUBEBOOT_* variables."""
        ctx = self._ctx
        given = [name for name in (*_BY_KUBECONFIG, *_BY_SSH) if ctx.params[name] is not None]
        typed = {name for name in given if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE}
        if not typed.isdisjoint(_BY_SSH):
            given = sorted(typed)
        elif self._is_member or not set(given).isdisjoint(_BY_KUBECONFIG):
            given = [name for name in given if name in _BY_KUBECONFIG]
        if len(given) > 1 and not set(given).isdisjoint(_BY_SSH):
            names = " and ".join(f"--{name}" for name in given)
            raise errors.UsageProblem(f"{names} cannot be used together", hint="use only one of them")
        if empty := [name for name in given if not ctx.params[name]]:
            message, hint = f"--{empty[0]} is empty", "give it a value, or omit it"
            if empty[0] in _BY_KUBECONFIG:
                raise errors.ConfigInvalid(message, hint=hint, reason="KB_KUBECONFIG")
            raise errors.UsageProblem(message, hint=hint)
        return {name: ctx.params[name] for name in given}

    @functools.cached_property
    def spec(self) -> ClusterSpec:
        """The configuration from the user's files, inventory and flags."""
        if "inventory" in self._given:
            return self._ansible[0].spec
        return config_flags.load_config(self._ctx, self._ctx.params["config"]).spec

    @property
    def is_explicit(self) -> bool:
        """Whether an option other than --config names the cluster."""
        return bool(self._given)

    def connect(self) -> Client:
        """Return a client for the selected cluster."""
        remote = self.remote()
        return remote.api if remote else cluster_access.connect_with_kubeconfig(self.kubeconfig)

    def remote(self) -> Remote | None:
        """Connect to the cluster. Return None if the command runs on this machine, with `kubeconfig`."""
        if self._given.keys().isdisjoint(_BY_KUBECONFIG) and (listed := self._listed_machines()):
            return self._through_control_plane(*listed)
        if self._is_member and self._given.keys() == {"kubeconfig"} and self._is_root():
            return None
        found = self._user_kubeconfig()
        if found is None:
            self.require_member()
            return None
        is_own = self._is_member and not self._given and self._is_root()
        return Remote(self._connect(found), self.host if is_own else None)

    def local_api(self) -> Api:
        """Return a client for a command that examines this machine, which may be a worker."""
        from kubeboot.actions.health import status

        paths = status.kubeconfig_paths(self.host, self.kubeconfig)
        return self.plugin_api() or cluster_access.lazy_api(self.host, paths)

    def plugin_api(self) -> Client | None:
        """Return a client if --kubeconfig has `exec`, which is refused in a machine's files."""
        try:
            found = self._user_kubeconfig() if "kubeconfig" in self._given else None
        except errors.ConfigInvalid:
            return None  # the command reports it when it reads the file
        return self._connect(found) if found and found.has_plugin else None

    def machines(self) -> tuple[Inventory, LoginPrompter] | None:
        """Return the machines to examine over SSH, or None if the command is about this machine."""
        if self._is_member and self._given.keys() <= {"kubeconfig"} and self._configured_hosts is None:
            if self._ctx.get_parameter_source("limit") is ParameterSource.COMMANDLINE:
                hint = "to examine other machines from this one, add -i INVENTORY or --from HOST"
                raise errors.UsageProblem("--limit needs an inventory", hint=hint)
            return None
        from kubeboot.fleet.discovery import from_cluster

        if listed := self._listed_machines():
            if "from" not in self._given:
                return listed
            prompter = listed[1]
            fetched = from_cluster.fetch(self._given["from"], prompter)
            prompter.trust_host_keys(fetched.host_keys)
            from_cluster.require_listed(fetched, prompter)
            name = fetched.inventory.cluster.get("clusterName", ClusterSpec().cluster_name)
            return fetched.inventory, fleet_options.prompter_for(self._ctx, fetched.inventory, name, prompter)
        found = self._user_kubeconfig()
        return self._stored_machines(found) if found else None

    def read_listeners(self, nodes: frozenset[str]) -> dict[str, tuple[Listener, ...]]:
        """Read the listening sockets of these Nodes over SSH. Nodes without a working login are omitted."""
        from kubeboot.fleet.access import connect

        try:
            listed = self.machines()
        except errors.KubebootError:
            listed = None
        if listed is None:
            return {}
        inventory, prompter = listed
        machines = {machine.name: machine for machine in inventory.machines if machine.name in nodes}
        with connect.Connector(lambda event: None, prompter) as connector:
            return connect.map_parallel(machines, lambda each: connector.connect(each).host.listeners())[0]

    def require_member(self) -> None:
        """Raise ConfigInvalid on a workstation, for which no cluster was found."""
        if self._is_member:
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

    @functools.cached_property
    def _ansible(self) -> tuple[FleetOptions, LoginPrompter]:
        return fleet_options.build_cluster_options(self._ctx, {**self._ctx.params, "from": None})[:2]

    def _listed_machines(self) -> tuple[Inventory, LoginPrompter] | None:
        if "inventory" in self._given:
            return self._ansible[0].inventory, self._ansible[1]
        if where := self._given.get("from"):
            from kubeboot.fleet.discovery import from_cluster

            return self._with_login(Inventory(where, (from_cluster.machine_at(where),)), "")
        hosts = self._configured_hosts
        return self._with_login(hosts, self.spec.cluster_name) if hosts else None

    @functools.cached_property
    def _configured_hosts(self) -> Inventory | None:
        """The machines in --config, unless they are the local machine's own cluster."""
        files = self._ctx.params["config"]
        if not (files and self.spec.hosts):
            return None
        inventory = model.from_cluster_file(self.spec, ", ".join(files))
        return None if self._is_member and self._is_listed(inventory) else inventory

    def _is_listed(self, inventory: Inventory) -> bool:
        """A name counts only without an address, because clusters often use the same names."""
        name, own = self.host.name.lower(), machine_addresses(self.host.facts())
        return any(
            machine.access.local
            or (machine.address or machine.access.host) in own
            or (not machine.address and machine.name in (name, name.partition(".")[0]))
            for machine in inventory.machines
        )

    def _with_login(self, inventory: Inventory, cluster: str) -> tuple[Inventory, LoginPrompter]:
        return inventory, fleet_options.prompter_for(self._ctx, inventory, cluster)

    def _through_control_plane(self, inventory: Inventory, prompter: LoginPrompter) -> Remote:
        from kubeboot.fleet.access import admin_api

        machine, api = self._ctx.with_resource(admin_api.connected(inventory, prompter))
        self._runtime.say(f"using the control plane {machine.name} over SSH")
        return Remote(api, machine.host, (inventory, prompter))

    def _stored_machines(self, found: UserKubeconfig) -> tuple[Inventory, LoginPrompter]:
        """Read the machines from the cluster or, if its API is down, from the file that `up` saved."""
        from kubeboot.fleet.discovery import from_cluster

        try:
            inventory, host_keys, name = from_cluster.read_inventory(self._connect(found))
        except (errors.Unreachable, ApiError) as error:
            if (file := found.cluster_file()) is None:
                hint = "to examine the machines without the API, pass --config FILE or -i INVENTORY"
                message = f"the cluster's list of machines cannot be read: {error.message}"
                raise errors.Unreachable(message, hint=hint, reason=error.reason) from error
            self._runtime.say(f"warning: {error.message}; using the machines in {file}")
            spec = config_flags.load_config(self._ctx, (file,)).spec
            return self._with_login(model.from_cluster_file(spec, file), spec.cluster_name)
        _, prompter = self._with_login(inventory, name)
        prompter.trust_host_keys(host_keys)
        return inventory, prompter

    def _user_kubeconfig(self) -> UserKubeconfig | None:
        context = self._given.get("context")
        if "kubeconfig" in self._given:
            return user_kubeconfig.load(self.kubeconfig, context=context)
        if context:
            environ = self._runtime.environ
            found = user_kubeconfig.find(environ, context)
            return found or user_kubeconfig.load(*user_kubeconfig.search_paths(environ), context=context)
        return self._for_own_cluster() if self._is_member else user_kubeconfig.find(self._runtime.environ)

    def _for_own_cluster(self) -> UserKubeconfig | None:
        """A drill has the CA of the cluster that it copies, so the CA proves nothing there."""
        with contextlib.suppress(CommandFailed):
            if self.host.stat(drill_machine.KUBECONFIG) or self.host.read(ADMIN_CONF) is not None:
                return None
        with contextlib.suppress(CommandFailed, errors.ConfigInvalid):
            found = user_kubeconfig.find(self._runtime.environ)
            if found is None or found.trusts(self.host.read(f"{profiles.PKI_DIRECTORY}/ca.crt") or b""):
                return found
            self._runtime.say(
                f"note: {found.source} is ignored, because this machine belongs to another cluster; "
                "--kubeconfig or --context selects it anyway"
            )
        return None

    def _connect(self, found: UserKubeconfig) -> Client:
        api = found.connect()
        self._ctx.call_on_close(api.close)
        text = f"using the context {found.context or '(unnamed)'} of {found.source}: {api.server}"
        if self.context is None:
            self._runtime.say(escape_control_characters(text))
        self.context = found.context
        return api


class NoCluster(errors.ConfigInvalid):
    """This is a workstation, and nothing names a cluster."""
