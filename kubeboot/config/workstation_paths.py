"""The settings that are paths on the workstation, and what a relative one means.

All other paths are on the machines, and must be absolute. In the tables, `*` stands for any item or key.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import user_files
from kubeboot.config.layers import Layer
from kubeboot.config.problems import FieldPath, format_path

Fields = tuple[tuple[str, ...], ...]


def _fields(names: str, sections: Sequence[str] = ("",)) -> Fields:
    return tuple(tuple(f"{each}{name}".lower().split(".")) for each in sections for name in names.split())


_SSH = ("ssh.", "hosts.*.ssh.")
_INCLUDED = _fields("audit.policyFile admission.configFile patches.directory addonTemplates.directory")
_ARTIFACTS = _fields(
    "bundle bundleKeyFile directory caFile credentialsFile lockFile cacheDir", ("artifacts.",)
)
_HOOKS = _fields("hooks.* hooks.*.playbook")
_HOOK_INPUTS = _fields("hooks.*.inputs.*")
_SOURCES = _fields("files.*.fromFile", ("pools.*.", "hosts.*."))
_KEYS = _fields("keyFile", _SSH)
_SSH_FILES = _fields("options.IdentityFile options.CertificateFile options.RevokedHostKeys", _SSH)
_SSH_LISTS = _fields("options.UserKnownHostsFile options.GlobalKnownHostsFile", _SSH)
ALL = (*_INCLUDED, *_ARTIFACTS, *_HOOKS, *_HOOK_INPUTS, *_SOURCES, *_KEYS, *_SSH_FILES, *_SSH_LISTS)


def _is_in(path: FieldPath, fields: Fields) -> bool:
    return any(
        all(wanted in ("*", str(part).lower()) for wanted, part in zip(each, path, strict=True))
        for each in fields
        if len(each) == len(path)
    )


def replaced(data: Any, change: Callable[[FieldPath, str], str], at: FieldPath = ()) -> Any:  # noqa: ANN401
    """Return a Cluster document, which may be invalid, with `change` applied to each workstation path."""
    if isinstance(data, Mapping):
        return {key: replaced(value, change, (*at, key)) for key, value in data.items()}
    if isinstance(data, list | tuple):
        return type(data)(replaced(item, change, (*at, number)) for number, item in enumerate(data))
    return change(at, data) if isinstance(data, str) and _is_in(at, ALL) else data


def absolute(text: str, directory: Path = Path()) -> str:
    """Return the path without `..`, as the system finds it from the directory."""
    path = directory.absolute() / text
    return os.path.realpath(path) if ".." in path.parts and "\0" not in text else str(path)


def directories_of(source: str) -> tuple[Path, ...]:
    """Return the directory of a file, and that of a link's target. A pipe has the working directory."""
    path = Path(source)
    if not user_files.is_lasting(source) or not os.path.isfile(source):  # noqa: PTH113 - never raises
        return (Path(),)
    return (path.parent, path.resolve().parent)


def find(text: str, directories: Iterable[Path]) -> str | None:
    """Return the absolute path in the first directory that has it."""
    return next(
        (absolute(text, each) for each in directories if not user_files.is_missing(each / text)), None
    )


@dataclasses.dataclass
class Resolver:
    """Resolves the paths of one configuration. `inventory` is the path of its Ansible inventory.

    Without `local_artifacts`, the paths in `artifacts` are on the machines.
    """

    inventory: str = ""
    local_artifacts: bool = True
    written: dict[str, str] = dataclasses.field(default_factory=dict)
    """The text in the file for each SSH key or playbook that was found beside it."""
    warnings: dict[str, None] = dataclasses.field(default_factory=dict)

    def resolve(self, layer: Layer, directories: Sequence[Path]) -> Layer:
        """Return the layer of one file with paths that no longer depend on the file's place."""

        def change(at: FieldPath, text: str) -> str:
            if _is_in(at, (*_SSH_FILES, *_SSH_LISTS)):
                return self._ssh_option(at, text, directories)
            if _is_in(at, (*_HOOKS, *_KEYS)):
                found = self._search(at, text, directories)
                self.written |= {found: text} if found != text else {}
                return found
            if not text or (_is_in(at, _ARTIFACTS) and not self.local_artifacts):
                return text
            text = os.path.expanduser(text)  # noqa: PTH111 - `~nobody` is no error
            return text if text.startswith("/") else find(text, directories) or absolute(text, directories[0])

        return Layer(replaced(layer.data, change), layer.origins)

    def resolve_inventory(self, layer: Layer) -> Layer:
        """Like `resolve`, for an inventory's settings. Those of a cluster must not name files here."""
        path = Path(self.inventory)
        return self.resolve(layer, (path if path.is_dir() else path.parent,)) if self.inventory else layer

    def _search(self, at: FieldPath, text: str, directories: Sequence[Path]) -> str:
        """Look in the working directory, for a playbook beside the inventory, and last beside the file."""
        if not text or text.startswith(("/", "~")) or (beside := find(text, directories)) is None:
            return text
        has_inventory = self.inventory and _is_in(at, _HOOKS)
        first = find(text, (Path(), *((Path(self.inventory).parent,) if has_inventory else ())))
        if first and os.path.realpath(first) != os.path.realpath(beside):
            field = format_path(at[2:] if at[0] == "hosts" else at)
            self.warnings[f"{field}: {first} is used, not {beside}; remove or rename one of them"] = None
        return text if first else beside

    def _ssh_option(self, at: FieldPath, text: str, directories: Sequence[Path]) -> str:
        """ssh splits a value at blanks, and expands `%`."""
        names = [text.strip('"')]
        with contextlib.suppress(ValueError):
            names = shlex.split(text) if _is_in(at, _SSH_LISTS) else names
        found = [name if name.lower() == "none" else self._search(at, name, directories) for name in names]
        escaped = (
            old if new == old else new.replace("%", "%%") for old, new in zip(names, found, strict=True)
        )
        return text if found == names else " ".join(f'"{each}"' if " " in each else each for each in escaped)
