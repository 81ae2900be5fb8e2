"""The table of journeys, and its division into shards."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence

import yaml

from tests.runner import TOP

DIRECTORY = "tests/e2e"
_PREVIOUS_MINOR = "1.36"


@dataclasses.dataclass(frozen=True)
class Journey:
    """A row of journeys.yaml."""

    name: str
    minutes: float
    paths: Sequence[str] = ()
    default: bool = False
    core: bool = False

    @property
    def location(self) -> str:
        """Return the journey's test module, or its directory."""
        is_directory = (TOP / DIRECTORY / self.name).is_dir()
        return f"{DIRECTORY}/{self.name}" if is_directory else f"{DIRECTORY}/test_{self.name}.py"

    def contains(self, test: str) -> bool:
        """Return whether a path or a test ID is part of the journey."""
        return f"{test.partition('::')[0]}/".startswith(f"{self.location}/")


def load() -> list[Journey]:
    table = yaml.safe_load((TOP / DIRECTORY / "journeys.yaml").read_text())
    return [Journey(name, **row) for name, row in table.items()]


def build_options(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the options of `lab build` for these tests. Long journeys build further versions themselves."""
    places = (TOP / path.partition("::")[0] for path in paths)
    files = (file for each in places for file in (each.glob("*.py") if each.is_dir() else (each,)))
    is_needed = any(f'since="{_PREVIOUS_MINOR}"' in file.read_text() for file in files)
    return ("--since", _PREVIOUS_MINOR) if is_needed else ()


def divide(journeys: Iterable[Journey], count: int, reserved: float) -> list[list[Journey]]:
    """Return `count` shards of similar duration. The first one has `reserved` minutes of other work."""
    shards: list[list[Journey]] = [[] for _ in range(count)]
    minutes = [reserved] + [0.0] * (count - 1)
    for journey in sorted(journeys, key=lambda journey: (-journey.minutes, journey.name)):
        shortest = minutes.index(min(minutes))
        shards[shortest].append(journey)
        minutes[shortest] += journey.minutes
    return shards
