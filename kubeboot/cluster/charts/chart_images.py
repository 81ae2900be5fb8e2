"""Finds the images in a chart's objects, including those of pods that an operator starts later."""

from __future__ import annotations

import collections
import re
from collections.abc import Mapping
from typing import Any

from kubeboot.cluster.charts.chart_options import MARK, NotAnOption
from kubeboot.components.optional_addons.dependencies import CRD
from kubeboot.config.addons import is_pinned_image
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey

_REGISTRY = r"(?:(?:[a-z0-9-]+\.)+[a-z0-9-]+|localhost)(?::\d+)?"
_PATH = r"[a-z0-9][a-z0-9._-]*(?:/[a-z0-9][a-z0-9._-]*)*"
_DIGEST = r"@sha256:[0-9a-f]{64}"
_VERSION = rf"(?::\w[\w.-]*(?:{_DIGEST})?|{_DIGEST})"
_REFERENCE = re.compile(rf"(?P<registry>{_REGISTRY}/)?(?P<path>{_PATH})(?P<version>{_VERSION})?")
_IN_TEXT = re.compile(rf"(?<![\w./:@-])(?:{_REGISTRY}/{_PATH}{_VERSION})(?![\w/])")
_FLAG = re.compile(r"(--?[\w.-]+=)(\S+)")
_LINE = re.compile(r"^([ -]*image: *[\"']?)([\w./:@-]+)(?=[\"']?$)", re.MULTILINE)
"""The image of a pod inside a multi-line text."""
_SETTING = re.compile(r"""(?i:image)["']?(?: *[:=] *| +)["']?([\w.-]+/[\w./:@-]+|[\w-]+:\w[\w.-]*)""")
_NAMES_IMAGE = re.compile(r"(?:image|img)(?:s|[_-]?(?:name|ref))?=?$|^(?:related_)?image_", re.IGNORECASE)
_TOKEN = re.compile(r"kubeboot-image-(\w+)-(\d+)-")
_MAX_LENGTH = 512


class Images:
    """Replaces images by tokens, which become expressions of the template.

    `possible` collects strings that look like images but have no version or may be something else.
    `unpinned` collects the container images that bundles cannot include, each with an object that uses it.
    """

    def __init__(self) -> None:
        self.possible: dict[str, None] = {}
        self.unpinned: dict[str, ObjectKey] = {}
        self._new_unpinned: list[str] = []
        self._names: dict[str, str] = {}
        self._references: dict[str, str] = {}
        self._counts = collections.Counter[str]()
        self._in_containers = set[str]()

    def replace(self, obj: Object) -> Object:
        """Return the object with a token for each image. Nothing from a Secret may be listed or printed."""
        replaced = obj if obj["kind"] in (CRD, "Secret") else self._mapping(obj, "")
        for image in filter(None, self._new_unpinned):
            self.unpinned.setdefault(image, ObjectKey.of(obj))
        self._new_unpinned.clear()
        return replaced

    def insert(self, text: str) -> tuple[str, Mapping[str, str]]:
        """Return the template with expressions for the tokens, and its image references by name."""
        used = {}

        def expression(token: re.Match[str]) -> str:
            name, omitted = token[1], int(token[2])
            used[name] = self._references[name]
            # Operators compare their arguments with their own pods' images, or add a registry themselves.
            if not omitted or name in self._in_containers:
                return f"{{{{ images.{name} }}}}"
            return f'{{{{ images.{name}.removeprefix("{used[name][:omitted]}") }}}}'

        return _TOKEN.sub(expression, text), used

    def _value(self, value: Any, name: str) -> Any:  # noqa: ANN401 - YAML's
        """Replace the images in a value. `name` is the field, variable or flag that has this value."""
        if isinstance(value, str):
            return self._text(value, name) if ":" in value or "/" in value else value
        if isinstance(value, dict):
            return self._mapping(value, name)
        if isinstance(value, list):
            names = (each if isinstance(each, str) and each[:1] == "-" else name for each in (name, *value))
            return list(map(self._value, value, names))
        return value

    def _mapping(self, mapping: Mapping[str, Any], name: str) -> Mapping[str, Any]:
        changed = {}
        for key, value in mapping.items():
            if key == "image" and isinstance(value, str) and name in ("containers", "initContainers"):
                new = self._container_image(value)
            elif key in ("repository", "image") and (tag := mapping.get("tag")) and _is_untagged(value):
                self.possible[f"{mapping.get('registry') or ''}/{value}:{tag}".lstrip("/")] = None
                continue
            elif name == "annotations" and not _NAMES_IMAGE.search(key):
                continue
            elif name in ("image", "images"):
                new = self._value(value, name)
            else:
                new = self._value(value, str(mapping.get("name")) if key == "value" else key)
            if new is not value:
                changed[key] = new
        return {**mapping, **changed} if changed else mapping

    def _container_image(self, image: str) -> str:
        if MARK in image:
            raise NotAnOption("it is part of a container's image, and bundles need fixed images")
        if is_pinned_image(with_registry(image)):
            return self._token(image, in_container=True)
        self._new_unpinned.append(image)
        return image

    def _text(self, text: str, name: str) -> str:
        if len(text) < _MAX_LENGTH:
            if flag := _FLAG.fullmatch(text):
                return flag[1] + self._text(flag[2], flag[1])
            if reference := _REFERENCE.fullmatch(text):
                return self._reference(reference, name)
        if "image" in text.lower():
            text = _LINE.sub(self._line, text)
            self.possible.update(dict.fromkeys(_SETTING.findall(text)))
        if "/" in text:
            self.possible.update(dict.fromkeys(filter(_has_version_number, _IN_TEXT.findall(text))))
        return text

    def _line(self, line: re.Match[str]) -> str:
        is_image = _REFERENCE.fullmatch(line[2]) and _is_pinned(line[2])
        return line[1] + self._token(line[2], in_container=True) if is_image else line[0]

    def _reference(self, reference: re.Match[str], name: str) -> str:
        text, is_named = reference[0], _NAMES_IMAGE.search(name) is not None
        if "/" not in text and re.search(r"\..*:\d+$|:\d{4,5}$", text):  # a host and a port
            return text
        is_versioned = "/" in text and _has_version_number(text)
        is_likely = is_versioned and (reference["registry"] or "image" in name.lower() or "@" in text)
        if _is_pinned(text) and (is_named or is_likely):
            return self._token(text, in_container=False)
        if (
            is_named
            or is_versioned
            or (reference["registry"] and text == text.lower() and reference["version"])
        ):
            self.possible[text] = None
        return text

    def _token(self, image: str, *, in_container: bool) -> str:
        reference = with_registry(image)
        if reference not in self._names:
            name = self._new_name(reference)
            self._names[reference], self._references[name] = name, reference
        if in_container:
            self._in_containers.add(self._names[reference])
        return f"kubeboot-image-{self._names[reference]}-{len(reference) - len(image)}-"

    def _new_name(self, reference: str) -> str:
        base = re.sub(r"\W", "_", reference.partition("@")[0].rpartition("/")[2].partition(":")[0])
        if not base[:1].isalpha() or hasattr(dict, base):  # a template would find the method
            base = f"image_{base}"
        name = base
        while name in self._references:
            self._counts[base] += 1
            name = f"{base}_{self._counts[base] + 1}"
        return name


def _is_untagged(value: object) -> bool:
    return isinstance(value, str) and bool(_REFERENCE.fullmatch(value)) and not _version(value)


def _version(image: str) -> str:
    return image.rpartition("/")[2].partition(":")[2]


def _is_pinned(image: str) -> bool:
    return _version(image) not in ("", "latest")


def _has_version_number(image: str) -> bool:
    """Return whether there is a version number. A taint such as example.org/role:NoSchedule has none."""
    return "@" in image or any(map(str.isdigit, _version(image)))


def with_registry(image: str) -> str:
    """Add the default registry: `nginx:1.29` becomes docker.io/library/nginx:1.29."""
    first, slash, _ = image.partition("/")
    if slash and (first == "localhost" or re.search("[.:]", first)):
        return image
    return f"docker.io/{image}" if slash else f"docker.io/library/{image}"
