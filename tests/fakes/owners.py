"""The file owner and the file content that the host contract tests use."""

from __future__ import annotations

import os

OWNER = f"{os.getuid()}:{os.getgid()}"
BYTES = bytes(range(256)) * 3
