"""Compares an image with the digest that its chart pins.

A chart pins an index, and a lock file holds one platform's manifest. A mirror may list the same manifest in
an index of its own, so the pinned index is read by its digest, and must list the manifest.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Mapping
from pathlib import Path

from kubeboot.artifacts import http, oci
from kubeboot.artifacts.cache import Cache
from kubeboot.artifacts.registry import Registries
from kubeboot.base import errors

_OF_MIRROR = (
    "copy the image to the mirror with all its architectures; or, as after `kubeboot bundle push`, run"
    " `kubeboot artifacts lock --from-upstream --config FILE --lock NEW_FILE` on a computer with internet"
    " access, and set artifacts.lockFile to that file"
)
_OF_PUBLISHER = "do not use this image, and tell its publisher"
_OWN_BUILD = "a build of your own needs another tag or repository in addons.cilium.values"


@dataclasses.dataclass
class PinnedImages:
    """Raises ConfigInvalid (KB_ARTIFACT) for an image that differs from its entry in `pins`."""

    pins: Mapping[str, str]
    registries: Registries
    cache: Cache
    _compared: set[tuple[str, str]] = dataclasses.field(default_factory=set)

    def confirm_new(self, name: str, arch: str, digest: str, mirror: str) -> bool:
        """Return whether a pin confirms the manifest of a tag. `mirror` is empty for the publisher."""
        if name not in self.pins:
            return False
        origin, hint = (f"the mirror {mirror}", _OF_MIRROR) if mirror else ("its registry", _OF_PUBLISHER)
        try:
            self._compare(name, arch, digest, origin, hint)
        except http.Unavailable as error:
            if not error.is_missing:
                raise
            raise self._refusal(name, f"{origin} has no such digest, and {digest} for {arch}", hint) from None
        return True

    def confirm_locked(self, name: str, arch: str, digest: str, file: Path, *, may_ask: bool) -> None:
        """Compare an entry that may be older than the pin. If the index cannot be read, the entry counts."""
        is_due = name in self.pins and (name, arch) not in self._compared
        if is_due and (may_ask or self._cached(self.pins[name])):
            hint = "remove its entry from that file, and run the same command again"
            with contextlib.suppress(http.Unavailable):
                self._compare(name, arch, digest, f"the lock file {file}", hint)

    def _compare(self, name: str, arch: str, digest: str, origin: str, hint: str) -> None:
        self._compared.add((name, arch))
        if digest != self.pins[name] and digest != self._listed(name, arch):
            raise self._refusal(name, f"{origin} has {digest} for {arch}, which is not a part of it", hint)

    def _refusal(self, name: str, why: str, hint: str) -> errors.KubebootError:
        message = f"{name} does not match {self.pins[name]}, which its chart pins: {why}"
        return http.invalid_artifact(message, f"{hint}; {_OWN_BUILD}")

    def _listed(self, name: str, arch: str) -> str | None:
        """Return the manifest that the pinned index has for this architecture."""
        if not (data := self._cached(self.pins[name])):
            self.cache.put(data := self.registries.document(name, self.pins[name]))
        try:
            return oci.select_platform(oci.parse_object(data), arch)
        except (http.DownloadError, *oci.UNREADABLE):
            return None

    def _cached(self, digest: str) -> bytes:
        sha256 = digest.removeprefix("sha256:")
        data = self.cache.path(sha256).read_bytes() if self.cache.has(sha256) else b""
        return data if oci.digest(data) == digest else b""
