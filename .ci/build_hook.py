"""Adds the compiled templates to the wheel, so that no command has to parse them."""

from __future__ import annotations

import runpy
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CompileTemplates(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._directory = tempfile.TemporaryDirectory()
        if version != "editable":
            render = runpy.run_path(f"{self.root}/kubeboot/render.py")
            render["compile_templates"](Path(self._directory.name))
            build_data["force_include"][self._directory.name] = f"kubeboot/{render['COMPILED'].name}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._directory.cleanup()
