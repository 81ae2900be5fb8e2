"""The result of a read that has failed, for the few callers that can do without its value.

A read returns a value, returns None because the thing is absent, or raises. Silence is never an empty result.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable
from typing import NoReturn, TypeVar

from kubeboot.base import errors

T = TypeVar("T")

_LOG = logging.getLogger(__name__)


@dataclasses.dataclass(frozen=True)
class Unknown:
    """Takes the place of a value that could not be read. It is neither true nor false."""

    error: errors.KubebootError

    def __bool__(self) -> NoReturn:
        raise TypeError("test for Unknown with isinstance")

    @property
    def why(self) -> str:
        return self.error.message


def attempt(read: Callable[[], T], *kinds: type[errors.KubebootError]) -> T | Unknown:
    """Return the value, or Unknown after an error of these kinds, by default of any. Ctrl-C is raised.

    This is for reports, diagnoses and optional tidying. Nothing may be changed because a value is Unknown.
    """
    try:
        return read()
    except errors.KubebootError as error:
        if isinstance(error, errors.Interrupted) or (kinds and not isinstance(error, kinds)):
            raise
        _LOG.debug("continuing without a result: %s", error.message)
        return Unknown(error)
