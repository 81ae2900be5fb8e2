"""The DEBUG log of each run: readable by its owner only, with secrets redacted."""

from __future__ import annotations

import contextlib
import datetime
import json
import logging
import os
import re
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TextIO
from urllib.parse import quote

from kubeboot.base import printable

SYSTEM_DIRECTORY = Path("/var/log/kubeboot")
MAX_LOGS = 50
"""The number of logs that are kept."""

_MASK = "***"
_MIN_LENGTH = 6
"""Shorter texts are not redacted."""
_UNIQUE_LENGTH = 16
"""A secret of at least this length is unlikely to be part of a longer word by chance."""
_NAME_LIKE = re.compile(r"[\w.-]+")
_WORD_START = r"(?:(?<!\w)(?<!\w[.-])|(?<=\\[abefnrtv0])|(?<=%[0-9A-Fa-f]{2}))"
_WORD_END = r"(?![.-]?\w)"
"""`prod` is not a whole word in `prod-1`, but it is one after an escaped line break."""
_LOG_NAME = re.compile(r"^\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d-[\w-]+\.log$")
_FORMAT = "%(asctime)s %(levelname)-7s %(threadName)s %(name)s: %(message)s"

_NOTATIONS: tuple[Callable[[str], str], ...] = (
    str,
    lambda text: json.dumps(text)[1:-1],
    lambda text: json.dumps(text, ensure_ascii=False)[1:-1],
    lambda text: json.dumps(json.dumps(text)[1:-1])[1:-1],
    lambda text: repr(text)[1:-1],
    lambda text: quote(text, safe="", errors="replace"),
    lambda text: text.replace("'", "''"),  # YAML
    lambda text: text.replace("'", "'\"'\"'"),  # a shell
)
"""The ways in which other formats escape a secret."""

_SECRET_PATTERNS: tuple[tuple[re.Pattern[str], str], ...] = (
    (re.compile(r"(?<![a-z0-9])([a-z0-9]{6})\.[a-z0-9]{16}(?![a-z0-9])"), rf"\1.{_MASK}"),
    (re.compile(r"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.*?(?:-----END \1-----|\Z)", re.DOTALL), _MASK),
    (re.compile(r"LS0tLS1CRUdJTiB(?:QUklWQVRF|FQyBQUklWQVRF|SU0EgUFJJVkFURS)[A-Za-z0-9+/=]*"), _MASK),
    (re.compile(r"(://)[^\s/:\['\"]*:(?!\d+[/,])(?:(?!://)[^\s\"]){1,512}@"), rf"\1{_MASK}@"),
    (re.compile(r"\beyJ[\w-]{8,}\.[\w-]+\.[\w-]{8,}"), _MASK),
    (re.compile(r"(?i)(authorization['\"]?: *['\"]?(?:bearer|basic) +)[^\s'\",]+"), rf"\1{_MASK}"),
    (re.compile(r"(--(?:token|certificate-key)[ =])(?!(?:or|and)\b)[^\s'\",]+"), rf"\1{_MASK}"),
)


class Redactor:
    """Masks secrets in text: those with a known format, and those registered with `add_secret`."""

    def __init__(self) -> None:
        self._known: Mapping[str, re.Pattern[str] | None] = {}

    def add_secret(self, secret: str) -> None:
        """Mask this value from now on, unless it is too short to be a secret."""
        if new := _notations(secret) - self._known.keys():
            known = {**self._known, **{text: _whole_word(text) for text in new}}
            self._known = dict(sorted(known.items(), key=lambda item: len(item[0]), reverse=True))

    def redact(self, text: str) -> str:
        """Return the text with its secrets masked."""
        for secret, whole_word in self._known.items():
            if secret in text:  # much faster than searching for the pattern
                text = whole_word.sub(_MASK, text) if whole_word else text.replace(secret, _MASK)
        for pattern, replacement in _SECRET_PATTERNS:
            text = pattern.sub(replacement, text)
        return text


def _notations(secret: str) -> set[str]:
    """Return the secret and each of its lines in every notation."""
    lines = {secret, *secret.splitlines()}
    return {text for line in lines for write in _NOTATIONS if len(text := write(line)) >= _MIN_LENGTH}


def _whole_word(secret: str) -> re.Pattern[str] | None:
    """Return a whole-word pattern if the secret may be part of a longer name, otherwise None."""
    is_ambiguous = len(secret) < _UNIQUE_LENGTH and _NAME_LIKE.fullmatch(secret)
    return re.compile(f"{_WORD_START}{re.escape(secret)}{_WORD_END}") if is_ambiguous else None


class _RedactingFormatter(logging.Formatter):
    """Redacts the formatted record, so that arguments and tracebacks are covered too.

    Further lines are indented, so that no quoted text can pass for a record.
    """

    def __init__(self, redactor: Redactor) -> None:
        super().__init__(_FORMAT)
        self._redactor = redactor

    def format(self, record: logging.LogRecord) -> str:
        text = self._redactor.redact(super().format(record))
        return "\n  ".join(map(printable.escape, re.split(r"\r?\n", text)))


class _FileHandler(logging.StreamHandler[TextIO]):
    """Drops lines instead of failing the run when the log cannot be written, such as on a full disk."""

    def handleError(self, record: logging.LogRecord) -> None:
        """Do nothing: the run reports its own failed writes."""

    def close(self) -> None:
        """Close the file, even if the buffered data cannot be written."""
        with contextlib.suppress(OSError):
            self.stream.close()
        super().close()


class Log:
    """An open log. `path` is None when there is no log file."""

    def __init__(self, path: Path | None, handlers: tuple[logging.Handler, ...]) -> None:
        self.path = path
        self._handlers = handlers
        root = logging.getLogger()
        self._level = root.level
        root.setLevel(logging.INFO)
        logging.getLogger("kubeboot").setLevel(logging.DEBUG)
        for handler in handlers:
            root.addHandler(handler)

    def close(self) -> None:
        """Stop logging and restore the previous logging settings."""
        root = logging.getLogger()
        for handler in self._handlers:
            root.removeHandler(handler)
            handler.close()
        root.setLevel(self._level)


def default_directory(environ: Mapping[str, str], uid: int) -> Path:
    """Return the log directory: /var/log/kubeboot for root, otherwise one in the user's state directory."""
    if uid == 0:
        return SYSTEM_DIRECTORY
    state = environ.get("XDG_STATE_HOME") or str(Path(environ.get("HOME", "/tmp")) / ".local" / "state")  # noqa: S108
    return Path(state) / "kubeboot"


def start(command: str, folder: Path | None, redactor: Redactor, *, echo: bool = False) -> Log:
    """Open the log of one run in `folder` (None: no file), and copy it to stderr if `echo`.

    If the file cannot be created, the run continues without it, and `path` is None.
    """
    path, file = _create(folder, command) if folder is not None else (None, None)
    handlers: list[logging.Handler] = []
    if file is not None:
        handlers.append(_FileHandler(file))
    if echo and sys.stderr is not None:
        handlers.append(logging.StreamHandler(sys.stderr))
    for handler in handlers:
        handler.setFormatter(_RedactingFormatter(redactor))
    return Log(path, tuple(handlers))


def _create(folder: Path, command: str) -> tuple[Path, TextIO] | tuple[None, None]:
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        _prune(folder)
        return _new_file(folder, command)
    except OSError:
        return None, None


def _new_file(folder: Path, command: str) -> tuple[Path, TextIO]:
    """Create a file for this run alone: two runs in one second never share a log, and no link is followed."""
    stem = f"{datetime.datetime.now().astimezone():%Y-%m-%dT%H-%M-%S}-{command}"
    for name in (stem, *(f"{stem}-{n}" for n in range(2, 1000))):
        path = folder / f"{name}.log"
        with contextlib.suppress(FileExistsError):
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
            return path, os.fdopen(descriptor, "w", encoding="utf-8", errors="backslashreplace")
    raise FileExistsError(str(folder / stem))


def _prune(folder: Path) -> None:
    logs = sorted(p for p in folder.iterdir() if _LOG_NAME.match(p.name))
    for path in logs[: max(0, len(logs) - MAX_LOGS + 1)]:
        path.unlink(missing_ok=True)
