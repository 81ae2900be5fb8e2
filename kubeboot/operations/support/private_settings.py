"""Finds the texts by which settings that are not public can appear in other files, and in logs."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from urllib.parse import unquote

from kubeboot.config import harmless_settings, secret_settings, url_credentials
from kubeboot.config.harmless_settings import Setting

_SHORT_WORD = re.compile(r"[A-Za-z]{1,15}")
_SHELL_WORD = re.compile(r"""'([^']*)'|"([^"]*)"|([^\s'"|;&<>()]+)""")
_DIFF = re.compile(r"""(?<=\bdiff=)('(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*"|['"].*)""")
_PLAIN_LINE = re.compile(r"(@@[-+\d, ]*@@|[-+ ] *[\w-]+: (\d{1,5}|true|false))")


def find(document: object) -> Iterator[str]:
    """Yield the values of a Cluster document that are not public, and the credentials in its URLs."""
    for setting in harmless_settings.settings(document):
        for login in url_credentials.find(setting.value):
            password = login.partition(":")[2] or login
            yield from (password, unquote(password))
        if not harmless_settings.is_public(setting):
            yield from _texts(setting)


def _texts(setting: Setting) -> Iterator[str]:
    text, field = str(setting.value), "".join(setting.path[-1:]).lower()
    if field == "patch":
        yield from (value for _, value in secret_settings.patch_values(text))
    elif field.endswith("command"):
        yield from (text, *_arguments(text))
    elif "".join(setting.path[-2:]).endswith("Argsvalue") and _SHORT_WORD.fullmatch(text):
        # Logs would be useless without a word such as `kubernetes`.
        yield from (f"{setting.name}={text}", f'{setting.name}="{text}"')
    else:
        yield text


def _arguments(command: str) -> Iterator[str]:
    """Yield the words of a command, and their values, because a program's messages quote them singly."""
    for match in _SHELL_WORD.finditer(command):
        word = match[match.lastindex or 0]
        yield from () if word.startswith("--") or not match.start() else (word,)
        yield from re.findall(r"^-\w(.+)", word)
        yield from (word[each.end() :].strip() for each in re.finditer(r"[:= ](?!//)", word[:200]))


def without_diffs(log: str) -> str:
    """Reduce the diffs in a log of kubeboot to small numbers and switches: they also have former settings."""

    def plain(match: re.Match[str]) -> str:
        try:
            lines = str(ast.literal_eval(match[0])).splitlines()
        except (SyntaxError, ValueError):
            lines = []
        return repr("\n".join(filter(_PLAIN_LINE.fullmatch, lines)))

    return _DIFF.sub(plain, log)
