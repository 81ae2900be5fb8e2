"""Checks the headers of tar archives, in which `tarfile` trusts any size, and takes damage for the end."""

from __future__ import annotations

import tarfile
from typing import Any, Self

_MAX_EXTENSION = 1 << 20
_MAX_SIZE = 1 << 40
_EXTENSIONS = frozenset(
    (
        tarfile.GNUTYPE_LONGNAME,
        tarfile.GNUTYPE_LONGLINK,
        tarfile.XHDTYPE,
        tarfile.XGLTYPE,
        tarfile.SOLARIS_XHDTYPE,
    )
)


class CheckedHeader(tarfile.TarInfo):
    """Pass it as `tarinfo`. Older Pythons loop on a negative size, and all read a long name at once."""

    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> Self:
        offset = archive.offset
        try:
            return super().fromtarfile(archive)
        except (tarfile.InvalidHeaderError, tarfile.TruncatedHeaderError) as error:  # type: ignore[attr-defined]
            raise tarfile.ReadError(f"the header at byte {offset} is damaged ({error})") from None

    def _proc_member(self, archive: tarfile.TarFile) -> Any:  # noqa: ANN401 - tarfile's hook for subclasses
        if 0 <= self.size <= (_MAX_EXTENSION if self.type in _EXTENSIONS else _MAX_SIZE):
            try:
                member = super()._proc_member(archive)  # type: ignore[misc]
            except (RecursionError, ValueError, LookupError):
                raise tarfile.ReadError("an extended header is damaged") from None
            if 0 <= member.size <= _MAX_SIZE:
                return member
        raise tarfile.ReadError("a header has an impossible size")
