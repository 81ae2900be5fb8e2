"""Rules for addons: their names, options and dependencies."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.config import addons, syntax
from kubeboot.config.problems import Problem, did_you_mean
from kubeboot.config.spec import ClusterSpec


def _templates(spec: ClusterSpec) -> Iterator[Problem]:
    directory = spec.addon_templates.directory
    if directory is not None and (wrong := syntax.check_absolute_path(directory)):
        yield Problem(("addonTemplates", "directory"), f"`{directory}` {wrong}")
    for name, files in spec.addon_templates.inline.items():
        path = ("addonTemplates", "inline", name)
        if name in addons.shipped():
            yield Problem(path, f"`{name}` is the name of a built-in addon", "give your addon another name")
            continue
        try:
            addons.parse(name, files)
        except ValueError as error:
            yield Problem(path, str(error))


def _enabled(spec: ClusterSpec) -> Iterator[Problem]:
    known = addons.available(spec) if spec.addons else {}
    for name, given in spec.addons.items():
        path = ("addons", name)
        if name not in known:
            own = spec.addon_templates  # a directory is read later, and its errors are reported then
            if addons.is_enabled(spec, name) and own.directory is None and name not in own.inline:
                hint = "`kubeboot addon list` shows all addons; add your own with addonTemplates.directory"
                yield Problem(path, "there is no such addon", did_you_mean(name, list(known)) or hint)
            continue
        if given.get(addons.ENABLED) is False:
            continue
        for option, message in known[name].option_problems(given):
            yield Problem((*path, option), message)
        for needed in known[name].needs(given):
            if not addons.is_enabled(spec, needed):
                yield Problem(path, f"needs the addon `{needed}`", f"add `{needed}: {{}}` to addons")


ADDON_RULES = (_templates, _enabled)
