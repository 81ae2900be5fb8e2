"""Loads templates/ for Jinja. The wheel has them as Python modules too, so that no command parses them."""

from __future__ import annotations

import hashlib
from collections.abc import MutableMapping
from pathlib import Path
from typing import Any

import jinja2

from kubeboot.base import installation

COMPILED = installation.PACKAGE / "compiled_templates"


class Loader(jinja2.BaseLoader):
    """Loads a template's compiled module if there is one for its text and for this version of Jinja."""

    def get_source(self, environment: jinja2.Environment, template: str) -> tuple[str, str, None]:
        path = installation.TEMPLATES / template
        return installation.read(path).decode(), str(path), None

    def load(
        self, environment: jinja2.Environment, name: str, globals: MutableMapping[str, Any] | None = None
    ) -> jinja2.Template:
        path = COMPILED / _module_file(name, self.get_source(environment, name)[0])
        code = installation.Loader(name, str(path)).get_code(name) if installation.exists(path) else None
        if code is None:
            return super().load(environment, name, globals)
        return environment.template_class.from_code(environment, code, globals or {})


def compile_all(environment: jinja2.Environment, directory: Path) -> None:
    """Write the content of COMPILED. Addons are omitted, because they are rendered in the sandbox."""
    for path in installation.files_below(installation.TEMPLATES):
        name = path.relative_to(installation.TEMPLATES).as_posix()
        if path.suffix == ".j2" and not name.startswith("addons/"):
            text = installation.read(path).decode()
            code = environment.compile(text, name, raw=True)
            (directory / _module_file(name, text)).write_text(code, encoding="utf-8")


def _module_file(name: str, text: str) -> str:
    return hashlib.sha256(f"{jinja2.__version__} {name} {text}".encode()).hexdigest()[:32] + ".py"
