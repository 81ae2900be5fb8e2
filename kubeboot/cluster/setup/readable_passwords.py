"""Keeps passwords out of `extraEnvs` and `patches`, which viewers and workers can read in the cluster."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.cluster.setup import preflight
from kubeboot.config import secret_settings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Decision, Emit
from kubeboot.preflight.checks import with_level
from kubeboot.preflight.model import Finding

NAME = "ReadablePassword"
_MOVE = "keep it in a file that extraVolumes mounts instead"


def refuse_new(
    spec: ClusterSpec, stored: ClusterSpec | None, ignored: frozenset[str], emit: Emit, *, dry: bool
) -> None:
    """Raise PreflightFailed if the run would publish a password that the `stored` settings do not have."""
    known = secret_settings.passwords(stored) if stored else ()
    if new := [each for each in secret_settings.passwords(spec) if each not in known]:
        preflight.raise_for_findings((with_level(_finding(new), ignored),), emit, dry=dry)


def check(
    spec: ClusterSpec, stored: ClusterSpec | None, ignored: frozenset[str], emit: Emit, *, dry: bool
) -> None:
    """Refuse new passwords, and fail last for stored ones, without which a component may stop working."""
    refuse_new(spec, stored, ignored, emit, dry=dry)
    known = secret_settings.passwords(stored) if stored else ()
    kept = [each for each in secret_settings.passwords(spec) if each in known]
    if kept and (finding := with_level(_finding(kept), ignored)).level == "error":
        hint = f"change the password, and {_MOVE}; or accept this with --ignore-preflight-errors={NAME}"
        emit(Decision("error", finding.message, step=NAME, hint=hint))


def _finding(passwords: Iterable[secret_settings.Password]) -> Finding:
    places = ", ".join(dict.fromkeys(each.place for each in passwords))
    message = f"there seems to be a password for {places}, where viewers and workers can read it"
    return Finding(NAME, message, _MOVE)
