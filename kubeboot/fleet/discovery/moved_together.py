"""Detects etcd members that cannot reach each other because their machines' addresses have changed.

`moved_members` repairs them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.components.etcd.stored_members import read_stored_members
from kubeboot.components.load_balancer import haproxy
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.host import model

_INTERRUPTED = "`kubeboot up` was interrupted before it had corrected the addresses of all etcd members"
_CORRECTED = "run `kubeboot up` to correct the addresses"


class MovedTogether(errors.Unreachable):
    """The addresses of etcd members have changed, and the members must be reconnected before anything else.

    `states` are their machines. `clients` are the control planes, if etcd runs on dedicated machines.
    """

    reason = "KB_ETCD_QUORUM"

    def __init__(
        self,
        message: str,
        hint: str,
        states: Iterable[ControlPlaneState],
        clients: Iterable[ControlPlaneState] = (),
    ) -> None:
        super().__init__(message, hint=hint)
        self.states, self.clients = tuple(states), tuple(clients)


def moved_addresses(states: Iterable[ControlPlaneState]) -> Mapping[str, str]:
    """Return the current address of each machine whose address has changed, keyed by its former address."""
    return {s.announced: s.address for s in states if s.announced and s.announced != s.address}


def _describe_moves(states: Iterable[ControlPlaneState]) -> str:
    return ", ".join(f"{s.machine.name} ({s.announced} → {s.address})" for s in states)


def require_no_exchange(members: Sequence[ControlPlaneState], clients: Sequence[ControlPlaneState]) -> None:
    """Raise MovedTogether if machines swapped addresses, since etcd rejects an address that is in use.

    `clients` has the same meaning as in MovedTogether.
    """
    moved = moved_addresses(members)
    exchanged = [state for state in members if state.announced in moved and state.address in moved]
    if exchanged:
        message = f"machines that run etcd have swapped addresses: {_describe_moves(exchanged)}"
        raise MovedTogether(message, _CORRECTED, members, clients)
    if any(state.translates_etcd for state in members):
        raise MovedTogether(_INTERRUPTED, _CORRECTED, members, clients)


def require_etcd_in_place(etcd: Sequence[ControlPlaneState], planes: Sequence[ControlPlaneState]) -> None:
    """Raise MovedTogether if dedicated etcd machines have changed address, so no API server can respond."""
    if any(state.translates_etcd for state in etcd):
        raise MovedTogether(_INTERRUPTED, _CORRECTED, etcd, planes)
    if lost := [state for state in etcd if state.has_lost_address]:
        first = lost[0].machine.name
        raise MovedTogether(
            f"the addresses of dedicated etcd machines have changed: {_describe_moves(lost)}; they cannot be "
            "corrected because etcd has no quorum; nothing was changed",
            "start the other etcd machines and add them to the inventory; if they are permanently lost, run "
            f"`sudo kubeboot etcd recover` on {first}, then run this command again",
            etcd,
            planes,
        )


def require_only_one(moved: Sequence[ControlPlaneState], states: Sequence[ControlPlaneState]) -> None:
    """Raise MovedTogether if other control planes exist, since etcd needs quorum to correct an address."""
    first = moved[0].machine
    stored = read_stored_members(first.host)
    others = stored.others if stored else _known_servers(moved[0])
    others |= {state.announced for state in states if state.announced and state.machine is not first}
    if not others:
        return
    hint = (
        "start the other control planes, or restore the former addresses and change them one machine at a "
        f"time; if the others are permanently lost, run `sudo kubeboot etcd recover` on {first.name}, then "
        "run this command again"
    )
    missing = others - {state.announced for state in states}
    raise MovedTogether(
        f"the addresses of control planes have changed: {_describe_moves(moved)}; none of the other control "
        f"planes ({', '.join(sorted(others))}) serves the API, so etcd has no quorum to correct the "
        "addresses; nothing was changed",
        _CORRECTED if len(missing) < len(states) else hint,
        states,
    )


def _known_servers(state: ControlPlaneState) -> frozenset[str]:
    """Return the other API servers in the haproxy configuration, for when the etcd data is unreadable."""
    own = (state.announced, *model.machine_addresses(state.machine.facts))
    servers = haproxy.read_api_servers(state.machine.host)
    return frozenset(address for address, _ in servers if address not in own)
