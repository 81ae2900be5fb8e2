"""Addons are data: a description (addon.yaml) and a template of objects, kubeboot's own or a user's."""

from __future__ import annotations

import dataclasses
import functools
import json
import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import pydantic
from pydantic import Field

from kubeboot import errors, render
from kubeboot.config.problems import did_you_mean
from kubeboot.config.spec import AddonTemplate, ClusterSpec, Model

DESCRIPTION, OBJECTS = "addon.yaml", "objects.yaml.j2"
MAX_TEMPLATE_BYTES = 32 << 20
ENABLED = "enabled"
"""The option that every addon has: false removes it."""
IMAGE_PREFIX = "addon-"
UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
"""The taint of a Node until its cloud controller manager has initialized it."""
NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?")
_REFERENCE = re.compile(
    r"(localhost|[^/\s]+[.:][^/\s]+)/[^\s:@]+"
    r"(:(?!latest\Z)[\w.-]+(@sha256:[0-9a-f]{64})?|@sha256:[0-9a-f]{64})"
)

_KINDS: Mapping[str, type | tuple[type, ...]] = {
    "string": str,
    "number": (int, float),
    "boolean": bool,
    "list": list,
    "mapping": dict,
}


class Option(Model):
    """An option of an addon; without a default it must be given.

    `replaces`: an addon that is not needed where this option has a value. `secret`: it is never shown.
    """

    title: str
    type: Literal["string", "number", "boolean", "list", "mapping"] = "string"
    default: Any = None
    replaces: str = ""
    secret: bool = False


class Question(Model):
    """What shows that an addon works: the answer to GET `path` has a value at `expect`.

    `path` is one of the API server's, and may lead to a Service by its proxy. `expect`: names, with dots
    between them.
    """

    ask: str
    path: Annotated[str, Field(pattern="^/")]
    expect: str = ""
    seconds: Annotated[int, Field(ge=1, le=3600)] = 120


class Description(Model):
    """The content of addon.yaml. `images`: references by the name that the template has for them.

    `page`: what `kubeboot open` shows, as a path of the API server that leads to a Service by its proxy.
    `alias`: another name of the addon. `service`: the Service (NAMESPACE/NAME) at which clients outside the
    cluster reach it. `login`: the ServiceAccount (NAMESPACE/NAME) whose token the page asks
    for. Such a page gets connections of its own, since the API server removes tokens from what it passes on.
    """

    title: str
    images: dict[str, str] = Field(default={})
    options: dict[str, Option] = Field(default={})
    needs: tuple[str, ...] = ()
    question: Question
    page: Annotated[str, Field(pattern="^$|^/.+/proxy/")] = ""
    alias: str = ""
    service: Annotated[str, Field(pattern="^$|^[^/]+/[^/]+$")] = ""
    login: Annotated[str, Field(pattern="^$|^[^/]+/[^/]+$")] = ""


@dataclasses.dataclass(frozen=True)
class Addon:
    """An addon. `own`: its files, if it is not one of kubeboot's."""

    name: str
    description: Description
    template: str = dataclasses.field(repr=False)
    own: AddonTemplate | None = dataclasses.field(default=None, repr=False)

    @property
    def images(self) -> Mapping[str, str]:
        """The references of its images, by their names in catalogs."""
        images = self.description.images
        return {image_component(self.name, key): _normalized(name) for key, name in images.items()}

    def options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """All options with their values."""
        defaults = {name: option.default for name, option in self.description.options.items()}
        return {**defaults, **{name: value for name, value in given.items() if name != ENABLED}}

    def shown_options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """All options, with asterisks for the values of secret ones."""
        secret = {name for name, option in self.description.options.items() if option.secret}
        return {
            name: "***" if name in secret and value else value for name, value in self.options(given).items()
        }

    def typed_values(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """What was typed on a command line, where a list of one needs no brackets."""
        lists = {name for name, option in self.description.options.items() if option.type == "list"}
        return {
            name: [value] if name in lists and isinstance(value, str | int | float) else value
            for name, value in values.items()
        }

    def needs(self, given: Mapping[str, Any]) -> tuple[str, ...]:
        """The addons that it needs with these options."""
        described, values = self.description, self.options(given)
        replaced = {option.replaces for name, option in described.options.items() if values[name]}
        return tuple(name for name in described.needs if name not in replaced)

    def option_problems(self, given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        """Unknown, missing and wrong options: the name, and what is wrong."""
        options = self.description.options
        for name, value in given.items():
            kind = "boolean" if name == ENABLED else options[name].type if name in options else ""
            if not kind:
                known = ", ".join((*options, ENABLED))
                yield name, f"is no option of {self.name}; known: {known}"
            elif not _is_of_type(value, kind):
                yield name, f"must be a {kind}"
        for name, option in options.items():
            if option.default is None and name not in given:
                yield name, f"is missing: {option.title}"


def _is_of_type(value: object, kind: str) -> bool:
    if isinstance(value, bool):
        return kind == "boolean"
    return isinstance(value, _KINDS[kind])


def image_component(addon: str, key: str) -> str:
    """The name of an addon's image in catalogs and bundles."""
    return f"{IMAGE_PREFIX}{addon}-{key}"


def _normalized(reference: str) -> str:
    """The reference under which kubelets look for the image in containerd, and under which it is imported."""
    tagged, at, digest = reference.partition("@")
    path, _, last = tagged.rpartition("/")
    if at:
        last = last.partition(":")[0]
    return f"{'docker.io/library' if path == 'docker.io' else path}/{last}{at}{digest}"


def parse(name: str, files: AddonTemplate, *, is_own: bool = True) -> Addon:
    """An addon from the content of its files; ValueError says what is wrong."""
    if not NAME.fullmatch(name):
        raise ValueError("its name must have only small letters, digits and dashes, and 40 at most")
    try:
        description = Description.model_validate_json(
            json.dumps(files.description), by_alias=True, by_name=False
        )
    except (pydantic.ValidationError, TypeError) as error:
        raise ValueError(f"{DESCRIPTION}: {_first_problem(error)}") from None
    for reference in description.images.values():
        if not _REFERENCE.fullmatch(reference):
            raise ValueError(
                f"{DESCRIPTION}: `{reference}` must have a registry and a version, as in"
                " docker.io/library/nginx:1.29.1"
            )
    for option, about in description.options.items():
        if option == ENABLED:
            raise ValueError(f"{DESCRIPTION}: every addon has the option `{ENABLED}` already")
        if about.default is not None and not _is_of_type(about.default, about.type):
            raise ValueError(f"{DESCRIPTION}: the default of `{option}` must be a {about.type}")
    return Addon(name, description, files.objects, files if is_own else None)


def _first_problem(error: Exception) -> str:
    if not isinstance(error, pydantic.ValidationError):
        return str(error)
    found = error.errors(include_url=False)  # a misspelt field is also missing
    detail = next((each for each in found if each["type"] == "extra_forbidden"), found[0])
    message = "unknown field" if detail["type"] == "extra_forbidden" else detail["msg"]
    return f"{'.'.join(map(str, detail['loc']))}: {message}"


@functools.cache
def shipped() -> Mapping[str, Addon]:
    """kubeboot's own addons by name."""
    directories = sorted(path for path in render.template_directory("addons").iterdir() if path.is_dir())
    return {
        path.name: parse(
            path.name,
            AddonTemplate(
                description=render.load((path / DESCRIPTION).read_bytes()),
                objects=(path / OBJECTS).read_text(),
            ),
            is_own=False,
        )
        for path in directories
    }


def available(spec: ClusterSpec) -> Mapping[str, Addon]:
    """All addons by name: kubeboot's and the user's, without those that cannot be read."""
    found = dict(shipped())
    for name, files in spec.addon_templates.inline.items():
        if name not in found:
            try:
                found[name] = parse(name, files)
            except ValueError:
                continue
    return found


def find(spec: ClusterSpec, name: str) -> Addon:
    """The addon with this name; UsageProblem if there is none."""
    known = available(spec)
    if name not in known:
        raise errors.UsageProblem(
            f"there is no addon `{name}`",
            hint=did_you_mean(name, list(known))
            or "`kubeboot addon list` shows all; --templates DIR adds those in a directory of your own",
            reason="KB_ADDON",
        )
    return known[name]


def resolve_alias(name: str, *specs: ClusterSpec) -> str:
    """The name of the addon that has this alias; any other name as it is."""
    known = {key: addon for spec in specs for key, addon in available(spec).items()}
    aliases = {alias: key for key, addon in known.items() if (alias := addon.description.alias)}
    return name if name in known else aliases.get(name, name)


def enabled(spec: ClusterSpec) -> tuple[Addon, ...]:
    """The addons that the cluster has, in the order in which they need each other."""
    if not spec.addons:
        return ()
    known = available(spec)
    wanted = {name: known[name] for name in spec.addons if is_enabled(spec, name) and name in known}
    ordered: dict[str, Addon] = {}

    def add(name: str) -> None:
        if name in wanted:
            addon = wanted.pop(name)
            for needed in addon.description.needs:
                add(needed)
            ordered[name] = addon

    for name in tuple(wanted):
        add(name)
    return tuple(ordered.values())


def is_enabled(spec: ClusterSpec, name: str) -> bool:
    """Whether the configuration has this addon."""
    return name in spec.addons and spec.addons[name].get(ENABLED, True) is not False


def images(spec: ClusterSpec) -> Mapping[str, str]:
    """The images of all enabled addons: references by component."""
    return {component: name for addon in enabled(spec) for component, name in addon.images.items()}


def has_cloud_controller(spec: ClusterSpec) -> bool:
    """Whether an enabled addon initializes Nodes for a cloud: its pods run before that."""
    return any(UNINITIALIZED in addon.template for addon in enabled(spec))
