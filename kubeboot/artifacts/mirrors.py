"""Mirrors of downloads and registries."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping

from kubeboot.base import quoting

DOCKER_HUB = "docker.io"
DOCKER_HUB_API = "registry-1.docker.io"
DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
SECOND_SOURCES: Mapping[str, tuple[str, ...]] = {
    "https://docker.io/library": ("https://docker.io/library", "https://public.ecr.aws/docker/library"),
}
"""Used where no mirror is configured. Docker Hub limits anonymous pulls by address, and Docker publishes its
official images, haproxy's among them, with the same digests in a second registry."""


@dataclasses.dataclass(frozen=True)
class Reference:
    """The parts of an image's name: `registry.k8s.io`, `coredns/coredns`, `v1.14.6`."""

    host: str
    repository: str
    tag: str
    """The reference that is requested from a registry. A digest takes precedence over a tag."""

    @property
    def url(self) -> str:
        """The repository's URL, which a prefix in the table of mirrors matches."""
        return f"https://{self.host}/{self.repository}"

    @classmethod
    def parse(cls, name: str) -> Reference:
        """Parse a full name; ValueError without registry, or without tag and digest."""
        tagged, at, digest = name.partition("@")
        path, _, last = tagged.rpartition("/")
        last, _, tag = last.partition(":")
        host, _, directory = path.partition("/")
        is_complete = host and last and (DIGEST.fullmatch(digest) if at else tag)
        if not (is_complete and all(map(quoting.is_plain, filter(None, (*directory.split("/"), last, tag))))):
            raise ValueError(f"`{name}` is not a full image name: registry/repository:tag")
        if host == DOCKER_HUB and not directory:
            directory = "library"
        return cls(host, "/".join(filter(None, (directory, last))), digest or tag)


@dataclasses.dataclass(frozen=True)
class Mirrors:
    """Mirrors by URL prefix (`https://dl.k8s.io`), in order of preference.

    A server with mirrors is not used itself, unless it is one of them. An image's registry has the prefix
    `https://HOST`.
    """

    table: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)

    def urls(self, url: str) -> tuple[str, ...]:
        """Return the URLs to download a file from, first choice first."""
        return _by_table(self.table, url) or _by_table(SECOND_SOURCES, url) or (url,)

    def repositories(self, reference: Reference) -> tuple[str, ...]:
        """Return the API URLs of an image's repository, such as `https://registry.k8s.io/v2/pause`."""
        return tuple(map(registry_api_url, self.urls(reference.url)))


def _by_table(table: Mapping[str, tuple[str, ...]], url: str) -> tuple[str, ...]:
    """The URL below each mirror of its longest prefix in the table; a prefix ends at a `/` of the path."""
    prefix = max((p for p in table if f"{url}/".startswith(f"{p.rstrip('/')}/")), key=len, default=None)
    if prefix is None:
        return ()
    return tuple(mirror.rstrip("/") + url[len(prefix.rstrip("/")) :] for mirror in table[prefix])


def registry_api_url(url: str) -> str:
    """The registry API's URL of a repository or prefix: `https://r.io/pause` → `https://r.io/v2/pause`."""
    scheme, _, rest = url.partition("://")
    host, _, path = rest.partition("/")
    server = DOCKER_HUB_API if host == DOCKER_HUB else host
    api_path = path if f"{path}/".startswith("v2/") else f"v2/{path}"
    return f"{scheme}://{server}/{api_path}"
