"""The example addon in docs/writing-addons.md."""

from __future__ import annotations

import pathlib
import re

PAGE = pathlib.Path(__file__).parents[2] / "docs" / "writing-addons.md"
FILE = re.compile(r"^`(addons/\S+)`\n\n```\n(.*?)^```", re.DOTALL | re.MULTILINE)


def write_files(directory: pathlib.Path) -> pathlib.Path:
    """Write the files that the page shows to their paths below `directory`."""
    files = FILE.findall(PAGE.read_text())
    assert [path for path, _ in files] == ["addons/hello/addon.yaml", "addons/hello/objects.yaml.j2"]
    for path, text in files:
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(text)
    return directory / "addons"
