"""The options and variables that lead to a cluster, and their precedence. Nothing here reads or connects."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Sequence

import click
from click.core import ParameterSource

from kubeboot.base import errors


class Kind(enum.Enum):
    """A way to a cluster, by the name of its parameter. Among equals, the first one is used."""

    ADDRESSES = "control_plane"
    KUBECONFIG = "kubeconfig"
    CONTEXT = "context"
    INVENTORY = "inventory"
    FROM = "from"
    HOSTS = "config"
    LOCAL = "local"


BY_KUBECONFIG = (Kind.KUBECONFIG, Kind.CONTEXT)
BY_SSH = (Kind.INVENTORY, Kind.FROM, Kind.HOSTS)


@dataclasses.dataclass(frozen=True)
class Source:
    """Something that leads to a cluster. `label` is what the user calls it."""

    kind: Kind
    label: str
    is_typed: bool = False


THIS_MACHINE = Source(Kind.LOCAL, "this machine")


class Trait(enum.Flag):
    """How a command relates to its cluster."""

    API = enum.auto()
    """It needs only the API, so the user's kubeconfig is its default."""
    LOCAL = enum.auto()
    """On a machine of a cluster, that cluster is its default."""
    STAYS = enum.auto()
    """No variable that is meant for fleet commands takes it away from that cluster."""
    SETTINGS = enum.auto()
    """It uses the settings in --config, however its cluster is chosen."""
    MERGES = enum.auto()
    """It merges them into the cluster's settings, and refuses another clusterName as KB_IMMUTABLE."""
    CREATES = enum.auto()
    """It can create the cluster, or give it another endpoint."""
    EXPLICIT = enum.auto()
    """It never uses ./cluster.yaml unasked, because it is too dangerous or needs no cluster."""
    ANY_STATE = enum.auto()
    """It is also useful for machines that have lost their cluster."""


_EVERYDAY = Trait.API | Trait.LOCAL | Trait.STAYS
_FLEET = Trait.SETTINGS | Trait.MERGES
_COMMANDS = {
    ("status", "token", "access"): _EVERYDAY,
    ("addon", "open", "verify"): _EVERYDAY | Trait.SETTINGS,
    ("addon list", "addon show"): _EVERYDAY | Trait.SETTINGS | Trait.EXPLICIT,
    ("doctor",): _EVERYDAY | Trait.SETTINGS | Trait.ANY_STATE,
    ("support",): _EVERYDAY | Trait.EXPLICIT | Trait.ANY_STATE,
    ("kubeconfig",): Trait.LOCAL | Trait.STAYS,
    ("config print",): Trait(0),
    ("backup",): Trait.LOCAL,
    ("up", "plan"): _FLEET | Trait.CREATES,
    ("os",): _FLEET,
    ("upgrade", "certs"): _FLEET | Trait.LOCAL,
    ("adopt",): _FLEET | Trait.LOCAL | Trait.CREATES,
    ("restore",): _FLEET | Trait.LOCAL | Trait.CREATES | Trait.EXPLICIT | Trait.ANY_STATE,
    ("down",): Trait.SETTINGS | Trait.EXPLICIT | Trait.ANY_STATE,
    ("exec", "ssh", "cp"): Trait.ANY_STATE,
}
_TRAITS = {name: traits for names, traits in _COMMANDS.items() for name in names}


@dataclasses.dataclass(frozen=True)
class Choice:
    """The source that leads to the cluster, if any. The `compared` ones must lead to the same cluster."""

    used: Source | None
    compared: tuple[Source, ...] = ()
    ignored: tuple[Source, ...] = ()


def traits_of(command: str, *, merges_kubeconfig: bool) -> Trait:
    """Return the traits of a command, or else those of its group."""
    traits = _TRAITS[command if command in _TRAITS else command.split()[0]]
    return traits & ~Trait.STAYS if merges_kubeconfig else traits


def read(ctx: click.Context, kind: Kind) -> Source | None:
    """Return the option or variable of this kind, if it is set."""
    value = ctx.params.get(kind.value)
    if value is None or value == ():
        return None
    if ctx.get_parameter_source(kind.value) is ParameterSource.ENVIRONMENT:
        return Source(kind, f"KUBEBOOT_{kind.value.upper()}")
    flag = f"--{kind.value.replace('_', '-')}"
    if not value:
        message, hint = f"{flag} is empty", "give it a value, or omit it"
        if kind in BY_KUBECONFIG:
            raise errors.ConfigInvalid(message, hint=hint, reason="KB_KUBECONFIG")
        raise errors.UsageProblem(message, hint=hint)
    return Source(kind, flag, is_typed=True)


def choose(sources: Sequence[Source], traits: Trait, *, is_member: bool, is_admin: bool) -> Choice:
    """Rank the sources, which are in the order of `Kind`. A typed option beats a variable.

    `is_member`: this machine is in a cluster. `is_admin`: the user can read its admin.conf.
    """
    if any(each.is_typed for each in sources):
        active = [each for each in sources if each.is_typed]
        if Trait.SETTINGS in traits:  # One cluster must not get the settings in another cluster's file.
            active += (each for each in sources if each.kind is Kind.HOSTS and not each.is_typed)
    elif is_member and Trait.STAYS in traits:
        for_fleets = (Kind.INVENTORY, Kind.FROM) if Trait.API in traits else ()
        active = [each for each in sources if each.kind not in for_fleets]
        if not any(each.kind is Kind.KUBECONFIG for each in active):
            active.insert(0 if is_admin else len(active), THIS_MACHINE)
    else:
        active = list(sources)
    _require_compatible(active)
    ignored = tuple(each for each in sources if each not in active)
    return Choice(active[0] if active else None, tuple(active[1:]), ignored)


def _require_compatible(sources: Sequence[Source]) -> None:
    exclusive = [
        each
        for each in sources
        if each.kind in (Kind.INVENTORY, Kind.FROM) or (each.is_typed and each.kind is not Kind.HOSTS)
    ]
    if len(exclusive) > 1:
        is_like_ssh = [each.kind for each in exclusive] == [Kind.ADDRESSES, Kind.INVENTORY]
        key = "; `kubeboot up --ssh-key FILE` selects a private key" if is_like_ssh else ""
        names = " and ".join(each.label for each in exclusive)
        raise errors.UsageProblem(f"{names} cannot be used together", hint=f"use only one of them{key}")
