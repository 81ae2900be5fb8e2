"""Finds the objects of a custom addon that hold a secret, although they are not Secrets.

Built-in addons keep theirs in Secrets, and so must every addon with the credentials in an option's URL.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.base import errors
from kubeboot.cluster.charts import chart_secrets
from kubeboot.components.optional_addons import objects
from kubeboot.config import secret_settings
from kubeboot.config.addons import Addon
from kubeboot.config.nested import SHORTEST_SECRET, strings_in
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey

_CHECKSUM = re.compile("[0-9a-f]{64}")
_REFERENCE = re.compile(r"(?i:.*secret)=[a-z0-9]+([-./][a-z0-9]+)+")
"""A setting that names a Secret, such as `tls-secret=web/shop-tls`."""
_KEY = re.compile("-----BEGIN [A-Z ]*PRIVATE KEY-----")


@dataclasses.dataclass(frozen=True)
class SecretContent:
    """`keys`: the objects with a generated value or a secret option. `texts`: the known secret values."""

    is_custom: bool = False
    keys: frozenset[str] = frozenset()
    texts: frozenset[str] = dataclasses.field(default=frozenset(), repr=False)

    @classmethod
    def of(
        cls,
        addon: Addon,
        spec: ClusterSpec,
        rendered: Mapping[ObjectKey, Object],
        live: Mapping[ObjectKey, Object],
    ) -> SecretContent:
        if not addon.own:
            return cls()
        options, described = addon.options(spec.addons[addon.name]), addon.description.options
        # A rendered chart's values are one option, of which only those in its Secrets are secret.
        names = () if addon.description.rendering else [name for name in described if described[name].secret]
        hidden = {name: options[name] for name in names if options[name]}
        keys = {*chart_secrets.marked(addon.template), *_dependents(addon, spec, rendered, hidden)}
        stored = [obj.get("data") or {} for obj in live.values() if obj["kind"] == "Secret"]
        decoded = (chart_secrets.decode(text) or text for text in strings_in(stored))
        public = " ".join(map(str, live))
        texts = {
            *strings_in(hidden),
            *(text for text in decoded if text not in public and not _is_certificate(text)),
        }
        return cls(True, frozenset(keys), frozenset(_encodings(texts)))

    def is_in(self, obj: Object) -> bool:
        """Return whether the object must stay out of Git."""
        if not self.is_custom or str(ObjectKey.of(obj)) in self.keys:
            return self.is_custom
        if obj["kind"] == "CustomResourceDefinition":  # Its descriptions have examples.
            return False
        content = "\n".join(strings_in(obj))
        return (
            any(text in content for text in self.texts)
            or _KEY.search(content) is not None
            or any(
                len(value) >= SHORTEST_SECRET and not _REFERENCE.fullmatch(f"{name}={value}")
                for name, value in secret_settings.find_passwords(obj)
            )
        )


def _dependents(
    addon: Addon, spec: ClusterSpec, rendered: Mapping[ObjectKey, Object], hidden: Mapping[str, Any]
) -> Iterator[str]:
    """Yield the objects that change with a secret option, in whatever encoding they have it."""
    for name, value in hidden.items():
        options = {**addon.options(spec.addons[addon.name]), name: _altered(value)}
        with contextlib.suppress(errors.ConfigInvalid):  # Then only the value itself can be searched for.
            other = {ObjectKey.of(obj): obj for obj in objects.load(addon, spec, {}, options=options)}
            yield from (str(key) for key, obj in rendered.items() if _text(obj) != _text(other.get(key)))


def _altered(value: Any) -> Any:  # noqa: ANN401 - an option of any type
    if isinstance(value, dict):
        return {name: _altered(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return list(map(_altered, value))
    if isinstance(value, bool) or value is None:
        return value
    return value + ("0" if isinstance(value, str) else 1)


def _text(obj: Object | None) -> str:
    """The checksums with which a chart restarts its pods do not count."""
    return _CHECKSUM.sub("", repr(obj))


def _is_certificate(text: str) -> bool:
    return text.lstrip().startswith("-----BEGIN CERTIFICATE-----") and not _KEY.search(text)


def _encodings(texts: Iterable[str]) -> Iterator[str]:
    for text in texts:
        if len(text.strip()) >= SHORTEST_SECRET:
            yield from (text.strip(), base64.b64encode(text.encode()).decode())
