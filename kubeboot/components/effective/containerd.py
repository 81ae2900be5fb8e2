"""containerd's configuration, with its imports merged."""

from __future__ import annotations

import contextlib
import dataclasses
import fnmatch
from collections.abc import Mapping
from typing import Any

from kubeboot.base import malformed
from kubeboot.components.effective.services import read_service
from kubeboot.config import command_line, containerd
from kubeboot.host.api import CommandFailed, HostView

_CRI_PLUGINS = (
    "cri",
    "io.containerd.grpc.v1.cri",
    "io.containerd.cri.v1.runtime",
    "io.containerd.cri.v1.images",
)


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
        return malformed.load_toml(dumped) if dumped else _merge_files(host, path)
    except ValueError:
        return None


def _merge_files(host: HostView, path: str) -> Mapping[str, Any]:
    merged = _load(host, path)
    for file in _imported_files(host, merged):
        imported = _load(host, file)
        disabled = [*read_list(merged, "disabled_plugins"), *read_list(imported, "disabled_plugins")]
        merged = _merge(merged, imported) | {"disabled_plugins": disabled}
    return merged


def _imported_files(host: HostView, settings: Mapping[str, Any]) -> list[str]:
    patterns = (pattern.rpartition("/") for pattern in read_list(settings, "imports"))
    return [
        f"{directory}/{name}"
        for directory, _, names in patterns
        for name in sorted(fnmatch.filter(host.listdir(directory), names))
    ]


def _merge(first: Mapping[str, Any], second: Mapping[str, Any]) -> dict[str, Any]:
    tables = {
        key: _merge(_table(first, key), value) for key, value in second.items() if isinstance(value, dict)
    }
    return {**first, **second, **tables}


def _table(settings: Mapping[str, Any], key: str) -> Mapping[str, Any]:
    value = settings.get(key)
    return value if isinstance(value, dict) else {}


def cri_section(settings: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return a section of the CRI plugins, such as `registry`, in any version of the file format."""
    merged: Mapping[str, Any] = {}
    for plugin in filter(_CRI_PLUGINS.__contains__, plugins := _table(settings, "plugins")):
        merged = _merge(merged, _table(_table(plugins, plugin), name))
    return merged


@dataclasses.dataclass(frozen=True)
class DefaultRuntime:
    """The runtime of all pods without a RuntimeClass."""

    name: str
    uses_cgroupfs: bool


def default_runtime(settings: Mapping[str, Any]) -> DefaultRuntime:
    """Return the default runtime. Only runc's shim has the option SystemdCgroup, which is off by default."""
    section = cri_section(settings, "containerd")
    name = str(section.get("default_runtime_name") or "runc")
    runtime = _table(_table(section, "runtimes"), name)
    has_option = bool(runtime) and "runc" in str(runtime.get("runtime_type", "runc"))
    return DefaultRuntime(name, has_option and not _table(runtime, "options").get("SystemdCgroup"))


def file_of_runtime(host: HostView, name: str) -> str:
    """Return the last file that configures this runtime."""
    with contextlib.suppress(ValueError):
        for path in reversed(_imported_files(host, _load(host, containerd.CONFIG))):
            if name in _table(cri_section(_load(host, path), "containerd"), "runtimes"):
                return path
    return containerd.CONFIG


def _load(host: HostView, path: str) -> dict[str, Any]:
    return malformed.load_toml((host.read(path) or b"").decode(errors="replace"))


def read_list(settings: Mapping[str, Any], key: str) -> list[str]:
    """Return the list, or an empty list if the value has another type, which containerd itself reports."""
    value = settings.get(key)
    return [str(item) for item in value] if isinstance(value, list) else []
