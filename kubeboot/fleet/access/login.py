"""Logins to machines: inventory settings, ssh_config, host keys, passwords and interactive prompts."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from kubeboot.base import errors, system, timeouts
from kubeboot.fleet.access import sudo_passwords
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.discovered import OnProbation
from kubeboot.host.api import HostTarget
from kubeboot.host.local import LocalHost
from kubeboot.host.model import Facts
from kubeboot.host.ssh import client_config, exec, host_keys
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.errors import EncryptedKey, SudoPasswordNeeded, UnknownHostKey
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Deadlines, Login
from kubeboot.inventory.model import Machine

_SSH_CONFIG_FILES = ("~/.ssh/config", "/etc/ssh/ssh_config")
MAX_PROMPTS = 8
"""Questions to the user about one machine; each answer may lead to the next jump host."""

OpenHost = Callable[[Machine], HostTarget]


@dataclasses.dataclass(frozen=True)
class LoginSettings:
    """Settings for the logins of a run."""

    known_hosts: tuple[Path, ...] = ()
    """kubeboot's own known-hosts files. New keys are written to the last one."""
    passphrase: str | None = dataclasses.field(default=None, repr=False)
    sudo_password: str | None = dataclasses.field(default=None, repr=False)
    """The password for one machine, which overrides that of the inventory."""
    stored_host_keys: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    """Host keys that the cluster stores, by host name."""
    entry_hosts: host_keys.EntryHosts = dataclasses.field(default_factory=host_keys.EntryHosts)


DEFAULTS = LoginSettings()


def _login(machine: Machine, settings: LoginSettings = DEFAULTS) -> Login:
    """Return the login settings. The inventory overrides ssh_config, because ssh uses the first value.

    Files that do not exist here are left out: another workstation may have written the inventory.
    """
    access = machine.access
    key_file, config_file = _if_exists(access.key_file), _if_exists(access.config)
    return Login(
        machine.name,
        host=access.host,
        user=access.user,
        port=access.port,
        options=(*((("IdentityFile", key_file),) if key_file else ()), *access.options),
        config_file=str(Path(config_file).expanduser()) if config_file else None,
        password=access.password,
        passphrase=settings.passphrase,
        sudo_password=settings.sudo_password or _sudo_password(machine),
        become_method=access.become_method,
        become_exe=access.become_exe,
        jump_key_file=_if_exists(access.jump_key_file),
        known_hosts=settings.known_hosts,
        entry_hosts=settings.entry_hosts,
        fallback_keys=settings.stored_host_keys,
        pins=access.host_keys,
        deadlines=Deadlines().scaled(timeouts.factor()),
    )


def ssh_config(machine: Machine) -> str:
    """Return an ssh_config with which ssh reaches the machine by name, in the same way as kubeboot."""
    login = _login(machine)
    files = (login.config_file,) if login.config_file else _SSH_CONFIG_FILES
    includes = "".join(f'Include "{Path(file).expanduser()}"\n' for file in files)
    settings, key_file = login.settings(), login.jump_key_file
    jump_hosts = (host for host, _ in client_config.jump_hosts(settings)) if key_file else ()
    jump_keys = "".join(f'Host {host}\n  IdentityFile "{key_file}"\n' for host in jump_hosts)
    options = "".join(f"  {name} {value}\n" for name, value in machine.access.options)
    return f"Host {machine.name}\n{settings.host_block()}{options}{jump_keys}Match all\n{includes}"


def _if_exists(file: str | None) -> str | None:
    return file if file and Path(file).expanduser().exists() else None


def open_host(machine: Machine, settings: LoginSettings = DEFAULTS) -> HostTarget:
    """Return a host object for the machine, which is not connected yet."""
    if machine.access.local:
        system.require_linux(
            f"{machine.name} is a local host, which needs Linux",
            "give the machines' SSH addresses with --config FILE or -i INVENTORY, without a local connection",
        )
        return LocalHost(machine.name)
    return SshHost(Connection(_login(machine, settings)))


def _sudo_password(machine: Machine) -> str | None:
    password = machine.access.sudo_password
    try:
        return None if password is None else exec.strip_line_break(password)
    except ValueError as error:
        raise errors.ConfigInvalid(
            f"{machine.name}: {error}",
            hint="correct ansible_become_password of this machine",
            reason="KB_INVENTORY",
            host=machine.name,
        ) from None


def _password_of(host: HostTarget) -> str | None:
    return host.connection.login.sudo_password if isinstance(host, SshHost) else None


def _shares_password(machine: Machine) -> bool:
    """Return whether this is a worker that would use the password of all workers."""
    access = machine.access
    is_apart = isinstance(machine, OnProbation) or access.local or access.sudo_password is not None
    return machine.roles == {"worker"} and not is_apart


class LoginPrompter:
    """Opens machines, and asks the user about unknown host keys, locked keys and sudo's password.

    Passwords are kept in memory only, and `sudo_passwords` decides who gets sudo's. Other questions are asked
    once for all machines. Once one of those goes unanswered, no more are asked, and the machines fail with
    their own errors. Safe to use from several threads.
    """

    def __init__(
        self,
        known_hosts: Path,
        ask_host_key: Callable[[UnknownHostKey, Path], bool],
        ask_secret: Callable[[str], str | None],
        passphrase: str | None = None,
        sudo_password: str | None = None,
        on_connected: Callable[[Machine, Facts], None] = lambda machine, facts: None,
        read_server_password: Callable[[], str | None] = lambda: None,
    ) -> None:
        """`ask_host_key` is given the key and the file for it; `ask_secret` asks for a named password.

        `sudo_password` is that of the workers, and `read_server_password` returns one for the servers that
        refuse it. `on_connected` gets each machine and its facts after the login.
        """
        self._on_connected = on_connected
        self.started: dict[Machine, Callable[[], ConnectedMachine]] = {}
        """Logins that have begun already. The next `Connector` that needs one takes it over."""
        self._ask_host_key, self._ask_secret = ask_host_key, ask_secret
        self._settings = LoginSettings((known_hosts,), passphrase)
        self._sudo = sudo_passwords.SudoPasswords(sudo_password, read_server_password)
        self._worker: Machine | None = None
        self._has_tried_worker, self._worker_lock = sudo_password is not None, threading.Lock()
        self._trusted: set[str] = set()
        self._may_ask = True
        self._lock = threading.Lock()

    def __call__(self, machine: Machine) -> HostTarget:
        """Return a host object for the machine, which is not connected yet."""
        with self._lock:
            password = self._sudo.choose(machine)
        return open_host(machine, dataclasses.replace(self._settings, sudo_password=password))

    def expect(self, machines: Iterable[Machine]) -> None:
        """Announce logins. A worker among them is then asked about first, since its password may suit all."""
        self._worker = self._worker or next(filter(_shares_password, machines), None)

    def note_login(self, machine: ConnectedMachine) -> None:
        """Record that a login has succeeded."""
        with self._lock:
            self._sudo.note_login(machine.entry, _password_of(machine.host))
        self._on_connected(machine.entry, machine.facts)

    def save_host_keys_in(self, known_hosts: Path) -> None:
        """Write new host keys to this file from now on; those in earlier files stay known."""
        files = (*self._settings.known_hosts, known_hosts)
        self._settings = dataclasses.replace(self._settings, known_hosts=files)

    @contextlib.contextmanager
    def finding_cluster(self) -> Iterator[None]:
        """Check the hosts that are opened in this block against the host keys of all clusters."""
        hosts, common = self._settings.entry_hosts, self._settings.known_hosts[0]
        hosts.files, hosts.is_cluster_known = tuple(sorted(common.parent.glob(f"*/{common.name}"))), False
        try:
            yield
        finally:
            hosts.is_cluster_known = True

    def trust_host_keys(self, keys: Mapping[str, tuple[str, ...]]) -> None:
        """Trust these host keys too, by host name, for machines that no known-hosts file has."""
        self._settings = dataclasses.replace(self._settings, stored_host_keys=keys)

    def ask_about(self, error: errors.KubebootError, machine: Machine, host: HostTarget) -> bool:
        """Ask the user about a failed login, and return whether it should be retried."""
        if isinstance(error, SudoPasswordNeeded) and sudo_passwords.is_trusted(machine):
            self._try_worker()
        with self._lock:
            if isinstance(error, UnknownHostKey):
                return self._trust_host_key(error)
            if isinstance(error, EncryptedKey) and not error.refused:
                return self._get_passphrase(error.file)
            if isinstance(error, SudoPasswordNeeded):
                error.hint = sudo_passwords.special_hint(machine) or error.hint
                ask = self._ask_secret if self._may_ask else lambda _: None
                return self._sudo.replace(machine, error.user, _password_of(host), ask)
            return False

    def _try_worker(self) -> None:
        """Find the workers' password, if they need one. The worker's own login reports any failure."""
        with self._worker_lock:
            worker = self._worker
            if worker is None or self._has_tried_worker:
                return
            self._has_tried_worker = True
            for _ in range(MAX_PROMPTS):
                if self._has_finished(worker):
                    return

    def _has_finished(self, worker: Machine) -> bool:
        host = self(worker)
        try:
            host.stat("/")
        except errors.KubebootError as error:
            return not self.ask_about(error, worker, host)
        finally:
            if isinstance(host, SshHost):
                host.close()
        with self._lock:
            self._sudo.note_login(worker, _password_of(host))
        return True

    def _trust_host_key(self, error: UnknownHostKey) -> bool:
        """Ask about a host key only once, even if several machines fail on the key of one jump host."""
        if error.line in self._trusted:
            return True
        file = self._settings.known_hosts[-1]
        self._may_ask = self._may_ask and self._ask_host_key(error, file)
        if self._may_ask:
            host_keys.remember_host_key(file, error.line)
            self._trusted.add(error.line)
        return self._may_ask

    def _get_passphrase(self, file: str) -> bool:
        if self._settings.passphrase is None:
            passphrase = self._ask(f"the passphrase of {file}")
            self._settings = dataclasses.replace(self._settings, passphrase=passphrase)
        return self._settings.passphrase is not None

    def _ask(self, name: str) -> str | None:
        secret = self._ask_secret(name) if self._may_ask else None
        self._may_ask = secret is not None
        return secret
