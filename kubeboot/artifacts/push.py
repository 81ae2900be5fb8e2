"""Pushes a bundle to a registry: images under their own names below a prefix, binaries as an artifact.

The result is a mirror: `artifacts.mirrors: {https://registry.k8s.io: [https://registry.example/k8s]}`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar
from urllib.parse import urljoin

from kubeboot.artifacts import http, oci
from kubeboot.artifacts.api import Image
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.download import ProgressCallbacks, ask, unavailable
from kubeboot.artifacts.http import DownloadError, invalid_artifact
from kubeboot.artifacts.mirrors import Mirrors, Reference
from kubeboot.artifacts.oci import INDEXES
from kubeboot.artifacts.registry import Registries, status_failure
from kubeboot.config import syntax

T = TypeVar("T")

BINARIES = "kubeboot-binaries"
_REFUSED = "in the registry, check that the project exists, and check its quota, tag rules and permissions"


@dataclasses.dataclass(frozen=True)
class Pushed:
    """The full names of the pushed images, and the number of blobs that were uploaded."""

    names: tuple[str, ...]
    uploaded: int


@dataclasses.dataclass(frozen=True)
class Repository:
    """A repository of the registry: its API URL and its name."""

    base: str
    name: str


class Pusher:
    """Pushes to one registry, below a prefix (`registry.example:5000/k8s`). A dry run only reads from it."""

    def __init__(
        self,
        registries: Registries,
        prefix: str,
        progress: ProgressCallbacks,
        *,
        dry_run: bool = False,
    ) -> None:
        self._dry_run = dry_run
        self._registries = registries
        self._prefix = prefix
        self._progress = progress
        self._pushed_to: dict[str, str] = {}
        self._uploaded = 0

    def push(self, bundle: Bundle) -> Pushed:
        """Push a verified bundle: blobs first, then their manifests."""
        catalog = bundle.catalog()
        for image in catalog.images:
            _require_pushable(image)
        pushed: list[str] = []
        for image in catalog.images:
            entry = next(manifest for manifest in bundle.manifests() if manifest.digest == image.digest)
            for repository, tag in repositories_and_tags(image.name):
                pushed.append(self._push_image(bundle, entry, repository, tag, catalog.arch))
        tag = f"{catalog.kubernetes_version}-{catalog.arch}"
        for entry in bundle.manifests():
            if entry.artifact_type == oci.BINARIES:
                pushed.append(self._push_image(bundle, entry, BINARIES, tag, ""))
        return Pushed(tuple(pushed), self._uploaded)

    def _push_image(self, bundle: Bundle, entry: oci.Descriptor, repository: str, tag: str, arch: str) -> str:
        target = self._repository(repository)
        for blob in bundle.config_and_layers(entry):
            self._with_retries(target, functools.partial(self._push_blob, bundle, blob, target))
        data = b"".join(bundle.blob(entry.digest))
        push_manifest = functools.partial(self._push_manifest, target)
        self._with_retries(target, functools.partial(push_manifest, entry.digest, entry.media_type, data))
        if arch and tag != entry.digest:
            index = self._with_retries(
                target, functools.partial(self._merged_index, target, tag, entry, arch)
            )
            self._with_retries(target, functools.partial(push_manifest, tag, oci.INDEX, index))
        else:
            self._with_retries(target, functools.partial(push_manifest, tag, entry.media_type, data))
        if not self._dry_run:
            self._progress.on_message(f"pushed {target.name}:{tag}")
        return f"{target.name}:{tag}"

    def _repository(self, repository: str) -> Repository:
        name = f"{self._prefix.rpartition('://')[2]}/{repository}"
        api = Mirrors().repositories(Reference.parse(f"{name}:any"))[0]
        uses_http = self._prefix.startswith("http://")
        return Repository(api.replace("https://", "http://", 1) if uses_http else api, name)

    def _with_retries(self, target: Repository, request: Callable[[], T]) -> T:
        try:
            return ask(target.base, lambda _: request())
        except DownloadError as failure:
            raise unavailable(target.name, [(target.base, failure)], done="pushed") from None

    def _push_blob(self, bundle: Bundle, blob: oci.Descriptor, target: Repository) -> None:
        with self._registries.open(f"{target.base}/blobs/{blob.digest}", {}, "HEAD") as reply:
            if reply.status == 200:
                self._pushed_to[blob.digest] = target.base
                return
        if self._dry_run:
            self._uploaded += blob.digest not in self._pushed_to
        elif (upload_url := self._start_upload(blob, target)) is not None:
            self._upload(bundle, blob, upload_url)
            self._uploaded += 1
        self._pushed_to[blob.digest] = target.base

    def _start_upload(self, blob: oci.Descriptor, target: Repository) -> str | None:
        """Return the upload URL; None when the registry has mounted the blob from another repository."""
        url = f"{target.base}/blobs/uploads/"
        if (other_base := self._pushed_to.get(blob.digest)) is not None:
            with contextlib.suppress(DownloadError):  # the login may not allow reading there
                return self._post(f"{url}?mount={blob.digest}&from={other_base.partition('/v2/')[2]}")
        return self._post(url)

    def _post(self, url: str) -> str | None:
        with self._registries.open(url, {"Content-Length": "0"}, "POST") as reply:
            if reply.status == 201:
                return None
            if reply.status != 202 or "location" not in reply.headers:
                raise _response_failure(reply)
            return urljoin(reply.url, reply.headers["location"])

    def _upload(self, bundle: Bundle, blob: oci.Descriptor, upload_url: str) -> None:
        url = f"{upload_url}{'&' if '?' in upload_url else '?'}digest={blob.digest}"
        headers = {"Content-Length": str(blob.size), "Content-Type": "application/octet-stream"}
        body = functools.partial(self._blob_chunks, bundle, blob)
        with self._registries.open(url, headers, "PUT", body) as reply:
            if reply.status != 201:
                raise _response_failure(reply)

    def _blob_chunks(self, bundle: Bundle, blob: oci.Descriptor) -> Iterator[bytes]:
        done = 0
        for chunk in bundle.blob(blob.digest):
            yield chunk
            done += len(chunk)
            self._progress.on_progress(blob.digest, done, blob.size)

    def _push_manifest(self, target: Repository, reference: str, media_type: str, data: bytes) -> None:
        if self._dry_run:
            return
        headers = {"Content-Type": media_type, "Content-Length": str(len(data))}
        with self._registries.open(f"{target.base}/manifests/{reference}", headers, "PUT", data) as reply:
            if reply.status != 201:
                raise _response_failure(reply)

    def _merged_index(self, target: Repository, tag: str, entry: oci.Descriptor, arch: str) -> bytes:
        """Return the tag's new index: its manifests for other architectures, and this one."""
        others = [
            manifest
            for manifest in self._tagged_manifests(target, tag)
            if manifest.get("platform") != _platform(arch)
        ]
        added = oci.Descriptor(entry.media_type, entry.digest, entry.size).json() | {
            "platform": _platform(arch)
        }
        return oci.dumps({"schemaVersion": 2, "mediaType": oci.INDEX, "manifests": [*others, added]})

    def _tagged_manifests(self, target: Repository, tag: str) -> list[Mapping[str, Any]]:
        index = self._registries.read_tag(target.base, tag)
        return list(index.get("manifests", [])) if index.get("mediaType") in INDEXES else []


def _require_pushable(image: Image) -> None:
    """Raise ConfigInvalid for a multi-architecture digest: a bundle has only one architecture's manifest."""
    digest = Reference.parse(image.name).tag
    if digest.startswith("sha256:") and digest != image.digest:
        raise invalid_artifact(
            f"{image.name} cannot be pushed: its digest covers all architectures, but a bundle has only one",
            "refer to the image by its tag only in addon.yaml, and create the bundle again",
        )


def _platform(arch: str) -> dict[str, str]:
    return {"os": "linux", "architecture": arch}


def _response_failure(reply: http.Response) -> DownloadError:
    failure = status_failure(reply)
    if failure is None:
        return DownloadError(f"returned status {reply.status}, which is not expected for this request")
    if reply.status < 500 and not failure.hint:
        failure.hint = _REFUSED
    return failure


def repositories_and_tags(image: str) -> tuple[tuple[str, str], ...]:
    """(repository, tag) of an image below a prefix; CoreDNS also where kubeadm's imageRepository has it."""
    reference = Reference.parse(image)
    full_path = reference.repository
    return tuple(
        (repository, reference.tag)
        for repository in dict.fromkeys((full_path, full_path.removeprefix("coredns/")))
    )


def prefix_problem(text: str) -> str | None:
    """Return what is wrong with the `registry/prefix` to push a bundle to, or None."""
    return syntax.check_repository(text.removeprefix("http://").removeprefix("https://"))[0]
