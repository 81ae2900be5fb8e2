"""Reads existing addons during an import: the addon being replaced, and addons that define custom kinds."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import NamedTuple

import yaml

from kubeboot.base import errors, installation, user_files, yaml_text
from kubeboot.components.optional_addons import objects
from kubeboot.components.optional_addons.dependencies import CRD, Kind, defined_kinds
from kubeboot.config import addons, plain_addons
from kubeboot.config.addons import DESCRIPTION, OBJECTS, Addon
from kubeboot.config.built_in_kinds import group_of
from kubeboot.config.spec import AddonTemplate, ClusterSpec
from kubeboot.kube.clients.api import Object

_UNREADABLE = (OSError, ValueError, yaml.YAMLError, errors.KubebootError)


class Definition(NamedTuple):
    """The addon that defines a kind, and the kind's scope; both are empty if there is none."""

    addon: str = ""
    scope: str = ""


class OtherAddons:
    """The addons next to `directory`, which is the directory of the imported addon."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._groups: dict[str, dict[Kind, Definition]] = {}

    def replaced_objects(self) -> tuple[Object, ...]:
        """Return the objects of the previous import, including those that its options can add."""
        if not (self._directory / OBJECTS).exists():
            return ()
        try:
            addon = _read(self._directory)
            found = objects.load(addon, ClusterSpec(), {})
            off = {name: True for name, each in addon.description.options.items() if each.default is False}
            return (*objects.load(addon, ClusterSpec(addons={addon.name: off}), {}), *found) if off else found
        except _UNREADABLE as error:
            raise errors.ConfigInvalid(
                f"the generated passwords in {self._directory} cannot be kept: {str(error).splitlines()[0]}",
                hint="repair its files, or remove the directory to get new passwords",
                reason="KB_ADDON",
            ) from None

    def definition(self, kind: Kind) -> Definition:
        """Return the addon that defines a kind which the chart itself does not define."""
        group = group_of(kind.api_version)
        if group not in self._groups:
            self._groups[group] = self._definitions(group)
        return self._groups[group].get(kind, Definition())

    def _definitions(self, group: str) -> dict[Kind, Definition]:
        found = {}
        homes = (installation.TEMPLATES / "addons", self._directory.parent)
        for directory in (path for home in homes for path in sorted(home.glob("[!.]*/"))):
            with contextlib.suppress(*_UNREADABLE):
                addon = _read(directory)
                if directory != self._directory and group in addon.template and CRD in addon.template:
                    kinds = defined_kinds(objects.load(addon, ClusterSpec(), {}))
                    found.update({kind: Definition(addon.name, scope) for kind, scope in kinds.items()})
        return found


def _read(directory: Path) -> Addon:
    if not any((directory / name).exists() for name in (DESCRIPTION, OBJECTS)):
        return addons.parse(directory.name, plain_addons.read(directory)[0])
    description = yaml_text.load_untrusted(user_files.read_text(directory / DESCRIPTION, yaml_text.MAX_BYTES))
    text = user_files.read_text(directory / OBJECTS, addons.MAX_TEMPLATE_BYTES)
    return addons.parse(directory.name, AddonTemplate(description=description, objects=text))
