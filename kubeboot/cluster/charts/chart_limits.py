"""Finds the values of an option for which the template and Helm disagree, so that the addon can reject them.

A marker passes unchanged through functions such as `urlquery`, `trim` and `trunc`, and through YAML with any
quoting. The template does not imitate them. Instead, it is compared with Helm for strings that reveal them.
"""

from __future__ import annotations

import bisect
import dataclasses
import functools
import itertools
import string
from collections.abc import Callable, Iterable, Iterator, Sequence

from kubeboot.cluster.charts.chart_options import ChartOption, NotAnOption
from kubeboot.cluster.charts.chart_sources import Literals
from kubeboot.config.option_limits import Rejects

_LETTER = "k"
"""The letter around each tested string. Markers start with it, so the chart is known to preserve it."""
_LONGEST = 8192
_SYMBOLS = (*string.punctuation, *" \t\n\r")
_CHARACTERS = (*_SYMBOLS, *string.ascii_letters, *string.digits)
_SEQUENCES = (
    *(": ", ":\t", " #", "\t#", " \n", "\n ", "\t\n", "\n\t", "\r\n", "\n---", "${", "$("),
    *(symbol * 2 for symbol in _SYMBOLS),
)
_NON_ASCII = "éÉßİ日😀"
_EDGES = tuple((edge,) for edge in " \t\n\r-./")
_STARTS = (*_EDGES, ("#",), (*"*&!|>%@`\"'[]{},", "- ", "? ", "---", "..."), ("?", ":"), tuple(string.digits))
_ENDS = (*_EDGES, (":",), ("\n\n",), ("{",), tuple(string.digits))
"""Each group is tested with its first member, because every start and end needs a run of Helm."""


@dataclasses.dataclass(frozen=True)
class Limits:
    """What an option rejects, and an accepted value that is as long and varied as possible."""

    values: Rejects
    hardest: object
    keys: Rejects | None = None

    @property
    def description(self) -> dict[str, object]:
        """The option's fields in addon.yaml."""
        return {
            name: rejects.model_dump(mode="json", by_alias=True, exclude_defaults=True)
            for name, rejects in (("rejects", self.values), ("rejectsKeys", self.keys))
            if rejects is not None
        }


def find(option: ChartOption, agrees: Callable[[object], bool], literals: Literals) -> Limits:
    """Return the limits of a string, list or mapping. `agrees` compares with Helm for one value."""
    if isinstance(option.mark, str):
        return Limits(*_Search(agrees).run(literals))
    is_list = isinstance(option.mark, list)

    def collection(*items: object) -> object:
        return list(items) if is_list else {f"{_LETTER}{number}": item for number, item in enumerate(items)}

    if not agrees(collection("kx", "kb", "kb")):
        raise NotAnOption("the chart does not insert all items unchanged and in their order")
    rejects, hardest = _Search(lambda text: agrees(collection(text))).run(literals)
    shapes = {"non_strings": not agrees(collection(1, {"k": ["k"]})), "no_items": not agrees(collection())}
    keys = None if is_list else _Search(lambda text: agrees({text: _LETTER})).run(literals)[0]
    return Limits(rejects.model_copy(update=shapes), collection(hardest), keys)


class _Search:
    """Narrows the accepted strings. A string that is already rejected is not given to Helm."""

    def __init__(self, agrees: Callable[[str], bool]) -> None:
        self._agrees = functools.cache(agrees)
        self._rejects = Rejects()

    def run(self, literals: Literals) -> tuple[Rejects, str]:
        if not self._agrees(_LETTER):
            raise NotAnOption("the chart does not insert a short value unchanged")
        self._limit_length(_LETTER)
        sequences = (*_SEQUENCES, *literals.parts)
        for parts in (_CHARACTERS, sequences):
            self._reject(containing=(*self._rejects.containing, *self._changed(self._accepted(parts))))
        self._reject(non_ascii=self._differs(_joined((_NON_ASCII,))))
        starts = dict.fromkeys((*_STARTS, *((text,) for text in literals.starts)))
        ends = dict.fromkeys((*_ENDS, *((text,) for text in literals.ends)))
        for start, end in itertools.zip_longest(starts, ends, fillvalue=()):
            self._limit_edges(self._accepted(start), self._accepted(end))
        self._reject(yaml_literals=self._differs("1") or self._differs("true"))
        self._reject(equal_to=tuple(filter(self._differs, ("", *literals.values))))
        self._limit_length(f"{_LETTER} ")  # `toYaml` and `wrap` fold long lines at spaces
        varied = _joined(self._accepted((*_CHARACTERS, *sequences, _NON_ASCII)))
        self._limit_length(varied)
        return self._rejects, _repeated(varied, self._max_length)

    @property
    def _max_length(self) -> int:
        return self._rejects.longer_than or _LONGEST

    def _reject(self, **fields: object) -> None:
        self._rejects = self._rejects.model_copy(update=fields)

    def _is_accepted(self, text: str) -> bool:
        return not any(self._rejects.problems(text))

    def _accepted(self, parts: Iterable[str]) -> Sequence[str]:
        return [part for part in dict.fromkeys(parts) if self._is_accepted(_joined((part,)))]

    def _differs(self, text: str) -> bool:
        return self._is_accepted(text) and not self._agrees(text)

    def _changed(self, parts: Sequence[str]) -> Iterator[str]:
        """Yield the parts that the chart changes inside a value. They are tested together where possible."""
        text = _joined(parts)
        if self._is_accepted(text) and self._agrees(text):
            return
        if len(parts) == 1:
            yield parts[0]
            return
        size = max(len(parts) // 3, 1)
        for start in range(0, len(parts), size):
            yield from self._changed(parts[start : start + size])

    def _limit_edges(self, starts: Sequence[str], ends: Sequence[str]) -> None:
        start, end = "".join(starts[:1]), "".join(ends[:1])
        if self._agrees(start + _LETTER + end):
            return
        if self._differs(start + _LETTER):
            self._reject(starting_with=(*self._rejects.starting_with, *starts))
        if self._differs(_LETTER + end) or self._differs(start + _LETTER + end):
            self._reject(ending_with=(*self._rejects.ending_with, *ends))

    def _limit_length(self, pattern: str) -> None:
        def is_too_long(length: int) -> bool:
            return self._differs(_repeated(pattern, length))

        if is_too_long(self._max_length):
            self._reject(longer_than=bisect.bisect_left(range(1, self._max_length), True, key=is_too_long))


def _joined(parts: Iterable[str]) -> str:
    return _LETTER.join(("", *parts, ""))


def _repeated(pattern: str, length: int) -> str:
    """Repeat the pattern to fill this many bytes, the last of which is a letter."""
    data = pattern.encode() * (length // len(pattern) + 1)
    return data[: length - 1].decode(errors="ignore") + _LETTER
