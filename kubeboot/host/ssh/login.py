"""The login settings of a machine. The inventory takes precedence over the SSH configuration."""

from __future__ import annotations

import dataclasses
import logging
import shlex
import subprocess
from collections.abc import Mapping
from pathlib import Path

from kubeboot.base import errors
from kubeboot.host.ssh import client_config
from kubeboot.host.ssh.client_config import Options, Settings, Source
from kubeboot.host.ssh.hop import Hop
from kubeboot.host.ssh.host_keys import EntryHosts, HostKeys, Verifier
from kubeboot.host.ssh.identities import Identities

logging.getLogger("paramiko").addHandler(logging.NullHandler())  # or it would write to stderr
# The caller that opens a channel gets this error anyway, and may just be waiting for a port to open.
logging.getLogger("paramiko.transport").addFilter(lambda record: " open FAILED: " not in record.getMessage())

_ACCEPTS_NEW = ("accept-new", "no", "off", "false")
"""Values of StrictHostKeyChecking with which ssh accepts and saves a new key."""


@dataclasses.dataclass(frozen=True)
class Deadlines:
    """Timeouts in seconds.

    After `idle` seconds without data the other side must reply within `answer`. A refused handshake is
    repeated for `handshake`, and a lost machine may return within `absence`. Two attempts to `connect` fill
    the short period of retries. `scale` multiplies the timeouts that callers pass.
    """

    connect: float = 8.0
    banner: float = 15.0
    auth: float = 20.0
    idle: float = 20.0
    answer: float = 10.0
    keepalive: int = 15
    handshake: float = 30.0
    absence: float = 120.0
    scale: float = 1.0

    def scaled(self, factor: float) -> Deadlines:
        """Return all timeouts multiplied by a factor; the keepalive interval stays."""
        keepalive = {"keepalive": self.keepalive}
        scaled = {field.name: getattr(self, field.name) * factor for field in dataclasses.fields(self)}
        return dataclasses.replace(self, **{**scaled, **keepalive})

    @property
    def login(self) -> float:
        """The longest time for one attempt to log in."""
        return self.connect + self.banner + self.auth


@dataclasses.dataclass(frozen=True)
class Login:
    """How to reach one machine.

    `config` is the text of an ssh_config, and `config_file` its path; without both the user's files count.
    `host` is the address, which ssh's configuration is applied to. `options` take precedence over the
    configuration, as on ssh's command line, and `user` and `port` over both.

    `known_hosts` are kubeboot's files, which take precedence over ssh's; `pins` are this machine's own keys.
    No jump host is offered `password`. `jump_key_file` is a key for jump hosts. `become_method` and
    `become_exe` are Ansible's.
    """

    name: str
    config: str | None = None
    host: str | None = None
    user: str | None = None
    port: int | None = None
    options: Options = ()
    config_file: str | None = None
    password: str | None = dataclasses.field(default=None, repr=False)
    passphrase: str | None = dataclasses.field(default=None, repr=False)
    sudo_password: str | None = dataclasses.field(default=None, repr=False)
    become_method: str = "sudo"
    become_exe: str | None = None
    jump_key_file: str | None = None
    known_hosts: tuple[Path, ...] = ()
    entry_hosts: EntryHosts = dataclasses.field(default_factory=EntryHosts, compare=False, kw_only=True)
    fallback_keys: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    """Host keys by known-hosts name, for machines that no file has."""
    pins: tuple[str, ...] = ()
    host_keys: HostKeys | None = None
    deadlines: Deadlines = Deadlines()

    def settings(self) -> Settings:
        """Return the settings for this machine, from its options and ssh's configuration."""
        source = self._source.with_options(("User", self.user), ("Port", self.port), *self.options)
        return client_config.resolve(source, self.name, self.host)

    def connection(self) -> Hop:
        """Return the connection to the machine, with those to its jump hosts, not yet open."""
        return self._hop(self.settings(), (), is_machine=True)

    @property
    def _source(self) -> Source:
        return Source(file=self.config_file, text=self.config)

    def _hop(
        self, settings: Settings, destinations: tuple[Settings, ...], *, is_machine: bool = False
    ) -> Hop:
        """Return a hop with the jump hosts before it. `destinations` are reached through it."""
        gateway: Hop | None = None
        for number, (host, options) in enumerate(client_config.jump_hosts(settings)):
            source = dataclasses.replace(self._source, options=options)
            jump = client_config.resolve(source.with_options(("IdentityFile", self.jump_key_file)), host)
            if _is_same(jump, settings):
                break  # a pattern of the configuration also matches the jump host itself
            if any(_is_same(jump, destination) for destination in destinations):
                raise self._loop_error(jump, settings)
            if number:
                jump = dataclasses.replace(jump, values={**jump.values, "proxyjump": (), "proxycommand": ()})
                gateway = self._create_hop(jump, gateway, is_machine=False)
            else:
                gateway = self._hop(jump, (*destinations, settings))
        return self._create_hop(settings, gateway, is_machine=is_machine)

    def _create_hop(self, settings: Settings, gateway: Hop | None, *, is_machine: bool) -> Hop:
        return Hop(
            settings,
            Identities(settings, self.passphrase, self.password if is_machine else None),
            Verifier(
                self._accepted_keys(settings, is_machine),
                settings.known_hosts_name,
                settings.get("hostkeyalias") or settings.host,
            ),
            gateway,
            timeout=max(1.0, self.deadlines.connect),
            banner_timeout=self.deadlines.banner,
            auth_timeout=self.deadlines.auth,
            channel_timeout=self.deadlines.connect,
        )

    def _accepted_keys(self, settings: Settings, is_machine: bool) -> HostKeys:
        """The keys of ssh's files and of the cluster; pins are for the machine only, not for jump hosts."""
        keys = self.host_keys or _host_keys_of(settings)
        files, pins = (*keys.kubeboot_files, *self.known_hosts), self.pins if is_machine else ()
        return dataclasses.replace(
            keys,
            kubeboot_files=files,
            pins=pins,
            fallback_keys=self.fallback_keys,
            cluster_files=self.entry_hosts.files_for(settings.known_hosts_name),
        )

    def _loop_error(self, jump: Settings, settings: Settings) -> errors.ConfigInvalid:
        return errors.ConfigInvalid(
            f"{self.name}: the SSH configuration has a loop: the jump host {jump.destination} is reached "
            f"through {settings.destination}, which is reached through {jump.destination}",
            hint="set `ProxyJump none` in the SSH configuration for the host that can be reached directly",
            reason="KB_SSH_CONFIG",
            host=self.name,
        )


def _is_same(one: Settings, other: Settings) -> bool:
    return (one.host.lower(), one.port) == (other.host.lower(), other.port)


def _host_keys_of(settings: Settings) -> HostKeys:
    """The host keys that ssh's configuration accepts. Vagrant's settings for unknown keys are supported."""
    files = settings.get_files("userknownhostsfile")
    accepts_new = settings.get("stricthostkeychecking") in _ACCEPTS_NEW
    save_file = next((file for file in files if str(file) != "/dev/null"), None)
    command = settings.get("knownhostscommand")
    revoked = settings.get("revokedhostkeys")
    return HostKeys(
        files=(*settings.get_files("globalknownhostsfile"), *files),
        accept_any=accepts_new and save_file is None,
        new_keys_file=save_file if accepts_new else None,
        run_command=(lambda: _run_known_hosts_command(settings, command)) if command else None,
        revoked_file=Path(settings.expand(revoked)) if revoked else None,
    )


def _run_known_hosts_command(settings: Settings, command: str) -> str:
    """Return the output of a KnownHostsCommand, which ssh runs without a shell."""
    tokens = {"I": "ORDER", "H": settings.known_hosts_name, "f": "NONE", "t": "NONE", "K": "NONE"}
    argv = [settings.expand_command(word, environment=True, **tokens) for word in shlex.split(command)]
    try:
        result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise errors.ConfigInvalid(
            f"the KnownHostsCommand for {settings.destination} cannot be run: {error}",
            hint="correct KnownHostsCommand in the SSH configuration",
            reason="KB_SSH_CONFIG",
        ) from None
    return result.stdout.decode(errors="replace")
