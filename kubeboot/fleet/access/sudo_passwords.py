"""Decides which sudo password a machine receives. Root on a machine can read every password that it is sent.

A password is therefore only tried on machines that are at least as trusted as those for which it was given.
A discovered machine may be anyone's, so it gets only what the user has typed for that very address.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Hashable, Mapping

from kubeboot.config.node import Role
from kubeboot.fleet.access.discovered import OnProbation
from kubeboot.inventory.model import Machine

_SOURCES: Mapping[Role, tuple[Role, ...]] = {
    "worker": ("worker",),
    "load_balancer": ("load_balancer", "worker"),
    "etcd": ("etcd", "control_plane", "worker"),
    "control_plane": ("control_plane", "etcd", "worker"),
}
"""The roles whose passwords a listed machine tries, in this order."""
_PLURALS: Mapping[Role, str] = {
    "worker": "workers",
    "load_balancer": "load balancers",
    "etcd": "etcd machines",
    "control_plane": "control planes",
}
_MAX_REFUSALS = 3
"""After so many, pam_faillock locks an account by default. The last attempt is always the user's."""
_DISCOVERED_HINT = (
    "a machine that only the cluster lists gets no other machine's password; run the same command at a "
    "terminal, or list the machine in --config FILE or -i INVENTORY"
)


class SudoPasswords:
    """The passwords of one command. The caller serialises the calls."""

    def __init__(self, for_workers: str | None, read_for_servers: Callable[[], str | None]) -> None:
        """`read_for_servers` is called at most once, when a control plane or etcd machine needs another."""
        self._of_role: dict[Role, str] = {"worker": for_workers} if for_workers else {}
        self._read_for_servers: Callable[[], str | None] | None = read_for_servers
        self._confirmed: set[Role] = set()
        self._chosen: dict[Hashable, str] = {}
        self._accepted: dict[Hashable, str] = {}
        self._refused: dict[Hashable, set[str]] = collections.defaultdict(set)
        self._unanswered: set[Hashable] = set()

    def choose(self, machine: Machine) -> str | None:
        """Return the password for a login. With None, the machine uses that of the inventory, if any."""
        key = _key(machine)
        if key not in self._chosen and (password := self._guess(machine)):
            self._chosen[key] = password
        return self._chosen.get(key)

    def _guess(self, machine: Machine) -> str | None:
        refused = self._refused[_key(machine)]
        if machine.access.sudo_password is not None or len(refused) >= _MAX_REFUSALS - 1:
            return None
        if isinstance(machine, OnProbation):
            known = [self._accepted.get(_destination(machine))]
        else:
            known = [self._of_role.get(role) for role in _SOURCES[machine.role]]
        return next((each for each in known if each and each not in refused), None)

    def note_login(self, machine: Machine, password: str | None) -> None:
        """Remember a password that has worked. Later answers for this role then stay with their machines."""
        if password is None or password != self._chosen.get(_key(machine)):
            return
        self._accepted[_destination(machine)] = password
        if not isinstance(machine, OnProbation) and self._of_role.get(machine.role) == password:
            self._confirmed.add(machine.role)

    def replace(
        self, machine: Machine, user: str, refused: str | None, ask: Callable[[str], str | None]
    ) -> bool:
        """Find a password for a machine whose sudo lacks or refuses one. Return whether there is one."""
        key, tried = _key(machine), self._refused[_key(machine)]
        if refused is not None:
            tried.add(refused)
        if self._chosen.get(key) in tried:
            del self._chosen[key]
        if self.choose(machine):
            return True
        if len(tried) >= _MAX_REFUSALS:
            return False
        password = self._next_line(machine) or self._ask(machine, user, ask)
        if password is None or password in tried:
            return False
        self._chosen[key] = password
        return True

    def _next_line(self, machine: Machine) -> str | None:
        if not is_trusted(machine) or self._read_for_servers is None:
            return None
        read, self._read_for_servers = self._read_for_servers, None
        if password := read():
            self._of_role["control_plane"] = password
        return password

    def _ask(self, machine: Machine, user: str, ask: Callable[[str], str | None]) -> str | None:
        """The question names all machines that may receive the answer, except for more trusted ones."""
        role, is_listed = machine.role, not isinstance(machine, OnProbation)
        group = role if is_listed else _key(machine)
        if group in self._unanswered:
            return None
        is_shared = is_listed and role not in self._confirmed and machine.access.sudo_password is None
        if not is_listed:
            where = (
                f"{machine.access.host or machine.name}, an unlisted machine that claims to be {machine.name}"
            )
        else:
            where = f"{machine.name} and the other {_PLURALS[role]}" if is_shared else f"{machine.name} alone"
        again = " (the last one was refused)" if self._refused[_key(machine)] else ""
        password = ask(f"the password of {user} for sudo on {where}{again}")
        if password is None:
            self._unanswered.add(group)
        elif is_shared:
            self._of_role[role] = password
        return password


def is_trusted(machine: Machine) -> bool:
    """Return whether the user has listed this machine as one that holds the cluster's keys."""
    return not isinstance(machine, OnProbation) and machine.role in ("control_plane", "etcd")


def special_hint(machine: Machine) -> str | None:
    """Return the hint for a machine that `--ask-sudo-password` does not help."""
    return _DISCOVERED_HINT if isinstance(machine, OnProbation) else None


def _destination(machine: Machine) -> Hashable:
    access = machine.access
    return access.host or machine.name, access.port, access.user, access.options, access.config


def _key(machine: Machine) -> Hashable:
    """A discovered machine chooses its name, so that alone must not lead to a password."""
    return machine.name, _destination(machine)
