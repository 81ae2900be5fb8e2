"""A machine's access to the release sites. The path of each URL is the content of its file."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Iterable

from kubeboot.host import downloads
from kubeboot.host.transfer import AssembledOnMachine, DownloadedFile


@dataclasses.dataclass
class Uplink:
    trouble: downloads.Cause | None = None
    asked: list[str] = dataclasses.field(default_factory=list)
    received: int = 0
    """The number of binaries and images that the workstation has sent."""
    _files: dict[str, bytes] = dataclasses.field(default_factory=dict)

    def content(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        """Return the content as a machine that is reached over SSH gets it."""
        chunks = downloads.resolve(chunks, self._download)
        parts = chunks.parts if isinstance(chunks, AssembledOnMachine) else ()
        self.received += inspect.isgenerator(chunks) and chunks.__name__ == "sending"
        return [self._files.pop(part.path) for part in parts if isinstance(part, DownloadedFile)] or chunks

    def _download(
        self, request: downloads.Request, _: downloads.OnProgress
    ) -> downloads.Failure | downloads.Members:
        (file,) = request.files
        self.asked.append(file.url)
        if self.trouble:
            url = "" if self.trouble in ("no-client", "machine") else file.url
            return downloads.Failure(self.trouble, "it is simulated", url)
        self._files[downloads.path(request.folder, file.sha256)] = file.url.split("/", 3)[3].encode()
        return {}
