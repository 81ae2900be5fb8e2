"""Values that steps pass to later steps of the same run, such as a CA, a token or the etcd members.

They are typed, stay in memory and are never printed. A step reads its values from the machine, whether it has
changed something or not.
"""

from __future__ import annotations

import dataclasses
import threading
from typing import Any, Generic, TypeVar, cast

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Key(Generic[T]):
    """The name and type of a value: `CA: Key[Authority] = Key("ca")`."""

    name: str


class Secret(Generic[T]):
    """A value that is not printed: its repr and str are `***`."""

    __slots__ = ("_value",)

    def __init__(self, value: T) -> None:
        self._value = value

    def reveal(self) -> T:
        """Return the value itself, which must never be printed."""
        return self._value

    def __repr__(self) -> str:
        return "***"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and bool(self._value == other._value)

    def __hash__(self) -> int:
        return hash(Secret)


class Values:
    """The values that the steps of one run have produced so far. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: dict[str, Any] = {}

    def put(self, key: Key[T], value: T) -> None:
        with self._lock:
            self._values[key.name] = value

    def get(self, key: Key[T]) -> T | None:
        """Return the value, or None if it does not exist yet, which is always possible in a dry run."""
        with self._lock:
            return cast("T | None", self._values.get(key.name))

    def need(self, key: Key[T]) -> T:
        """Return the value. A KeyError means that the step does not declare it, which is a bug."""
        with self._lock:
            return cast(T, self._values[key.name])
