"""Recognizes the random parts of a text by comparing two renderings, and restores their earlier values."""

from __future__ import annotations

import base64
import hashlib
import itertools
import re
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Sequence

import bcrypt

PEM = re.compile(r"-----BEGIN [A-Z ]+-----[^-]+-----END [A-Z ]+-----|LS0tLS1CRUdJTi[\w+/=]+")
"""A certificate or key, also in base64."""
BCRYPT = re.compile(r"\$2[aby]\$\d\d\$[./A-Za-z0-9]{53}")
_DELIMITER = re.compile(r"([^\w+/.$-])")
_ENCODINGS: tuple[Callable[[str], str], ...] = (
    str,
    lambda text: base64.b64encode(text.encode()).decode(),
    lambda text: hashlib.sha256(text.encode()).hexdigest(),
    urllib.parse.quote_plus,
)
_BY_CHANCE = 2
"""How many characters at the ends of two random strings may be equal by chance."""
_MAX_HASH_TRIALS = 20


class Replacements:
    """The previous value of each random string. A string is identified by its values in two renderings."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], str] = {}
        self._passwords: dict[str, str] = {}

    def learn(self, first: str, second: str, earlier: str) -> None:
        """Find the earlier values of the random strings in a text, except for certificates and hashes."""
        ones, others, before = (
            BCRYPT.sub("", PEM.sub("", text)).rstrip("\n").split("\n")
            for text in (*self.apply(first, second), earlier)
        )
        unchanged = set(ones) & set(others)
        candidates = [line for line in before if line not in unchanged]
        for one, other in zip(ones, others, strict=False):
            if one != other:
                fixed, random = _split(one, other)
                for pair, value in zip(random, _take_values(fixed, candidates), strict=False):
                    self._add(*pair, value)

    def _add(self, first: str, second: str, earlier: str) -> None:
        self._passwords.setdefault(first, earlier)
        for encode in _ENCODINGS:
            self._known.setdefault((encode(first), encode(second)), encode(earlier))

    def apply(self, first: str, second: str) -> tuple[str, str]:
        """Return both renderings with the earlier values. They are equal unless they have a new value."""
        if (whole := self._known.get((first, second))) is not None:
            return whole, whole
        pairs = [pair for pair in self._known if pair[0] in first and pair[1] in second]
        for pair in sorted(pairs, key=lambda pair: -len(pair[0])):
            first, second = _replace(first, second, pair, self._known[pair])
        return first, second

    def rehash(self, text: str, earlier: str) -> str:
        """Replace the bcrypt hashes of the random passwords with hashes of the earlier passwords."""

        def replace(found: re.Match[str]) -> str:
            new = hashed_password(found[0], sorted(self._passwords, key=len)[:_MAX_HASH_TRIALS])
            if new is None:
                return found[0]
            password = self._passwords[new]
            kept = (each for each in BCRYPT.findall(earlier) if hashed_password(each, (password,)))
            return next(kept, "") or bcrypt.hashpw(password.encode()[:72], found[0].encode()).decode()

        return BCRYPT.sub(replace, text)


def hashed_password(hashed: str, passwords: Iterable[str]) -> str | None:
    """Return the password that matches this bcrypt hash, if there is one."""
    try:
        return next((each for each in passwords if bcrypt.checkpw(each.encode()[:72], hashed.encode())), None)
    except ValueError:
        return None


def _replace(first: str, second: str, pair: tuple[str, str], value: str) -> tuple[str, str]:
    """Replace a random string. If it also occurs by chance, replace only where both renderings have it."""
    one, other = pair
    if first.count(one) == second.count(other):
        return first.replace(one, value), second.replace(other, value)
    for found in reversed(list(re.finditer(re.escape(one), first))):
        if second.startswith(other, start := found.start()):
            first = first[:start] + value + first[found.end() :]
            second = second[:start] + value + second[start + len(other) :]
    return first, second


def _split(first: str, second: str) -> tuple[list[str], list[tuple[str, str]]]:
    """Split a line into its fixed parts and the random parts between them."""
    ones, others = _DELIMITER.split(first), _DELIMITER.split(second)
    if ones[1::2] == others[1::2]:
        fixed, random = [""], []
        for one, other in zip(ones, others, strict=True):
            if one == other:
                fixed[-1] += one
            else:
                fixed.append("")
                random.append((one, other))
    else:  # the random string has punctuation
        start = "".join(_common_start(ones, others))
        end = "".join(reversed(_common_start(ones[::-1], others[::-1])))
        fixed = [start, end]
        random = [(first[len(start) :].removesuffix(end), second[len(start) :].removesuffix(end))]
    has_only_short_words = all(len(word) <= _BY_CHANCE for word in ones)  # any of them may agree by chance
    if has_only_short_words or len("".join(fixed)) <= _BY_CHANCE or not all(map(all, random)):
        return ["", ""], [(first, second)] if first and second else []
    return fixed, random


def _common_start(ones: Sequence[str], others: Sequence[str]) -> list[str]:
    pairs = zip(ones, others, strict=False)
    return [one for one, _ in itertools.takewhile(lambda pair: pair[0] == pair[1], pairs)]


def _take_values(fixed: Sequence[str], lines: list[str]) -> Sequence[str]:
    """Return the text between the fixed parts in the first matching line, and remove it from `lines`."""
    for pattern in _patterns(fixed):
        for line in lines:
            if found := re.search(pattern, line):
                lines.remove(line)
                return found.groups()
    return ()


def _patterns(fixed: Sequence[str]) -> Iterator[str]:
    """Yield a pattern for the whole line, then looser ones that also match a URL with another host."""
    yield "^" + "(.+?)".join(map(re.escape, fixed)) + "$"
    before = ["".join(re.split(r"(\w+)", part)[-2:]) for part in fixed[:-1]]
    after = [re.escape(part[:1]) or "$" for part in fixed[1:]]
    pairs = list(zip(before, after, strict=True))
    yield ".*?".join(f"{re.escape(start) or '^'}(.+?)(?={end})" for start, end in pairs)
    if len(pairs) == 1 and before[0].endswith(":") and after[0] == "@":
        yield r"://[^:/]*:(.+)@"
