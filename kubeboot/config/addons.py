"""Addon definitions, built-in or user-defined: a description, and objects or a template of them."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import json
import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import pydantic
from pydantic import Field

from kubeboot.base import errors, installation, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.config import url_credentials
from kubeboot.config.network_traits import TRAITS
from kubeboot.config.option_limits import Rejects
from kubeboot.config.problems import FieldPath, Problem, did_you_mean
from kubeboot.config.spec import AddonTemplate, ClusterSpec, Model

DESCRIPTION, OBJECTS = "addon.yaml", "objects.yaml.j2"
MAX_TEMPLATE_BYTES = 32 << 20
HEALTH_SECONDS = 120
ENABLED = "enabled"
"""The option that every addon has. Setting it to false removes the addon."""
MANAGED = "managed"
"""If this is false, the addon is installed once, and then left to another tool. An own option hides it."""
MANAGER = "fieldManager"
"""The field manager of the tool to which the addon is left. An own option hides it too."""
_HAND_OVER = "docs/writing-addons.md#hand-an-addon-over"
_MANAGER_NAME = re.compile(r"\w[\w.:/@+-]{0,127}", re.ASCII)
_NO_SUCCESSOR = re.compile("kubeboot(-released)?|kube-controller-manager|before-first-apply")
_MISTAKEN_MANAGERS = {
    **dict.fromkeys(("flux", "fluxcd"), "`kustomize-controller` or `helm-controller`"),
    **dict.fromkeys(("argocd", "argo-cd"), "`argocd-controller`"),
    "kubectl-client-side-apply": "`kubectl`",
}
_CORE = ("coredns", "flannel")
IMAGE_PREFIX = "addon-"
UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
"""The taint of a Node until its cloud controller manager has initialized it."""
NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?")
_REFERENCE = re.compile(
    r"(localhost|[^/\s]+[.:][^/\s]+)/[^\s:@]+"
    r"(:(?!latest\Z)[\w.-]+(@sha256:[0-9a-f]{64})?|@sha256:[0-9a-f]{64})"
)
_UNLIKE_HELM = (
    "because the result could differ from Helm's; to use this value, run `kubeboot addon import --replace"
    " --values FILE` with the value in that file, and do not make it an option"
)

_NamespacedName = Annotated[str, Field(pattern="^$|^[^/]+/[^/]+$")]
_KINDS: Mapping[str, type | tuple[type, ...]] = {
    "string": str,
    "number": (int, float),
    "boolean": bool,
    "list": list,
    "mapping": dict,
}


class Option(Model):
    """An option of an addon. An option without a default is required.

    `replaces` is an addon that is not needed if this option is set. A `secret` option is never displayed.
    `images` are needed only if this option is set, and `service` then replaces the addon's Service.
    """

    title: str
    type: Literal["string", "number", "boolean", "list", "mapping"] = "string"
    default: Any = None
    replaces: str = ""
    images: tuple[str, ...] = ()
    service: _NamespacedName = ""
    secret: bool = False
    rejects: Rejects | None = None
    rejects_keys: Rejects | None = None

    def broken_limits(self, value: object) -> Iterator[str]:
        """Yield the limits that a value breaks. The default was compared with Helm at import time."""
        if self.rejects and value != self.default:
            yield from self.rejects.problems(value)
        if self.rejects_keys and isinstance(value, dict) and value != self.default:
            yield from (f"its keys {problem}" for problem in self.rejects_keys.problems(list(value)))


class Question(Model):
    """An addon's health check: the response to GET `path` must have a value at `expect`.

    `path` is an API server path, which may proxy to a Service. `expect` is a dotted field path.
    """

    ask: str
    path: Annotated[str, Field(pattern="^/")]
    expect: str = ""
    seconds: Annotated[int, Field(ge=1, le=3600)] = HEALTH_SECONDS


class Rendering(Model):
    """The version and the values from which kubeboot has rendered a pod network's chart.

    From the time `renewal` on, the chart is rendered again, because it has generated certificates.
    """

    version: str
    values: dict[str, Any]
    renewal: datetime.datetime | None = None


class Description(Model):
    """The content of addon.yaml.

    `images` maps the names that the template uses to image references. `alias` is another name for the addon.
    `page` is the page that `kubeboot open` shows, as an API server path that proxies to a Service.
    `service` is the Service (NAMESPACE/NAME) at which clients outside the cluster reach the addon.
    `login` is the ServiceAccount (NAMESPACE/NAME) whose token the page requires. Such a page is reached by
    separate connections, because the API server removes tokens from the requests that it proxies.
    `plain` objects are no template, and come from a directory of manifests.
    """

    title: str
    images: dict[str, str] = Field(default={})
    options: dict[str, Option] = Field(default={})
    needs: tuple[str, ...] = ()
    question: Question | None = None
    page: Annotated[str, Field(pattern="^$|^/.+/proxy/")] = ""
    alias: str = ""
    service: _NamespacedName = ""
    login: _NamespacedName = ""
    rendering: Rendering | None = None
    plain: bool = False

    @property
    def check(self) -> str:
        """What the health check asks."""
        return self.question.ask if self.question else "Are its workloads rolled out?"


class InvalidDescription(ValueError):
    """A field of addon.yaml is wrong."""

    def __init__(self, path: FieldPath, problem: str) -> None:
        super().__init__(f"{DESCRIPTION}: {Problem(path, problem)}")
        self.path, self.problem = path, problem


def is_plain(files: AddonTemplate | None) -> bool:
    """Return whether these are the files of a directory of manifests."""
    return files is not None and files.description.get("plain") is True


@dataclasses.dataclass(frozen=True)
class Addon:
    """An addon. `own` holds the files of a user-defined addon, and is None for a built-in one."""

    name: str
    description: Description
    template: str = dataclasses.field(repr=False)
    own: AddonTemplate | None = dataclasses.field(default=None, repr=False)

    @property
    def images(self) -> Mapping[str, str]:
        """The references of the addon's images, by their names in catalogs."""
        images = self.description.images
        return {image_component(self.name, key): _normalized(name) for key, name in images.items()}

    @property
    def can_be_handed_over(self) -> bool:
        """False if `managed` is one of the addon's own options."""
        return MANAGED not in self.description.options

    @property
    def _switches(self) -> tuple[str, ...]:
        if not self.can_be_handed_over:
            return (ENABLED,)
        return (ENABLED, MANAGED) if MANAGER in self.description.options else (ENABLED, MANAGED, MANAGER)

    def given_options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings that are for the addon's template, and not for kubeboot."""
        return {name: value for name, value in given.items() if name not in self._switches}

    def options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return all options with their values."""
        defaults = {name: option.default for name, option in self.description.options.items()}
        return {**defaults, **self.given_options(given)}

    def shown_options(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return all options, with asterisks in place of secret values and of the credentials in URLs."""
        secret = {name for name, option in self.description.options.items() if option.secret}
        return {
            name: "***" if name in secret and value else url_credentials.hide(value)
            for name, value in self.options(given).items()
        }

    def typed_values(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Convert values from the command line, where a list with one item needs no brackets."""
        lists = {name for name, option in self.description.options.items() if option.type == "list"}
        return {
            name: [value] if name in lists and isinstance(value, str | int | float) else value
            for name, value in values.items()
        }

    def needs(self, given: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the addons that this addon requires with these options."""
        replaced = {option.replaces for option in self._set_options(given)}
        return tuple(name for name in self.description.needs if name not in replaced)

    def needed_images(self, given: Mapping[str, Any]) -> Mapping[str, str]:
        """Return `images` without those that only unset options need."""
        optional = {key for option in self.description.options.values() for key in option.images}
        wanted = {key for option in self._set_options(given) for key in option.images}
        unused = {image_component(self.name, key) for key in optional - wanted}
        return {component: name for component, name in self.images.items() if component not in unused}

    def service(self, given: Mapping[str, Any]) -> str:
        """Return the Service at which outside clients reach the addon with these options, if any."""
        services = (option.service for option in self._set_options(given))
        return next(filter(None, services), self.description.service)

    def _set_options(self, given: Mapping[str, Any]) -> Iterator[Option]:
        values = self.options(given)
        return (option for name, option in self.description.options.items() if values[name])

    def option_problems(self, given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        """Yield the name and the problem of each unknown, missing or invalid option."""
        options = self.description.options
        for name, value in given.items():
            kind = "boolean" if name in self._switches else options[name].type if name in options else ""
            if not kind:
                known = ", ".join((*options, *self._switches))
                yield name, f"is not an option of {self.name}; known: {known}"
            elif name == MANAGER and name not in options:
                yield from ((name, problem) for problem in _manager_problems(value, given))
            elif url_credentials.have_white_space(value):
                yield name, "has a URL with white space in its credentials; write a space as %20"
            elif not _is_of_type(value, kind):
                yield name, f"must be a {kind}"
            elif name in options and (limit := next(options[name].broken_limits(value), None)):
                yield name, f"{limit}, {_UNLIKE_HELM}"
        for name, option in options.items():
            if option.default is None and name not in given:
                yield name, f"is missing: {option.title}"


def _manager_problems(value: object, given: Mapping[str, Any]) -> Iterator[str]:
    if not (isinstance(value, str) and _MANAGER_NAME.fullmatch(value)):
        yield f"must be a field manager's name, such as `kustomize-controller`; see {_HAND_OVER}"
    elif _NO_SUCCESSOR.fullmatch(value):
        yield f"must name the tool that takes the addon over, which `{value}` is not; see {_HAND_OVER}"
    elif meant := _MISTAKEN_MANAGERS.get(value.lower()):
        yield f"`{value}` is not the name with which that tool applies objects on the server; use {meant}"
    elif MANAGED not in given:
        yield f"has no effect without `{MANAGED}: false`"


def _is_of_type(value: object, kind: str) -> bool:
    if isinstance(value, bool):
        return kind == "boolean"
    return isinstance(value, _KINDS[kind])


def is_pinned_image(reference: str) -> bool:
    """Return whether an image has a registry, and a digest or a tag other than `latest`."""
    return _REFERENCE.fullmatch(reference) is not None


def image_component(addon: str, key: str) -> str:
    """Return the name of an addon's image in catalogs and bundles."""
    return f"{IMAGE_PREFIX}{addon}-{key}"


def _normalized(reference: str) -> str:
    """Return the reference under which the image is imported, and kubelets look it up, in containerd."""
    tagged, at, digest = reference.partition("@")
    path, _, last = tagged.rpartition("/")
    if at:
        last = last.partition(":")[0]
    return f"{'docker.io/library' if path == 'docker.io' else path}/{last}{at}{digest}"


def parse(name: str, files: AddonTemplate, *, is_own: bool = True) -> Addon:
    """Parse an addon from the content of its files. Raise ValueError if they are invalid."""
    if not NAME.fullmatch(name):
        raise ValueError("the name must consist of at most 40 lowercase letters, digits and dashes")
    try:
        description = Description.model_validate_json(
            json.dumps(files.description), by_alias=True, by_name=False
        )
    except (pydantic.ValidationError, TypeError) as error:
        raise InvalidDescription(*_first_problem(error)) from None
    for key, reference in description.images.items():
        if not is_pinned_image(reference):
            raise InvalidDescription(
                ("images", key),
                f"`{reference}` must have a registry and a version, as in docker.io/library/nginx:1.29.1",
            )
    for option, about in description.options.items():
        at = ("options", option)
        if option == ENABLED:
            raise InvalidDescription(at, f"the option `{ENABLED}` is built into every addon")
        if about.default is not None and not _is_of_type(about.default, about.type):
            raise InvalidDescription(at, f"the default of `{option}` must be a {about.type}")
        if unknown := set(about.images) - set(description.images):
            raise InvalidDescription(at, f"`{option}` needs the unknown image `{min(unknown)}`")
    return Addon(name, description, files.objects, files if is_own else None)


def _first_problem(error: Exception) -> tuple[FieldPath, str]:
    if not isinstance(error, pydantic.ValidationError):
        return (), str(error)
    found = error.errors(include_url=False)  # a misspelt field is also missing
    detail = next((each for each in found if each["type"] == "extra_forbidden"), found[0])
    message = "unknown field" if detail["type"] == "extra_forbidden" else detail["msg"]
    return detail["loc"], message


@functools.cache
def shipped() -> Mapping[str, Addon]:
    """Return the built-in addons by name."""
    files = installation.files_below(installation.TEMPLATES / "addons")
    directories = (path.parent for path in files if path.name == DESCRIPTION)
    return {
        path.name: parse(
            path.name,
            AddonTemplate(
                description=yaml_text.load(installation.read(path / DESCRIPTION)),
                objects=installation.read(path / OBJECTS).decode(),
            ),
            is_own=False,
        )
        for path in directories
    }


def available(spec: ClusterSpec) -> Mapping[str, Addon]:
    """Return all built-in and user-defined addons by name, except for invalid ones."""
    found = dict(shipped())
    for name, files in spec.addon_templates.inline.items():
        if name not in found:
            try:
                found[name] = parse(name, files)
            except ValueError:
                continue
    return found


def find(spec: ClusterSpec, name: str) -> Addon:
    """Return the addon with this name. Raise UsageProblem if there is none."""
    known = available(spec)
    if name not in known:
        raise errors.UsageProblem(
            f"there is no addon `{name}`",
            hint=core_component_hint(name)
            or did_you_mean(name, list(known))
            or "`kubeboot addon list` shows all addons; `addon enable --templates DIR` adds your own",
            reason="KB_ADDON",
        )
    return known[name]


def core_component_hint(name: str) -> str:
    """Return the hint for the name of a core component that is mistaken for an addon, or else ""."""
    if networks := [network for network, traits in TRAITS.items() if traits.addon == name]:
        return f"only a cluster with `networking.podNetwork: {networks[0]}` has it; see docs/{name}.md"
    if name.lower() not in _CORE:
        return ""
    return (
        "flannel and CoreDNS are part of the cluster, and cannot be handed over; to run your own, create the"
        " cluster with `networking.podNetwork: none` or `dns.managed: false`"
    )


def resolve_alias(name: str, *specs: ClusterSpec) -> str:
    """Return the name of the addon that has this alias. Any other name is returned unchanged."""
    known = {key: addon for spec in specs for key, addon in available(spec).items()}
    aliases = {alias: key for key, addon in known.items() if (alias := addon.description.alias)}
    return name if name in known else aliases.get(name, name)


def enabled(spec: ClusterSpec) -> tuple[Addon, ...]:
    """Return the enabled addons in dependency order."""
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
    """Return whether the configuration enables this addon."""
    return name in spec.addons and spec.addons[name].get(ENABLED, True) is not False


def is_managed(spec: ClusterSpec, name: str) -> bool:
    """Return False if the configuration hands this addon over to another tool."""
    if spec.addons.get(name, {}).get(MANAGED) is not False:
        return True
    addon = available(spec).get(name)
    return addon is not None and not addon.can_be_handed_over


def field_manager(spec: ClusterSpec, name: str) -> str:
    """Return the manager that the configuration names for this addon's fields, or ""."""
    given = spec.addons[name]
    return "" if MANAGER in find(spec, name).given_options(given) else given.get(MANAGER, "")


def removal_hint(name: str) -> str:
    """Return the ways to get rid of an addon that is handed over."""
    return (
        f"to remove it, first take it back with `kubeboot addon enable {arg(name)} --set {MANAGED}=true`;"
        " to keep its objects and forget it, delete it from your Cluster file, and run"
        f" `kubectl -n kube-system delete configmap,secret kubeboot-addon-{arg(name)} --ignore-not-found`"
    )


def keep_hint(name: str) -> str:
    """Return the alternative to removing the addon that is the pod network."""
    return f"to manage it with another tool, set `addons.{name}.{MANAGED}: false`; see {_HAND_OVER}"


def images(spec: ClusterSpec) -> Mapping[str, str]:
    """Return the image references of all enabled addons, by component.

    The cluster stores this list, so its order does not depend on the order of a Cluster file.
    """
    by_name = spec.model_copy(update={"addons": dict(sorted(spec.addons.items()))})
    needed = (addon.needed_images(spec.addons[addon.name]) for addon in enabled(by_name))
    return {component: name for each in needed for component, name in each.items()}


def replaced_services(spec: ClusterSpec) -> frozenset[str]:
    """Return the addons' Services that need no external address, because an option provides another one."""
    return frozenset(
        addon.description.service
        for addon in enabled(spec)
        if addon.service(spec.addons.get(addon.name, {})) != addon.description.service
    )


def has_cloud_controller(spec: ClusterSpec) -> bool:
    """Return whether an enabled addon is a cloud controller, which tolerates uninitialized Nodes."""
    return any(UNINITIALIZED in addon.template for addon in enabled(spec))
