"""Adds the compiled templates to the wheel, so that no command has to parse them."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_COMPILE = """
import pathlib, sys
sys.path.insert(0, sys.argv[1])
from kubeboot.base import templating
templating.compile_templates(pathlib.Path(sys.argv[2]))
"""


class CompileTemplates(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._directory = tempfile.TemporaryDirectory()
        if version != "editable":
            subprocess.run((sys.executable, "-Bc", _COMPILE, self.root, self._directory.name), check=True)
            build_data["force_include"][self._directory.name] = "kubeboot/compiled_templates"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._directory.cleanup()
