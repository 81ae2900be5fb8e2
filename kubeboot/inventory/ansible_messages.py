"""Finds skipped machines in the messages of `ansible-inventory`, and removes passwords from them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from kubeboot.base import user_files
from kubeboot.config import file_kinds

_SKIPPED = re.compile(
    r"Skipping (?:unexpected )?(?:key )?[('\"](?P<key>[^)'\"]*)[)'\"](?: in group \((?P<group>[^)]*)\))?"
)
_UNPARSED = re.compile(r"Unabletoparse(.+?)asaninventorysource")
_REDACTED = "$REDACTED$"
"""Since ansible-core 2.22, this replaces the vault's password and values in messages, even within a path."""
_MAPPING_KEY = re.compile(r"^([A-Za-z]\w*):", re.MULTILINE)
_MANIFEST = re.compile(rb"^apiVersion:", re.MULTILINE)
_YAML_GROUP = re.compile(rb"^\w+:\s*$", re.MULTILINE)
_NOT_YAML = re.compile(rb"\A#!|^\[[\w:-]+\]", re.MULTILINE)
"""A file without a suffix may also be a script, or have the INI format."""
_SOURCE_LINE = re.compile(r"^\s*(\d+\s.*|\^.*|\.\.\..*)$")
_QUOTED_SOURCE = re.compile(r"(got: |String: |string: |\bin: |host definition ).*")
_WRAPPED_WARNING = re.compile(r"^\[WARNING\]:.*(?:\n(?!\[[A-Z ]+\]:|ERROR!|Origin: ).+)*", re.MULTILINE)
_EXCERPT = re.compile(r"The\s+offending\s+line\s+appears.*?(?=\n\[[A-Z ]+\]:|\nERROR!|\Z)", re.DOTALL)
"""Until ansible-core 2.18, warnings are wrapped and messages end with an excerpt of the file."""
_MAX_SIZE = 1 << 20


def is_incomplete(messages: str, path: Path, groups: Iterable[str]) -> bool:
    """Return whether Ansible skipped a file or key that may define machines.

    kubespray keeps manifests, kubeconfigs and keys beside its inventories. Ansible skips them with a warning.
    """
    text = " ".join(messages.split())
    if "Skipping" not in text and "Unable to parse" not in text:
        return False
    files = tuple(_files(path))
    manifest_keys = {key for file in files for key in _manifest_keys(file)}
    skipped = (match["group"] or match["key"] for match in _SKIPPED.finditer(text))
    if any(name not in manifest_keys for name in skipped):
        return True
    packed = text.replace(" ", "")  # ansible-core 2.18 breaks lines within a path
    patterns = [".+".join(map(re.escape, path.split(_REDACTED))) for path in _UNPARSED.findall(packed)]
    unread = (
        file
        for file in files
        if any(re.fullmatch(pattern, str(file.absolute()).replace(" ", "")) for pattern in patterns)
    )
    return any(_is_inventory(file, groups) for file in unread)


def is_configuration(path: Path) -> bool:
    """Return whether the path is a file for --config, or a directory with nothing but such files."""
    files = list(path.glob("[!.]*")) if path.is_dir() else [path]
    try:
        return bool(files) and all(
            file.is_file() and file_kinds.is_configuration(user_files.decode(_read_start(file)))
            for file in files
        )
    except OSError:
        return False


def without_source(messages: str) -> str:
    """Return the messages without quoted lines of files, which may contain passwords."""
    messages = messages.partition("Traceback (most recent call last)")[0]
    messages = _WRAPPED_WARNING.sub(lambda match: " ".join(match[0].split()), _EXCERPT.sub("", messages))
    lines = (line for line in messages.splitlines() if line.strip() and "usage:" not in line)
    return "\n".join(_QUOTED_SOURCE.sub(r"\1…", line) for line in lines if not _SOURCE_LINE.match(line))


def find_yaml_errors(path: Path) -> Iterator[str]:
    """Yield `FILE:LINE` and the problem for each YAML file that Ansible cannot read. It may name neither."""
    import yaml  # imported only after an error, so that it does not delay the start of Ansible

    from kubeboot.config import yaml_mistakes

    for file, data in _yaml_files(path):
        if problem := yaml_mistakes.find_syntax_error(data, str(file)):
            yield str(problem)
            continue
        try:
            keys = _keys(yaml.compose(data, yaml.SafeLoader))
            if key := next((key for key in keys if isinstance(key, yaml.MappingNode)), None):
                yield f"{file}:{key.start_mark.line + 1}: a value that begins with `{{{{` needs quotes"
        except yaml.YAMLError:
            yield f"{file}: invalid YAML: Ansible reads only one document, in UTF-8"
        except RecursionError:
            yield f"{file}: the YAML is nested too deeply"


def find_misread(path: Path) -> Iterator[str]:
    """Yield the same for keys, and for values that kubeboot uses, which are not what they look like."""
    for file, data in _yaml_files(path):
        if not data.isascii():
            from kubeboot.config import yaml_mistakes

            if problem := yaml_mistakes.find_misread(data, str(file), _is_used):
                yield str(problem)


def _is_used(keys: tuple[str, ...]) -> bool:
    """A password may have any characters."""
    names = (key for key in keys if key.startswith(("ansible_", "kubeboot")))
    return any("pass" not in name for name in names)


def _yaml_files(path: Path) -> Iterator[tuple[Path, bytes]]:
    """Yield the inventory's YAML files, without the manifests and kubeconfigs that kubespray keeps there."""
    home = path if path.is_dir() else path.parent
    variables = (*_files(home / "group_vars"), *_files(home / "host_vars"))
    sources = sorted(filter(Path.is_file, path.iterdir())) if path.is_dir() else _files(path)
    for file in (*sources, *variables):
        if (
            file.suffix in ("", ".yml", ".yaml")
            and not file.name.startswith(".")
            and os.access(file, os.R_OK)
        ):
            data = _read(file)
            is_source = file.suffix or (_YAML_GROUP.search(data) and not _NOT_YAML.search(data))
            if len(data) < _MAX_SIZE and (file in variables or (is_source and not _MANIFEST.search(data))):
                yield file, data


def _keys(root: Any) -> Iterator[Any]:  # noqa: ANN401 - a node of PyYAML
    waiting, seen = [root] if root else [], set()
    while waiting:
        node = waiting.pop()
        if node not in seen and isinstance(node.value, list):
            seen.add(node)
            for item in node.value:
                if isinstance(item, tuple):
                    yield item[0]
                waiting.append(item[1] if isinstance(item, tuple) else item)


def _files(path: Path) -> Iterator[Path]:
    yield from (file for file in (sorted(path.rglob("*")) if path.is_dir() else (path,)) if file.is_file())


def _manifest_keys(file: Path) -> Iterator[str]:
    """Yield the top-level fields of Kubernetes manifests, which Ansible mistakes for groups."""
    data = _read(file) if os.access(file, os.R_OK) else b""
    if _MANIFEST.search(data):
        yield from _MAPPING_KEY.findall(data.decode(errors="replace"))


def _is_inventory(file: Path, groups: Iterable[str]) -> bool:
    """Return whether an unparsable file looks like an inventory: it mentions a known group or a plugin."""
    names = "|".join(map(re.escape, groups))
    inventory = re.compile(rf"^\s*\[?[\"']?({names})\b|_meta|hostvars|^plugin:".encode(), re.MULTILINE)
    return not os.access(file, os.R_OK) or inventory.search(_read(file)) is not None


def _read_start(file: Path) -> bytes:
    with file.open("rb") as opened:
        return opened.read(_MAX_SIZE)


def _read(file: Path) -> bytes:
    """Return the content of a text file, or no bytes for a binary file."""
    data = _read_start(file)
    return b"" if b"\0" in data else data
