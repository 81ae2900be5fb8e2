"""Reads tokens and keys from flags, files, variables and the configuration.

They are kept out of the log and out of the environment of child processes.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from kubeboot.base import errors
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.config.layers import ConfiguredSecret
    from kubeboot.engine.values import Secret

_MAX_SECRET_BYTES = 4096
MAX_FILE_BYTES = 1 << 20


def require_one_stdin_reader(token_file: str | None, config: tuple[str, ...], *others: str | None) -> None:
    """Raise UsageProblem when more than one option reads standard input."""
    if [token_file, *others, *config].count("-") > 1:
        raise errors.UsageProblem("standard input can be read only once, and `-` is given more than once")


def read_token(
    ctx: click.Context, text: str | None, path: str | None, configured: ConfiguredSecret | None = None
) -> Secret[str] | None:
    """Return the bootstrap token, if there is one. Raise UsageProblem if it is invalid."""
    from kubeboot.engine.values import Secret
    from kubeboot.pki import tokens

    value = _value(ctx, "token", text, path, configured)
    if value is None:
        return None
    parsed = tokens.parse(value)
    current_runtime(ctx).redactor.add_secret(parsed.secret)
    return Secret(parsed.text)


def read_certificate_key(
    ctx: click.Context, text: str | None, path: str | None, configured: ConfiguredSecret | None = None
) -> Secret[str] | None:
    """Return the certificate key, if there is one. Raise UsageProblem if it is invalid."""
    from kubeboot.engine.values import Secret
    from kubeboot.pki import sealed

    value = _value(ctx, "certificate_key", text, path, configured)
    if value is None:
        return None
    key = sealed.parse_key(value)
    current_runtime(ctx).redactor.add_secret(key)
    return Secret(key)


def _value(
    ctx: click.Context, name: str, text: str | None, path: str | None, configured: ConfiguredSecret | None
) -> str | None:
    """Return the value from the first source that has one: argument, file, environment, configuration."""
    runtime = current_runtime(ctx)
    runtime.environ.pop(f"KUBEBOOT_{name.upper()}", None)
    option = f"--{name.replace('_', '-')}"
    if text is not None and path is not None:
        if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise errors.UsageProblem(f"use either {option} or {option}-file, not both")
        text = None
    if path is not None:
        text = read_text(path, f"{option}-file", _MAX_SECRET_BYTES)
    if text is None and configured is not None:
        text = configured.value
    if text is not None:
        runtime.redactor.add_secret(text.strip())
    return text


def read_text(path: str, option: str, max_bytes: int = MAX_FILE_BYTES) -> str:
    """Read a file that contains keys, or standard input. Raise UsageProblem if it cannot be read."""
    from kubeboot.base import user_files

    with reading(path, option):
        return user_files.decode(user_files.read_argument(path, max_bytes))


@contextlib.contextmanager
def reading(path: str, option: str) -> Iterator[None]:
    """Turn a failure to read the file of an option into a UsageProblem."""
    from kubeboot.base import user_files

    try:
        yield
    except OSError as error:
        hint = (
            "check that this is the right file"
            if error.errno in (errno.EFBIG, errno.EILSEQ)
            else "specify a file that the current user can read, or `-` for standard input"
        )
        message = f"{option} {path} cannot be read: {user_files.describe(error)}"
        raise errors.UsageProblem(message, hint=hint) from None
