"""Generates the tables of docs/findings.md from the source's findings and the meanings in findings.yaml."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import yaml

from packagelib import finding_source


@dataclasses.dataclass(frozen=True)
class Section:
    """The findings of some modules. `tables` has their meanings, by heading and name."""

    title: str
    text: str
    sources: Sequence[str]
    tables: Mapping[str, Mapping[str, str]]

    @property
    def names(self) -> list[str]:
        return [name for table in self.tables.values() for name in table]

    def row_for(self, name: str) -> str:
        """Return the name if it has a row of its own, or else its family, such as `Port-…`."""
        return name if name in self.names else re.sub(r"[-…].*", "-…", name)


def read_sections() -> list[Section]:
    text = Path(__file__).with_suffix(".yaml").read_text(encoding="utf-8")
    return [Section(**each) for each in yaml.safe_load(text)]


def match(
    sections: Sequence[Section], found: Iterable[tuple[str, str, str]]
) -> dict[tuple[str, str], set[str]]:
    """Return the levels by section and row. Raise ValueError unless the rows and the findings agree."""
    owners = {source: section for section in sections for source in section.sources}
    levels = {(section.title, name): set[str]() for section in sections for name in section.names}
    problems = set()
    for path, name, level in found:
        section = owners.get(max(filter(path.startswith, owners), key=len, default=""))
        if section and (row := (section.title, section.row_for(name))) in levels:
            levels[row].add(level)
        else:
            problems.add(f"{name} of {path} has no meaning")
    problems |= {
        f"{name} in {title} is not in the source" for (title, name), each in levels.items() if not each
    }
    if problems:
        raise ValueError("\n".join(("correct .ci/packagelib/findings.yaml:", *sorted(problems))))
    return levels


def page() -> Iterator[str]:
    """Yield the lines of all sections."""
    sections = read_sections()
    levels = match(sections, finding_source.read())
    yield from (f"* [{each.title}](#{each.title.lower().replace(' ', '-')})" for each in sections)
    for section in sections:
        yield from ("", f"## {section.title}", "", section.text)
        for heading, table in section.tables.items():
            yield from ("", f"### {heading}") if heading else ()
            yield from ("", "| finding | level | meaning |", "|---|---|---|")
            for name, meaning in table.items():
                level, *others = levels[section.title, name]
                yield f"| `{name}` | {'either' if others else level} | {meaning} |"
