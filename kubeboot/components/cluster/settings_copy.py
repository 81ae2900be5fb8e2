"""Reads a machine's copy of its settings. A damaged copy counts as missing, so that a run writes it again.

A truncated copy may still parse, and would then give the defaults to all settings after the cut.
"""

from __future__ import annotations

from collections.abc import Callable

from kubeboot.base import errors, malformed
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.edits import fingerprints
from kubeboot.host.api import HostView


def read(
    view: HostView, path: str, parse: Callable[[bytes], ClusterSpec], dump: Callable[[ClusterSpec], bytes]
) -> ClusterSpec | None:
    """Return the settings in the file. Raise ConfigInvalid if another version of kubeboot wrote it so."""
    data = view.read(path)
    if not data:
        return None
    try:
        spec = parse(data)
    except errors.ConfigInvalid:
        if _is_as_written(view, path, data):
            raise
        return None
    except malformed.SYMPTOMS:
        return None
    if data.endswith(b"\n") and data.count(b"\n") >= dump(spec).count(b"\n"):
        return spec
    # The format may have had fewer fields when the file was written.
    return None if _is_as_written(view, path, data) is False else spec


def _is_as_written(view: HostView, path: str, data: bytes) -> bool | None:
    """Return None if the journal has no record of the file."""
    recorded = {version.fingerprint for version in journal.read_written(view).get(path, ())}
    return fingerprints.of_content(path, data) in recorded if recorded else None
