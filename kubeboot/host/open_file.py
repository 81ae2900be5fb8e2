"""A large file on a machine as a file object: only the parts that are used are read."""

from __future__ import annotations

import io

from kubeboot.host.api import HostView

BLOCK = 1 << 17


class _MachineFile(io.RawIOBase):
    def __init__(self, host: HostView, path: str, size: int) -> None:
        self._host, self._path, self._size, self._position = host, path, size, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        start = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        self._position = start + offset
        return self._position

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        data = self._host.read_part(self._path, self._position, len(buffer)) or b""
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)


def open_file(host: HostView, path: str) -> io.BufferedReader | None:
    """Return the file, for reading; None if it does not exist."""
    stat = host.stat(path)
    return None if stat is None else io.BufferedReader(_MachineFile(host, path, stat.size), BLOCK)
