"""Tells which checksums came from a mirror. Such a checksum detects damage, but not a dishonest mirror."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator

from kubeboot.artifacts import http
from kubeboot.artifacts.lock import LockData
from kubeboot.artifacts.mirrors import Mirrors, Reference
from kubeboot.artifacts.releases import Release


@dataclasses.dataclass(frozen=True)
class Publishers:
    """The projects' own servers. `originals` leads back to them from the names in `imageRepository`."""

    originals: Mirrors = dataclasses.field(default_factory=Mirrors)

    @classmethod
    def of(cls, renamed: Release, original: Release) -> Publishers:
        """Compare a release with and without `imageRepository`."""
        pairs = zip(renamed.images, original.images, strict=True)
        urls = ((Reference.parse(new.name).url, Reference.parse(old.name).url) for new, old in pairs)
        return cls(Mirrors({new: (old,) for new, old in urls if new != old}))

    def mirror_of_checksum(self, published_url: str, used_url: str) -> str:
        """Return the mirror from which a checksum file is read, or "" for its publisher."""
        return "" if used_url in self.originals.urls(published_url) else http.origin(used_url)

    def mirror_of_tag(self, name: str, used_url: str) -> str:
        """Return the mirror that resolves a tag, or "" for the publisher or a name with a digest."""
        is_publisher = used_url in self.originals.repositories(Reference.parse(name))
        return "" if is_publisher or "@" in name else http.origin(used_url)

    def trusted_mirrors(self, release: Release, lock_data: LockData, mirrors: Mirrors) -> frozenset[str]:
        """Return the mirrors that supplied the release's checksums, or would be asked for missing ones."""
        return frozenset(filter(None, self._suppliers(release, lock_data, mirrors)))

    def _suppliers(self, release: Release, lock_data: LockData, mirrors: Mirrors) -> Iterator[str]:
        for executable in (each for each in release.executables if each.url):
            entry, url = lock_data.files.get(executable.url), executable.checksums_url
            yield entry.mirror if entry else self.mirror_of_checksum(url, mirrors.urls(url)[0])
        for name in release.image_names():
            entry, url = lock_data.image(name, release.arch), mirrors.repositories(Reference.parse(name))[0]
            yield entry.mirror if entry else self.mirror_of_tag(name, url)


def warning(mirrors: Iterable[str]) -> str:
    """Return the warning about these mirrors. It is the same for all versions and architectures."""
    return (
        f"checksums come from a mirror ({', '.join(sorted(mirrors))}), which can therefore choose what runs "
        "as root; on a computer with internet access, run `kubeboot artifacts lock --from-upstream --config "
        "FILE --lock NEW_FILE`, and set artifacts.lockFile to that file; if you trust the mirror, accept the "
        "recorded checksums with `artifacts: {locked: true}`"
    )
