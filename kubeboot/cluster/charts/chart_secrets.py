"""Values that a chart regenerates in each rendering: passwords, keys, certificates, and their checksums.

Anything that differs between two renderings with the same values is generated. Within one import, each such
value is the same in all renderings. Passwords and keys are also carried over from the import that is
replaced, wherever they occur. Certificates are always new, because they expire.
"""

from __future__ import annotations

import base64
import collections
import dataclasses
import datetime
import functools
import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.cluster.charts import chart_certificates, generated_text
from kubeboot.cluster.charts.chart_options import NotAnOption
from kubeboot.cluster.charts.generated_text import BCRYPT, PEM, Replacements
from kubeboot.kube.clients.api import Object
from kubeboot.kube.records.addon_records import ObjectKey

Place = tuple[Any, ...]
"""The key of an object, and the path of a value in it. Items of lists are identified by name if possible."""
_MARK = "{{# {} has a generated secret. #}}\n"
_MARKED = re.compile(r"^\{# (.+) has a generated secret\. #\}$", re.MULTILINE)


@dataclasses.dataclass(frozen=True)
class _Field:
    """A generated value in two renderings, and its earlier value; without base64 if it `is_decoded`."""

    place: Place
    first: str
    second: str
    earlier: str
    is_decoded: bool

    @classmethod
    def of(cls, place: Place, first: str, second: str, earlier: str) -> _Field:
        if place[0].kind == "Secret" and place[1] == "data":
            one, other, before = map(decode, (first, second, earlier))
            if one is not None and other is not None and before is not None:
                return cls(place, one, other, before, is_decoded=True)
        return cls(place, first, second, earlier, is_decoded=False)

    @property
    def is_kept(self) -> bool:
        """Whether to keep the value. Random names and annotations exist to rerun Jobs and restart pods."""
        return "metadata" not in self.place and not str(self.place[-1]).endswith(".crt")


def decode(text: str) -> str | None:
    """Decode base64 text. Return None if the text is not valid base64."""
    try:
        return base64.b64decode(text.strip(), validate=True).decode()
    except ValueError:
        return None


def marked(template: str) -> list[str]:
    """Return the objects that `GeneratedValues.comments` has named in a template."""
    return _MARKED.findall(template)


class GeneratedValues:
    """The generated values of one import. `marks` are the markers of its options."""

    def __init__(self, read_replaced: Callable[[], Iterable[Object]], marks: Collection[str]) -> None:
        self._read_replaced, self._marks = read_replaced, marks
        self.values: dict[Place, str] = {}
        self.derived = set[Place]()
        """The generated values that are not just the SHA-256 digest of another one."""
        self.expiry: dict[ObjectKey, datetime.datetime] = {}
        """When the first generated certificate of each object expires."""
        self.renewed: dict[ObjectKey, None] = {}
        """The Secrets in which a generated value of the replaced import could not be kept."""

    def copy(self) -> GeneratedValues:
        """Return an instance that starts with the same values, and records new ones separately."""
        other = GeneratedValues(lambda: self._replaced.values(), self._marks)
        other.values, other.derived = dict(self.values), set(self.derived)
        return other

    @property
    def has_secrets(self) -> bool:
        """Whether the chart generates more than names and annotations."""
        return any("metadata" not in place for place in self.values)

    @property
    def comments(self) -> str:
        """The template's comments that name the objects with a generated secret, other than Secrets."""
        holders = (
            str(place[0])
            for place, text in self.values.items()
            if place[0].kind != "Secret" and "metadata" not in place and not _is_public(place, text)
        )
        return "".join(map(_MARK.format, dict.fromkeys(holders)))

    @functools.cached_property
    def _replaced(self) -> Mapping[ObjectKey, Object]:
        return {ObjectKey.of(obj): obj for obj in self._read_replaced()}

    def stabilize(self, first: Sequence[Object], second: Sequence[Object]) -> list[Object]:
        """Return the first of two renderings, with the previously generated values restored."""
        fields = [
            _Field.of(place, one, other, self._earlier(place))
            for obj, again in zip(first, second, strict=False)
            for place, one, other in _differences(obj, again, (ObjectKey.of(obj),))
        ]
        digests = {hashlib.sha256(field.first.encode()).hexdigest() for field in fields}
        self.derived.update(field.place for field in fields if field.first not in digests)
        replacements = Replacements()
        for field in sorted(fields, key=lambda each: (each.place[0].kind != "Secret", len(each.first))):
            if field.earlier and (field.is_kept or field.place in self.values):
                replacements.learn(field.first, field.second, field.earlier)
        certificates = [each for field in fields for each in chart_certificates.find(field.first)]
        has_certificates = any(f.place in self.values and chart_certificates.names(f.first) for f in fields)
        changes = collections.defaultdict[ObjectKey, dict[Place, str]](dict)
        for field in fields:
            text, again = replacements.apply(field.first, field.second)
            if field.place in self.values:
                text = _as_in_this_import(field, text)
            elif has_certificates and chart_certificates.names(text):
                raise NotAnOption(f"the chart generates a certificate that depends on it in {field.place[0]}")
            else:
                keep = functools.partial(chart_certificates.is_separate_key, certificates=certificates)
                text, again = (
                    _with_earlier_blocks(each, field.earlier, keep, text) for each in (text, again)
                )
                self._note(field, is_new=BCRYPT.sub("", text) != BCRYPT.sub("", again))
                text = replacements.rehash(text, field.earlier)
            text = base64.b64encode(text.encode()).decode() if field.is_decoded else text
            changes[field.place[0]][field.place[1:]] = text
            self.values.setdefault(field.place, text)
        return [with_values(obj, changes.get(ObjectKey.of(obj), {})) for obj in first]

    def _note(self, field: _Field, *, is_new: bool) -> None:
        key = field.place[0]
        if any(generated_text.hashed_password(each, self._marks) for each in BCRYPT.findall(field.first)):
            raise NotAnOption(f"the chart writes a salted hash of the value to {key}")
        if key.kind == "Secret":
            for certificate in chart_certificates.find(field.first):
                end = certificate.not_valid_after_utc
                self.expiry[key] = min(end, self.expiry.get(key, end))
            if is_new and field.earlier and "metadata" not in field.place:
                self.renewed[key] = None

    def _earlier(self, place: Place) -> str:
        if place in self.values:
            return self.values[place]
        value: Any = self._replaced.get(place[0])
        if value and place[0].kind == "Secret":
            value = _with_both_encodings(value)
        for part in place[1:]:
            value = _children(value).get(part)
        return value if isinstance(value, str) else ""


def _is_public(place: Place, text: str) -> bool:
    return "PRIVATE KEY" not in text and str(place[-1]).endswith(("caBundle", ".crt"))


def _with_both_encodings(secret: Object) -> Object:
    """Return a Secret with both encodings: a newer chart may move a password to `data` or `stringData`."""
    data, plain = _children(secret.get("data")), _children(secret.get("stringData"))
    encoded = {name: base64.b64encode(str(text).encode()).decode() for name, text in plain.items()}
    decoded = {name: decode(str(text)) for name, text in data.items()}
    return {**secret, "data": {**encoded, **data}, "stringData": {**decoded, **plain}}


def _as_in_this_import(field: _Field, text: str) -> str:
    if chart_certificates.names(text) != chart_certificates.names(field.earlier):
        raise NotAnOption(f"the value changes the names in a certificate of {field.place[0]}")
    hashes = iter(BCRYPT.findall(field.earlier))
    text = BCRYPT.sub(lambda found: next(hashes, found[0]), text)
    return _with_earlier_blocks(text, field.earlier, bool, text)


def _with_earlier_blocks(text: str, earlier: str, keep: Callable[[str], bool], first: str) -> str:
    """Replace PEM blocks by the earlier ones, where `keep` is true for that of the `first` rendering."""
    for block, before, decisive in zip(*map(PEM.findall, (text, earlier, first)), strict=False):
        if keep(decisive):
            text = text.replace(block, before)
    return text


def _children(value: object) -> Mapping[Any, Any]:
    if not isinstance(value, list):
        return value if isinstance(value, dict) else {}
    named = {_identity(item, number): item for number, item in enumerate(value)}
    return named if len(named) == len(value) else dict(enumerate(value))


def _identity(item: object, number: int) -> str | int:
    if isinstance(item, str) and item.startswith("--") and "=" in item:
        return item.partition("=")[0]
    return str(item["name"]) if isinstance(item, dict) and "name" in item else number


def _differences(first: object, second: object, place: Place) -> Iterator[tuple[Place, str, str]]:
    if first == second:
        return
    if isinstance(first, str) and isinstance(second, str):
        yield place, first, second
    others = _children(second)
    for part, inner in _children(first).items():
        yield from _differences(inner, others.get(part), (*place, part))


def with_values(value: Any, changes: Mapping[Place, str]) -> Any:  # noqa: ANN401 - YAML's
    """Return a copy of the value with these strings at their paths."""
    if not changes or () in changes:
        return changes.get((), value)
    below = collections.defaultdict[object, dict[Place, str]](dict)
    for path, text in changes.items():
        below[path[0]][path[1:]] = text
    children = {part: with_values(inner, below[part]) for part, inner in _children(value).items()}
    return children if isinstance(value, dict) else list(children.values())
