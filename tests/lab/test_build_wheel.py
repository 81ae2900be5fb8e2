"""Extracting an executable from a Python package."""

from __future__ import annotations

import zipfile
from collections.abc import Sequence
from pathlib import Path

import pytest
from lablib import build_wheel, lock, tools

WHEEL = lock.Wheel("1.2.3", "tool-server", "tool/bin/tool", {"amd64": "a" * 64, "arm64": "b" * 64})


def test_pip_receives_the_checksum_and_the_executable_is_extracted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wanted = list[str]()

    def pip(argv: Sequence[str]) -> str:
        options = dict(arg.split("=", 1) for arg in argv if arg.startswith("--") and "=" in arg)
        assert options["--platform"].endswith("_aarch64")
        wanted.append(Path(options["--requirement"]).read_text())
        with zipfile.ZipFile(Path(options["--dest"], "tool_server-1.2.3-py3-none-any.whl"), "w") as package:
            package.writestr("tool/bin/tool", "made")
            package.writestr("tool/__init__.py", "")
        return ""

    monkeypatch.setattr(tools, "run", pip)
    build_wheel.unpack(WHEEL, "arm64", tmp_path / "tool")
    assert (tmp_path / "tool").read_text() == "made"
    assert wanted == [f"tool-server==1.2.3 --hash=sha256:{'b' * 64}\n"]
