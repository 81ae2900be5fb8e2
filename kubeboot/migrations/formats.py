"""The format of the state that a cluster or a machine stores, and the refusal to change a newer one.

The record has the first version that knows its format, because no earlier version could tell which that is.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import kubeboot
from kubeboot.base import errors

UNNUMBERED = 1
"""The format of all versions up to 1.4."""
CURRENT, SINCE = 2, "2.0.0"
"""The format that this version writes, and the first version that wrote it."""

_NUMBER, _SINCE = "kubeboot.io/format", "kubeboot.io/format-since"
ANNOTATIONS: Mapping[str, str] = {_NUMBER: str(CURRENT), _SINCE: SINCE}
"""On ConfigMap kubeboot-config. Version 1.4 rejects a field in the settings that it does not know."""
JOURNAL_FIELDS: Mapping[str, object] = {"format": CURRENT, "since": SINCE}

_is_changing = False


class Format(NamedTuple):
    """A stored format. `number` is None if the record, which is at `place`, is damaged."""

    number: int | None
    since: str
    owner: str
    place: str

    def known(self) -> int:
        """Return the number. Raise Occupied (KB_FORMAT) unless this version may change such state."""
        if self.number is None:
            raise errors.Occupied(
                f"the format number of {self.owner} is damaged, so its state is not changed",
                hint=f"remove it from {self.place}, and run the newest kubeboot that has been used there",
                reason="KB_FORMAT",
            )
        if self.number > CURRENT:
            is_named = self.since != SINCE and re.fullmatch(r"[0-9][0-9A-Za-z.+-]{0,30}", self.since)
            needed = f"kubeboot {self.since} or later" if is_named else "a later version of kubeboot"
            raise errors.Occupied(
                f"the state of {self.owner} has format {self.number}, but kubeboot {kubeboot.__version__} "
                f"knows only formats up to {CURRENT}, and does not change it",
                hint=f"install {needed}, and run the same command again",
                reason="KB_FORMAT",
            )
        return self.number


def of_cluster(annotations: Mapping[str, str], owner: str = "the cluster") -> Format:
    """Return the format that the annotations of ConfigMap kubeboot-config record."""
    number, since = annotations.get(_NUMBER, UNNUMBERED), annotations.get(_SINCE, "")
    place = f"the annotation {_NUMBER} of ConfigMap kube-system/kubeboot-config"
    return Format(_parse(number), since, owner, place)


def of_machine(entries: Iterable[Mapping[str, Any]], name: str, path: str) -> Format:
    """Return the format that a journal records last. A machine without a journal gets the current one."""
    record: Mapping[str, Any] = JOURNAL_FIELDS
    for position, entry in enumerate(entries):
        if "format" in entry or not position:
            record = entry
    return Format(_parse(record.get("format", UNNUMBERED)), str(record.get("since", "")), name, path)


def _parse(number: object) -> int | None:
    return int(str(number)) if re.fullmatch("[1-9][0-9]{0,8}", str(number)) else None


@contextlib.contextmanager
def changing() -> Iterator[None]:
    """Declare that the command changes a cluster or previews that, so that it must know every format."""
    global _is_changing
    outer, _is_changing = _is_changing, True
    try:
        yield
    finally:
        _is_changing = outer


def require_known_if_changing(found: Format) -> None:
    """Refuse at the first read of newer state, which precedes all changes. Other commands may read it."""
    if _is_changing:
        found.known()
