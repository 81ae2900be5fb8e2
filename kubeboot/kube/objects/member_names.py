"""The names by which advice and `node remove` mean exactly one member, such as `node/w-1`.

A join token can give a Node or a load balancer the name, address or ID of any other member. Advice about a
member from those lists therefore says which list it means.
"""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.config.node import Role

NODE, ETCD, LOAD_BALANCER = "node", "etcd", "load-balancer"


def of_node(name: str) -> str:
    """Return the name that means this Node."""
    return f"{NODE}/{name}"


def of_etcd_member(hex_id: str) -> str:
    """Return the name that means the etcd member with this ID."""
    return f"{ETCD}/{hex_id}"


def of_load_balancer(address: str) -> str:
    """Return the name that means the load balancer at this address, which is the key of its entry."""
    return f"{LOAD_BALANCER}/{address}"


def of_member(role: Role, name: str, address: str) -> str:
    """Return the name for `node remove`, or for `etcd remove`, which sees no list that a token can write."""
    if role == "etcd":
        return name
    return of_load_balancer(address) if role == "load_balancer" else of_node(name)


def split(text: str) -> tuple[str, str]:
    """Return the kind of member, which is empty for a plain name, and the rest."""
    kind, slash, name = text.partition("/")
    if not slash:
        return "", text
    if kind not in (NODE, ETCD, LOAD_BALANCER) or not name or "/" in name:
        raise errors.UsageProblem(
            f"{text!r} is not the name of a member",
            hint=f"use a name, an address, {NODE}/NAME, {ETCD}/ID or {LOAD_BALANCER}/ADDRESS",
        )
    return kind, name


def ambiguous(text: str, command: str, candidates: Mapping[str, str]) -> errors.UsageProblem:
    """Return the refusal of a name. `candidates` describes each member, by the name that means only it."""
    return errors.UsageProblem(
        f"{text} can mean {' or '.join(candidates.values())}; nothing was changed",
        hint="; ".join(f"for {what}, run `{command} {arg(name)}`" for name, what in candidates.items()),
        reason="KB_WHICH_NODE",
    )
