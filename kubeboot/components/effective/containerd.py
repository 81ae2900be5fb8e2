"""containerd's configuration, with its imports merged."""

from __future__ import annotations

import contextlib
import fnmatch
import tomllib
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.components.effective.services import read_service
from kubeboot.config import command_line, containerd
from kubeboot.host.api import CommandFailed, HostView


def read_config(host: HostView, *, is_installed: bool) -> Mapping[str, Any] | None:
    """Return the configuration, or None if it is invalid. `is_installed`: containerd is on the PATH.

    The running executable reads its own file if possible; either may differ from the default.
    """
    service = read_service(host, containerd.UNIT)
    flags = dict(command_line.read_flags(service.arguments, {"config": "string", "c": "string"}))
    path, dumped = flags.get("config") or flags.get("c") or containerd.CONFIG, ""
    if service.pid:
        with contextlib.suppress(CommandFailed):  # the files show whether it is a syntax error
            dumped = host.runtime_config_of(f"/proc/{service.pid}/exe", path)
    if not dumped and is_installed and path == containerd.CONFIG:
        dumped = host.runtime_config()
    try:
        return tomllib.loads(dumped) if dumped else _merge_files(host, path)
    except tomllib.TOMLDecodeError:
        return None


def _merge_files(host: HostView, path: str) -> Mapping[str, Any]:
    merged = _load(host, path)
    for pattern in read_list(merged, "imports"):
        directory, _, names = pattern.rpartition("/")
        for name in fnmatch.filter(host.listdir(directory), names):
            imported = _load(host, f"{directory}/{name}")
            disabled = [*read_list(merged, "disabled_plugins"), *read_list(imported, "disabled_plugins")]
            merged |= {**imported, "plugins": [merged.get("plugins"), imported.get("plugins")]}
            merged["disabled_plugins"] = disabled
    return merged


def _load(host: HostView, path: str) -> dict[str, Any]:
    return tomllib.loads((host.read(path) or b"").decode(errors="replace"))


def read_list(settings: Mapping[str, Any], key: str) -> list[str]:
    """Return the list, or an empty list if the value has another type, which containerd itself reports."""
    value = settings.get(key)
    return [str(item) for item in value] if isinstance(value, list) else []


def find_values(settings: object, key: str) -> Iterable[object]:
    """Yield the values of a key at any depth."""
    if isinstance(settings, dict):
        for name, value in settings.items():
            if name == key:
                yield value
            yield from find_values(value, key)
    elif isinstance(settings, list):
        for value in settings:
            yield from find_values(value, key)
