"""Claims of other software on a machine, and how they narrow the undos of the journal."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterator

from kubeboot.engine.undo import (
    EmptyTree,
    RemoveOthers,
    RemovePath,
    RemoveTree,
    RestoreFile,
    RestoreLink,
    RestoreSysctl,
    RestoreUnit,
    Undo,
)

UndoList = tuple[tuple[str, Undo], ...]
"""Step ids with their undos, in the order in which a reset runs them."""


@dataclasses.dataclass(frozen=True)
class Claim:
    """Something that a reset leaves in place, with a sentence that explains why.

    `subjects` are paths, units and sysctl keys. A path includes everything below it, unless it ends with a
    slash: then only the directory itself is claimed.
    """

    message: str
    subjects: frozenset[str] = frozenset()


def is_below(path: str, top: str) -> bool:
    """Return whether `path` is `top` or inside it."""
    return f"{path}/".startswith(f"{top}/")


def narrow(undo: Undo, claimed: Collection[str]) -> tuple[Undo, ...]:
    """Return the undos that do as much of `undo` as possible without touching the claimed subjects."""
    match undo:
        case RestoreUnit(name) | RestoreSysctl(name) if name in claimed:
            return ()
        case RemovePath() | RestoreFile() | RestoreLink() | RemoveTree() | EmptyTree() | RemoveOthers():
            if any(is_below(undo.path, top) for top in claimed):
                return ()
    match undo:
        case RemoveTree(path) | EmptyTree(path) if any(is_below(kept, path) for kept in claimed):
            return tuple(_empty_except(path, claimed))
        case RemoveOthers(path, names):
            return tuple(_empty_except(path, {*claimed, *(f"{path}/{name}" for name in names)}))
    return (undo,)


def _empty_except(directory: str, claimed: Collection[str]) -> Iterator[Undo]:
    inside = (path.removeprefix(f"{directory}/") for path in claimed if is_below(path, directory))
    names = tuple(sorted({path.partition("/")[0] for path in inside if path}))
    yield RemoveOthers(directory, names) if names else EmptyTree(directory)
    for name in names:
        if f"{directory}/{name}" not in claimed:
            yield from _empty_except(f"{directory}/{name}", claimed)
