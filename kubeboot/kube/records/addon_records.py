"""The record of each installed addon: a ConfigMap with its options, its custom files and its objects.

The object list shows what a new version of the addon has dropped, and what remains to be removed.
If an addon has Secrets or credentials, its options and files are in a Secret of the same name: more people
may read ConfigMaps.

The ConfigMap of an addon that is handed over has a prefix on its keys.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import functools
import gzip
import re
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from kubeboot.base import read_only, yaml_text
from kubeboot.base.yaml_text import to_base64
from kubeboot.config import built_in_kinds, url_credentials
from kubeboot.config.addon_stores import RESTRICTED, STORES
from kubeboot.config.addons import ENABLED, MANAGED, MANAGER, Addon
from kubeboot.config.spec import AddonTemplate, ClusterSpec
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiView, Object, get_if_allowed
from kubeboot.migrations import documents

LABEL = "kubeboot.io/addon"
_PREFIX = "kubeboot-addon-"
_OPTIONS, _OBJECTS, _OWN = "options", "objects", "template"
_CONTINUED_IN = "secret"
_CONFIRMED = "open"
_UNMANAGED = "unmanaged."
_MANAGER, _HOLDERS = "manager", "holders"
_SECRET_KIND = re.compile("^kind: Secret$", re.MULTILINE)
_GZIP_MAGIC = b"\x1f\x8b"
_MAX_BYTES = 1 << 20
_MAX_TEXT = 500_000
"""Longer templates, of charts with many custom kinds, are packed: an object in the API has 1 MiB at most."""


class ObjectKey(NamedTuple):
    """What identifies an object: the arguments of ApiView.get."""

    api_version: str
    kind: str
    name: str
    namespace: str | None = None

    @classmethod
    def of(cls, obj: Object) -> ObjectKey:
        """Return the key of an object."""
        meta = obj["metadata"]
        return cls(obj["apiVersion"], obj["kind"], meta["name"], meta.get("namespace"))

    @property
    def stable_name(self) -> str:
        """The same name in every API version, such as `Certificate.cert-manager.io team/web`."""
        group = built_in_kinds.group_of(self.api_version)
        return str(self._replace(kind=f"{self.kind}.{group}") if group else self)

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}"


@dataclasses.dataclass(frozen=True)
class Record:
    """The stored state of an addon."""

    name: str
    options: Mapping[str, Any]
    objects: tuple[ObjectKey, ...]
    own: AddonTemplate | None = None
    has_secrets: bool = False
    is_managed: bool = True
    is_unconfirmed: bool = False
    """The options keep a store open, but the record does not say that the user has asked for that."""
    manager: str = ""
    """The field manager that the user has named for a hand-over."""
    holders: tuple[str, ...] = ()
    """The field managers to which kubeboot has passed fields since the hand-over, or has begun to."""

    @property
    def enabled(self) -> bool:
        """False if the record only lists the objects that a disabled addon has left behind."""
        return self.options.get(ENABLED, True) is not False

    @property
    def settings(self) -> dict[str, Any]:
        """The addon's entry in a configuration."""
        named = {MANAGER: self.manager} if self.manager else {}
        return {**self.options, **({} if self.is_managed else {MANAGED: False, **named})}

    def handed_over(self, live: Record, manager: str) -> Record:
        """Return the record of the addon once the objects of `live` are left to another tool."""
        return dataclasses.replace(
            self, objects=live.objects, is_managed=False, manager=manager, holders=live.holders
        )

    @functools.cached_property
    def _content(self) -> Mapping[str, str | bytes]:
        """The texts by their keys; long ones are packed."""
        texts = {
            _OPTIONS: yaml_text.dump(self.options),
            _OBJECTS: "".join(f"{_line(key)}\n" for key in self.objects),
        }
        if self.own is not None:
            texts[_OWN] = yaml_text.dump(self.own.model_dump())
        return {name: _pack(text) if len(text) > _MAX_TEXT else text for name, text in texts.items()}

    def size_problem(self) -> str | None:
        """Return why the cluster cannot store this record."""
        size = sum(map(len, self._content.values())) if self.own else 0
        if size <= _MAX_BYTES:
            return None
        return f"its files take {size >> 10} KiB when compressed, but the limit for an addon is 1 MiB"

    def to_object(self) -> Object:
        """Return the ConfigMap."""
        content = {**self._content, _CONTINUED_IN: ""} if self.own else self._content
        if self.has_secrets:
            built_in = {} if self.own else self.options
            public = {name: value for name, value in built_in.items() if not url_credentials.are_in(value)}
            options = yaml_text.dump(public if self.enabled else {ENABLED: False})
            content = {_OPTIONS: options, _OBJECTS: content[_OBJECTS], _CONTINUED_IN: f"{_PREFIX}{self.name}"}
        if _is_open_store(self.name, self.options) and not self.is_unconfirmed:
            content = {**content, _CONFIRMED: "requested"}
        if not self.is_managed:
            content = {**content, _MANAGER: self.manager, _HOLDERS: " ".join(self.holders)}
            content = {f"{_UNMANAGED}{name}": value for name, value in content.items()}
        data = {name: text for name, text in content.items() if isinstance(text, str)}
        packed = {name: to_base64(value) for name, value in content.items() if isinstance(value, bytes)}
        return {**self._head("ConfigMap"), "data": data, **({"binaryData": packed} if packed else {})}

    def to_secret(self) -> Object:
        """Return the Secret with the options and files, both packed."""
        content = {name: value for name, value in self._content.items() if name != _OBJECTS}
        data = {
            name: to_base64(_pack(each) if isinstance(each, str) else each) for name, each in content.items()
        }
        return {**self._head("Secret"), "data": data}

    def _head(self, kind: str) -> Object:
        meta = {"name": f"{_PREFIX}{self.name}", "namespace": KUBE_SYSTEM, "labels": {LABEL: self.name}}
        return {"apiVersion": "v1", "kind": kind, "metadata": meta}

    @classmethod
    def from_object(cls, config_map: Object, secret: Object | None = None) -> Record:
        """Return the inverse of `to_object` and `to_secret`."""
        packed = {**_entries(config_map, "binaryData"), **((secret or {}).get("data") or {})}
        data = _entries(config_map, "data")
        data |= {name: _unpack(base64.b64decode(text)) for name, text in packed.items()}
        own = _parse_template(data[_OWN]) if data.get(_OWN) else None
        objects = tuple(_key(line) for line in data.get(_OBJECTS, "").splitlines())
        name = str(config_map["metadata"]["name"]).removeprefix(_PREFIX)
        options = yaml_text.load(data.get(_OPTIONS, "")) or {}
        has_secrets = bool(data.get(_CONTINUED_IN))
        is_unconfirmed = _is_open_store(name, options) and _CONFIRMED not in data
        handover = data.get(_MANAGER, ""), tuple(data.get(_HOLDERS, "").split())
        is_managed = _is_managed(config_map)
        return cls(name, options, objects, own, has_secrets, is_managed, is_unconfirmed, *handover)


def _is_managed(config_map: Object) -> bool:
    return not any(name.startswith(_UNMANAGED) for name in config_map.get("data") or ())


def _entries(config_map: Object, field: str) -> dict[str, str]:
    prefix, entries = "" if _is_managed(config_map) else _UNMANAGED, config_map.get(field) or {}
    return {name.removeprefix(prefix): value for name, value in entries.items() if name.startswith(prefix)}


def _is_open_store(name: str, options: Mapping[str, Any]) -> bool:
    return name in STORES and options.get(RESTRICTED) is False


@functools.lru_cache(4)
def _parse_template(text: str) -> AddonTemplate:
    return AddonTemplate.model_validate(yaml_text.load(text))


def _pack(text: str) -> bytes:
    """With gzip, which is faster; with xz if that would nearly fill the record."""
    packed = gzip.compress(text.encode(), compresslevel=6, mtime=0)
    if len(packed) < _MAX_BYTES - _MAX_TEXT:
        return packed
    import lzma  # an optional module of Python

    return lzma.compress(text.encode(), preset=2)


def _unpack(packed: bytes) -> str:
    if packed.startswith(_GZIP_MAGIC):
        return gzip.decompress(packed).decode()
    import lzma

    return lzma.decompress(packed).decode()


def has_secret_content(obj: Object) -> bool:
    """Return whether this is a Secret that is not empty."""
    return obj["kind"] == "Secret" and bool(obj.get("data") or obj.get("stringData"))


def _line(key: ObjectKey) -> str:
    return " ".join((key.api_version, key.kind, key.namespace or "-", key.name))


def _key(line: str) -> ObjectKey:
    api_version, kind, namespace, name = line.split(" ", 3)
    return ObjectKey(api_version, kind, name, None if namespace == "-" else namespace)


def record_of(addon: Addon, options: Mapping[str, Any], objects: Collection[Object]) -> Record:
    """Return what is recorded of an addon with these options and objects."""
    has_secrets = addon.own is not None and (
        addon.description.plain  # nothing says which of its values are secret
        or _SECRET_KIND.search(addon.template) is not None  # also one that these options leave out
        or any(map(has_secret_content, objects))
        or any(option.secret for option in addon.description.options.values())
    )
    has_secrets |= url_credentials.are_in(addon.options(options))
    keys = tuple(sorted(map(ObjectKey.of, objects), key=str))
    return Record(addon.name, options, keys, addon.own, has_secrets)


def write(api: Api, record: Record, *, had_secrets: bool = False) -> None:
    """Store a record. Its ConfigMap never refers to a Secret that does not exist."""
    if record.has_secrets:
        api.apply(record.to_secret())
    api.apply(record.to_object())
    if (had_secrets or record.own is not None) and not record.has_secrets:
        api.delete("v1", "Secret", f"{_PREFIX}{record.name}", KUBE_SYSTEM)


def delete(api: Api, name: str) -> None:
    """Delete a record. The ConfigMap goes last, because an interrupted removal resumes from it."""
    for kind in ("Secret", "ConfigMap"):
        api.delete("v1", kind, f"{_PREFIX}{name}", KUBE_SYSTEM)


def _with_secret(api: ApiView, config_map: Object, *, whole: bool = False) -> Record:
    """Return the record; without options and files if these credentials may not read its Secret."""
    name = _entries(config_map, "data").get(_CONTINUED_IN)
    get = api.get if whole else functools.partial(get_if_allowed, api)
    secret = get("v1", "Secret", name, KUBE_SYSTEM) if name else None
    return Record.from_object(config_map, secret)


def read(api: ApiView, name: str, *, whole: bool = False) -> Record | None:
    """Return an addon's record; None if the cluster lacks it. `whole`: raise if its Secret is forbidden."""
    found = api.get("v1", "ConfigMap", f"{_PREFIX}{name}", KUBE_SYSTEM)
    return None if found is None else _with_secret(api, found, whole=whole)


def read_all(api: ApiView) -> tuple[Record, ...]:
    """Return the records of all addons in the cluster; none on a machine that may not read them."""
    try:
        found = api.list("v1", "ConfigMap", KUBE_SYSTEM, LABEL)
    except ApiAccessDenied as error:
        if error.is_personal or error.status == 401:
            raise
        return ()
    # The ConfigMaps that an addon itself has in this namespace have the label too.
    records = [each for each in found if each["metadata"]["name"].startswith(_PREFIX)]
    read_only.ahead(*(functools.partial(_with_secret, api, each) for each in records[1:]))
    return tuple(_with_secret(api, each) for each in records)


def read_managed(api: ApiView) -> tuple[Record, ...]:
    """Return the records of the enabled addons, except for those that are handed over."""
    return tuple(record for record in read_all(api) if record.enabled and record.is_managed)


def read_unmanaged(api: ApiView) -> Mapping[str, Record]:
    """Return the records of the addons that are handed over, by name."""
    return {record.name: record for record in read_all(api) if not record.is_managed}


def readable_options(api: ApiView, names: Collection[str]) -> Mapping[str, Mapping[str, Any]]:
    """Return the options of these addons, if they are enabled and these credentials may read them."""
    found = {}
    for name in names:
        with contextlib.suppress(ApiAccessDenied):
            if (record := read(api, name)) and record.enabled:
                found[name] = record.options
    return found


def with_enabled(spec: ClusterSpec, api: ApiView) -> ClusterSpec:
    """Return a cluster's stored spec with its addons."""
    records = tuple(record for record in read_all(api) if record.enabled)
    if not records:
        return spec
    own = {record.name: record.own for record in records if record.own is not None}
    templates = spec.addon_templates.model_copy(update={"inline": own})
    options = {record.name: record.settings for record in records}
    for name in (record.name for record in records if record.is_unconfirmed):
        options[name] = documents.addon_options(options[name], spec.networking.traits)
    return spec.model_copy(update={"addons": options, "addon_templates": templates})
