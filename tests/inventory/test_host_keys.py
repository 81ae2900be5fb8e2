"""The host keys that a cluster stores: which are added, which are removed, and which are refused."""

from __future__ import annotations

import pytest

from kubeboot.inventory import host_keys
from tests.fakes.keys import line

A, B = line("10.0.0.1"), line("10.0.0.1", "B")
ECDSA = line("10.0.0.1", kind="ecdsa-sha2-nistp256")
GATE = line("[gate]:2222")


@pytest.mark.parametrize(
    ("there", "shown", "kept"),
    [
        ((), (A,), {A}),
        ((A,), (), {A}),
        ((A,), (A,), {A}),
        ((A,), (A, GATE), {A, GATE}),
        ((A, GATE), (A,), {A, GATE}),
        ((ECDSA,), (A,), {A, ECDSA}),
        ((A, ECDSA), (B,), {B}),
        ((A,), (line("my/alias"),), {A}),
    ],
)
def test_the_keys_that_a_machine_presents_are_merged_with_the_stored_ones(
    there: tuple[str, ...], shown: tuple[str, ...], kept: set[str]
) -> None:
    found = host_keys.merge(there, shown)
    assert set(found) == kept and len(found) == len(kept)
    assert host_keys.merge(found, shown) == found


def test_keys_are_found_by_the_names_of_machines_and_gateways() -> None:
    found = host_keys.keys_by_host({"w-1": (A, GATE), "w-2": (B, GATE), "w-3": (ECDSA,)})
    assert found.keys() == {"10.0.0.1", "[gate]:2222"}
    assert found["[gate]:2222"] == (GATE.partition(" ")[2],)
    assert len(found["10.0.0.1"]) == 3


@pytest.mark.parametrize(
    "name", ["10.0.0.1", "[10.0.0.1]:2222", "2001:db8::1", "[2001:db8::1]:22", "web.example"]
)
def test_host_names_in_known_hosts_format_are_accepted(name: str) -> None:
    assert host_keys.validated([line(name)]) == (line(name),)


@pytest.mark.parametrize(
    "bad",
    [
        line("*"),
        line("a,b"),
        line("|1|x|y"),
        line("[a]:x"),
        line("[a"),
        f"@revoked {A}",
        f"{A} comment",
        "a ssh-ed25519 AAAA",
        "a ssh-rsa " + A.rpartition(" ")[2],
        "",
    ],
)
def test_a_line_that_is_not_a_valid_key_for_a_single_host_is_refused(bad: str) -> None:
    with pytest.raises(ValueError):
        host_keys.validated([bad])
