"""A user-managed config.toml, as the containerd that kubeboot installs will read it."""

from __future__ import annotations

import dataclasses
import fnmatch
import posixpath
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.base import malformed
from kubeboot.base.quoting import arg
from kubeboot.components.runtime.kept_containerd import unit
from kubeboot.config import derived
from kubeboot.engine.step import Blocked, Check, CheckOnly, Ok, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostView

DEFAULT_SANDBOX = "registry.k8s.io/pause:3.10.2"
"""The default sandbox image of containerd 2.3."""
_FORMER_PLUGIN, _RUNTIME_PLUGIN = "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"
_RUNC = 'use runtime_type = "io.containerd.runc.v2"'
_REMOVED_VALUES = {
    ("runtime_type", "io.containerd.runtime.v1.linux"): _RUNC,
    ("runtime_type", "io.containerd.runc.v1"): _RUNC,
    ("snapshotter", "aufs"): 'use snapshotter = "overlayfs"',
}
_REMOVED_KEYS = {
    "systemd_cgroup": "use SystemdCgroup in the options of the runtime",
    "untrusted_workload_runtime": "add a runtime `untrusted` to `runtimes`",
    "default_runtime": "use default_runtime_name",
    "runtime_engine": "use BinaryName in the options of the runtime",
    "runtime_root": "use Root in the options of the runtime",
}
"""The settings that containerd 2.0 removed, according to its RELEASES.md, and their replacements."""

Settings = Mapping[tuple[str, ...], object]
"""The values that are not empty, by their keys."""


def read_settings(host: HostView, path: str) -> Settings:
    """Return the plugin settings in a file and its imports. Raises ValueError if a file is invalid."""
    pending, merged = [path], dict[str, Any]()
    for file in pending:
        document = malformed.load_toml((host.read(file) or b"").decode("utf-8-sig"))
        if document.get("version", 2) not in (1, 2):  # Only older files are migrated to the new plugins.
            document.get("plugins", {}).pop(_FORMER_PLUGIN, None)
        merged = derived.deep_merge(merged, document)
        for pattern in document.get("imports") or ():
            directory, names = posixpath.split(posixpath.join(posixpath.dirname(file), str(pattern)))
            imported = (f"{directory}/{name}" for name in fnmatch.filter(host.listdir(directory), names))
            pending += sorted(set(imported) - set(pending))
    return dict(_flatten(merged.get("plugins")))


def _flatten(value: object, keys: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], object]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _flatten(inner, (*keys, key))
    elif value:
        yield keys, value


def sandbox_image(settings: Settings) -> str | None:
    """Return the sandbox image, or None if containerd's default applies."""
    is_named = (
        keys for keys in settings if "sandbox_image" in keys or keys[-2:] == ("pinned_images", "sandbox")
    )
    return next((str(settings[keys]) for keys in is_named), None)


def removed_settings(settings: Settings) -> dict[str, str]:
    """Return the CRI settings that containerd 2 rejects or ignores, each with its replacement."""
    found: dict[str, str] = {}
    for keys, value in settings.items():
        if keys and "cri" in keys[0].split("."):
            found |= {key: _REMOVED_KEYS[key] for key in keys if key in _REMOVED_KEYS}
            if instead := _REMOVED_VALUES.get((keys[-1], str(value))):
                found[f'{keys[-1]} = "{value}"'] = instead
    return found


def _runtimes(settings: Settings) -> set[str]:
    return {keys[-2] for keys in settings if keys[-3::2] == ("runtimes", "runtime_type")}


class RequireReadableConfig(CheckOnly):
    """The new containerd, of which `executable` is a copy, reads the file and finds the same runtimes."""

    executable: str
    unit: bytes = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        found = unit.read_replacement(view.host, self.unit)
        if found is None:
            return Ok()
        hint = (
            f"correct the file until `{arg(self.executable)} --config {arg(found.config)} config dump` "
            "shows your settings, then run the same command again; nothing was restarted"
        )
        try:
            written = read_settings(view.host, found.config)
            dumped = malformed.load_toml(view.host.runtime_config_of(self.executable, found.config))
        except (CommandFailed, ValueError) as error:
            return Blocked(f"the new containerd cannot read {found.config}: {error}", hint, "KB_UPGRADE")
        effective = dict(_flatten(dumped.get("plugins", {}).get(_RUNTIME_PLUGIN)))
        lost = ", ".join(sorted(_runtimes(written) - _runtimes(effective)))
        if dumped and lost:
            return Blocked(
                f"the new containerd ignores these runtimes in {found.config}: {lost}", hint, "KB_UPGRADE"
            )
        return Ok()
