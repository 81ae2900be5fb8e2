"""The one description of a leaving machine, which `reset`, `node remove` and `up` share."""

from __future__ import annotations

from kubeboot.components.node.server_clients import CheckedClients
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.plans import leave

A, B, C = "192.0.2.11", "192.0.2.12", "192.0.2.13"


def describe(own: tuple[str, ...], staying: tuple[str, ...], *, is_server: bool) -> leave.LeavingMachine:
    identity, clients = MachineIdentity("m", addresses=own), CheckedClients()
    return leave.describe(
        "m", identity, staying, b"", ClusterSpec(), is_server=is_server, stacked=True, clients=clients
    )


def test_a_control_plane_releases_its_clients_and_hands_the_endpoint_to_another_machine() -> None:
    found = describe((A, B), (B, C), is_server=True)
    assert found.successor == C and found.may_be_endpoint and found.clients and found.network


def test_an_address_that_the_successor_has_taken_over_does_not_leave() -> None:
    found = describe((A, B), (B,), is_server=True)
    assert (found.successor, found.identity.addresses) == (B, (A,))


def test_a_worker_that_claims_the_endpoint_does_not_move_it() -> None:
    found = describe((A,), (B,), is_server=False)
    assert not (found.may_be_endpoint or found.clients or found.network)
