"""Finds manual edits in the files of versions before 1.0, whose journals do not record what they wrote."""

from __future__ import annotations

import re

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.engine.edits import places
from kubeboot.engine.edits.detect import Edit
from kubeboot.host.api import HostView

_VERSION_LINE = re.compile(
    rb'\s*(#|$|image: |sandbox = |kubeboot\.io/|Environment="?KUBEBOOT_INPUTS='
    rb'|script "/usr/bin/wget -q -O /dev/null http://\S+/serving"$)'
)
"""Lines that differ between versions of kubeboot or Kubernetes."""
_LIST = re.compile(rb'(Environment="KUBEBOOT_APPROVER_\w+=)(.*)"')
"""Later versions sort and extend these lists."""


def find_edit(host: HostView, path: str, new: bytes) -> Edit | None:
    """Return a possible edit of a configuration file, which writing the new content would lose."""
    stat = host.stat(path) if places.holds_settings(path) else None
    if stat is None or stat.kind != "file":
        return None
    lost = _settings(host.read(path) or b"") - _settings(new)
    if all(_VERSION_LINE.match(line) for line in lost):
        return None
    # A manifest contains its own digest, from which preflight detects an edit with certainty.
    is_manifest = path.startswith(f"{MANIFEST_DIR}/")
    description = f"{path} has lines from a manual edit or from an earlier configuration"
    return Edit(description, places.advice(path), needs_warning=not is_manifest)


def _settings(content: bytes) -> set[bytes]:
    """Return the lines, with a list replaced by one line for each of its items."""
    found: set[bytes] = set()
    for line in content.splitlines():
        listed = _LIST.fullmatch(line)
        found |= {listed[1] + item for item in listed[2].split()} if listed else {line}
    return found
