"""Machines with etcd that have got other addresses, so that its members do not find each other.

They are found here; `moved_members` corrects them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from kubeboot import errors
from kubeboot.components.load_balancer import haproxy
from kubeboot.fleet.discovery.machine_state import ControlPlaneState, read_stored_members
from kubeboot.host import model

_INTERRUPTED = "an interrupted `kubeboot up` has not corrected the addresses of all members of etcd"
_CORRECTED = "`kubeboot up` corrects them"


class MovedTogether(errors.Unreachable):
    """Machines with etcd have moved, and its members must find each other before anything else.

    `states`: these machines. `clients`: the control planes, where etcd has machines of its own.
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
    """The current address of each machine that is to have another one, by its former address."""
    return {s.announced: s.address for s in states if s.announced and s.announced != s.address}


def _describe_moves(states: Iterable[ControlPlaneState]) -> str:
    return ", ".join(f"{s.machine.name} ({s.announced} → {s.address})" for s in states)


def require_no_exchange(members: Sequence[ControlPlaneState], clients: Sequence[ControlPlaneState]) -> None:
    """MovedTogether if machines exchanged addresses: etcd records none of them at another one's.

    `clients`: as of MovedTogether.
    """
    moved = moved_addresses(members)
    exchanged = [state for state in members if state.announced in moved and state.address in moved]
    if exchanged:
        message = f"machines with etcd have exchanged addresses: {_describe_moves(exchanged)}"
        raise MovedTogether(message, _CORRECTED, members, clients)
    if any(state.translates_etcd for state in members):
        raise MovedTogether(_INTERRUPTED, _CORRECTED, members, clients)


def require_etcd_in_place(etcd: Sequence[ControlPlaneState], planes: Sequence[ControlPlaneState]) -> None:
    """MovedTogether if dedicated etcd machines have moved, so that no API server can answer."""
    if any(state.translates_etcd for state in etcd):
        raise MovedTogether(_INTERRUPTED, _CORRECTED, etcd, planes)
    if lost := [state for state in etcd if state.has_lost_address]:
        first = lost[0].machine.name
        raise MovedTogether(
            f"etcd's machines have moved, {_describe_moves(lost)}, and etcd has no quorum that could correct "
            "their addresses; nothing was changed",
            "start etcd's other machines, and put them into the inventory; if they are gone for good: "
            f"`sudo kubeboot etcd recover` on {first}, then this command",
            etcd,
            planes,
        )


def require_only_one(moved: Sequence[ControlPlaneState], states: Sequence[ControlPlaneState]) -> None:
    """MovedTogether if there are more control planes: etcd has no quorum that could correct an address."""
    first = moved[0].machine
    stored = read_stored_members(first.host)
    others = stored.others if stored else _known_servers(moved[0])
    others |= {state.announced for state in states if state.announced and state.machine is not first}
    if not others:
        return
    hint = (
        "start the others, or give former addresses back and move one machine after the other; if the others "
        f"are gone for good: `sudo kubeboot etcd recover` on {first.name}, then this command"
    )
    missing = others - {state.announced for state in states}
    raise MovedTogether(
        f"control planes have moved, {_describe_moves(moved)}, and no other one serves the API, of "
        f"{', '.join(sorted(others))}: etcd has no quorum that could correct their addresses; nothing was "
        "changed",
        _CORRECTED if len(missing) < len(states) else hint,
        states,
    )


def _known_servers(state: ControlPlaneState) -> frozenset[str]:
    """The other API servers that its haproxy knows, where etcd's data cannot be read."""
    own = (state.announced, *model.machine_addresses(state.machine.facts))
    servers = haproxy.read_api_servers(state.machine.host)
    return frozenset(address for address, _ in servers if address not in own)
