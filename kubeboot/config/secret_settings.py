"""The settings whose values kubeboot does not print.

`extraEnvs`, `patches` and the snapshots' command are still readable in the cluster, in mirror pods and in
ConfigMap kubeboot-config.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator, Mapping
from typing import Any

import yaml

from kubeboot.base import yaml_text
from kubeboot.config import addons, derived, url_credentials
from kubeboot.config.network_traits import TRAITS
from kubeboot.config.spec import ClusterSpec

HIDDEN = "***"
TYPED_NAMES = r"pass(?:word|wd|phrase)?"
NAMES = (
    rf"{TYPED_NAMES}|secret|token|credentials?|authorization|auth|"
    r"(?:private|api|access|secret|certificate|encryption)[_-]?key|key[_-]?data|bearer"
)
"""The endings of names that suggest a secret."""
SECRET_NAME = re.compile(rf"(?i)(?:{NAMES})$")
_ASSIGNMENT = re.compile(r"""([\w.-]+)=["']?([^\s"']+)""")
_NO_PASSWORD = re.compile(r"(?i)|true|false|[/$].*")
"""An empty value, a switch, a path or a reference to a variable."""
_STRUCTURE = frozenset({"apiVersion", "kind", "name", "namespace", "op", "path", "from", "$patch"})
"""The fields of a patch that say what it changes."""
_SECRET_FIELDS = (
    ("extraEnvs", "value"),
    ("patches", "patch"),
    ("snapshots", "command"),
    ("pools", "healthCheck"),
)
_SECRET_KIND = re.compile(r"""\bkind["']?\s*:[^\n,}]*\bSecret\b|\bstringData\b""")
_NETWORK_ADDONS = frozenset(each.addon for each in TRAITS.values())
_SWITCHES = (addons.ENABLED, addons.MANAGED, addons.MANAGER)
_SHORTEST_KEY = 100
"""A chart's value of this length may be a private key, whatever its name."""
_SECTIONS = {
    "apiServer": "api_server",
    "controllerManager": "controller_manager",
    "scheduler": "scheduler",
    "etcd": "etcd",
}


def is_secret(path: tuple[str, ...]) -> bool:
    """Return whether this field of a Cluster document, or of kubeadm's configuration, is not printed."""
    return any(section in path and path[-1] == name for section, name in _SECRET_FIELDS)


def hide(document: Any, path: tuple[str, ...] = ()) -> Any:  # noqa: ANN401 - YAML is untyped
    """Return a Cluster document, or a part of it, with asterisks for the values that are not printed."""
    if document and path and is_secret(path):
        return HIDDEN
    if isinstance(document, Mapping):
        return {key: hide(value, (*path, str(key))) for key, value in document.items()}
    return [hide(item, path) for item in document] if isinstance(document, list | tuple) else document


def without_secrets(document: Mapping[str, Any], spec: ClusterSpec) -> dict[str, Any]:
    """Return a Cluster document as plans, summaries and printed files may show it. `spec` has its addons.

    Besides what `hide` replaces, that omits the credentials in URLs, the addons' secret options, and the
    templates with Secrets.
    """
    result: dict[str, Any] = url_credentials.hide(hide(document))
    templates = (result.get("addonTemplates") or {}).get("inline") or {}
    enabled = result.get("addons") or {}
    known = addons.available(spec) if enabled else {}
    for name, given in enabled.items():
        if given and name in _NETWORK_ADDONS:
            enabled[name] = _without_keys(given)
        elif given:
            # Without the addon's description, no option is known to be public.
            options = known[name].description.options if name in known else {}
            public = (*_SWITCHES, *(key for key, option in options.items() if not option.secret))
            enabled[name] = {key: value if key in public else HIDDEN for key, value in given.items()}
    for name, files in templates.items():
        if files and name in _NETWORK_ADDONS:
            templates[name] = HIDDEN
        elif files:
            _hide_in_template(files)
    return result


def _hide_in_template(files: dict[str, Any]) -> None:
    if _SECRET_KIND.search(files["objects"]):
        files["objects"] = HIDDEN
    options = derived.value_at(files, "description.options")
    for option in options.values() if isinstance(options, Mapping) else ():
        if derived.value_at(option, "secret") and option.get("default"):
            option["default"] = HIDDEN


def _without_keys(value: Any, name: str = "") -> Any:  # noqa: ANN401 - YAML is untyped
    """Hide what seems secret among the values of a chart, which does not declare that."""
    if isinstance(value, Mapping):
        if value.get("kind") == "Secret":
            return HIDDEN
        own = str(value.get("name", ""))
        return {key: _without_keys(each, own if key == "value" else key) for key, each in value.items()}
    if isinstance(value, list):
        return [_without_keys(each, name) for each in value]
    is_key = isinstance(value, str) and (len(value) >= _SHORTEST_KEY or _seems_password(name, value))
    return HIDDEN if is_key else value


def find(document: object, path: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
    """Yield the field's name and the text of each value that `hide` replaces."""
    if isinstance(document, Mapping):
        for key, value in document.items():
            yield from find(value, (*path, str(key)))
    elif isinstance(document, list):
        for item in document:
            yield from find(item, path)
    elif path and is_secret(path):
        yield path[-1], str(document)


def patch_values(patch: str) -> Iterator[tuple[str, str]]:
    """Yield each string that a patch sets, with the name of its field, variable or flag."""
    try:
        yaml_text.check_size(patch)
        documents = yaml_text.load_all(patch)
    except (ValueError, yaml.YAMLError):
        return iter([("", patch)])
    return _named_strings(documents, "")


def _named_strings(data: object, name: str) -> Iterator[tuple[str, str]]:
    if isinstance(data, Mapping):
        own = str(data.get("name") or data.get("path") or name)
        for key, value in data.items():
            if key not in _STRUCTURE:
                yield from _named_strings(value, own if key == "value" else str(key))
    elif isinstance(data, list):
        for item in data:
            yield from _named_strings(item, name)
    elif isinstance(data, str):
        yield name, data
        yield from _ASSIGNMENT.findall(data)


@dataclasses.dataclass(frozen=True)
class Password:
    """A value that seems to be a password, and the setting that has it."""

    place: str
    value: str = dataclasses.field(repr=False)


def passwords(spec: ClusterSpec) -> tuple[Password, ...]:
    """Return what seems to be a password in the variables and patches."""
    variables = (
        Password(f"{variable.name} in {section}.extraEnvs", variable.value)
        for section, attribute in _SECTIONS.items()
        for variable in getattr(spec, attribute).extra_envs
        if _seems_password(variable.name, variable.value)
    )
    patched = (
        Password(f"{patch.target} in patches", value)
        for patch in spec.patches.inline
        for name, value in patch_values(patch.patch)
        if _seems_password(name, value)
    )
    return (*variables, *patched)


def has_password(document: object) -> bool:
    """Return whether a patch in a Cluster document, or in a part of it, seems to contain a password."""
    return any(_sets_password(text) for field, text in find(document) if field == "patch")


def find_passwords(data: object) -> Iterator[tuple[str, str]]:
    """Yield the strings in an API object that seem to be passwords, each with its name."""
    return (each for each in _named_strings(data, "") if _seems_password(*each))


def _sets_password(patch: str) -> bool:
    return any(_seems_password(*each) for each in patch_values(patch))


def _seems_password(name: str, value: str) -> bool:
    is_named = SECRET_NAME.search(name) is not None and not _NO_PASSWORD.fullmatch(value)
    return is_named or url_credentials.are_in(value)
