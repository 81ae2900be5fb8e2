"""Renders the files in templates/, and a user's templates in a sandbox."""

from __future__ import annotations

import functools
import hashlib
import json
from pathlib import Path

import jinja2
import jinja2.sandbox

from kubeboot.base import installation, template_loader, yaml_text


def compile_templates(directory: Path) -> None:
    """Write the templates as Python modules, for the wheel."""
    template_loader.compile_all(_environment(), directory)


def _environment_of(kind: type[jinja2.Environment]) -> jinja2.Environment:
    environment = kind(
        loader=template_loader.Loader(),
        undefined=jinja2.StrictUndefined,
        keep_trailing_newline=True,
        trim_blocks=True,
        lstrip_blocks=True,
        autoescape=False,  # configs, not HTML
    )
    environment.filters["quoted"] = yaml_text.quoted
    return environment


@functools.cache
def _environment() -> jinja2.Environment:
    return _environment_of(jinja2.Environment)


@functools.cache
def _sandbox() -> jinja2.Environment:
    environment = _environment_of(jinja2.sandbox.ImmutableSandboxedEnvironment)
    environment.loader = None
    environment.filters["tojson"] = json.dumps  # jinja2's own is for HTML
    environment.filters["b64encode"] = lambda value: yaml_text.to_base64(str(value).encode())
    environment.filters["sha256"] = lambda value: hashlib.sha256(str(value).encode()).hexdigest()
    return environment


def template(name: str, **values: object) -> str:
    """Render templates/NAME; a missing value is an error."""
    return _environment().get_template(name).render(**values)


def read(name: str) -> str:
    """Return templates/NAME without rendering it, for scripts that contain literal braces."""
    return installation.read(installation.TEMPLATES / name).decode()


def untrusted_template(text: str, **values: object) -> str:
    """Render a user's template in a sandbox with only these values. Raise ValueError if it is invalid."""
    try:
        return _compiled(text).render(**values)
    except jinja2.TemplateSyntaxError as error:
        raise ValueError(f"line {error.lineno}: {error.message}") from None
    except Exception as error:  # jinja2's own, and any that the template's expressions raise
        raise ValueError(str(error) or type(error).__name__) from None


@functools.lru_cache(64)
def _compiled(text: str) -> jinja2.Template:
    return _sandbox().from_string(text)


def toml_string(text: str) -> str:
    """Return the text as a TOML basic string, which is a JSON string without surrogate pairs."""
    return json.dumps(text, ensure_ascii=False).replace("\x7f", r"\u007F")
