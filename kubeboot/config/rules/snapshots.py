"""Rules for scheduled etcd snapshots and defragmentation."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from urllib.parse import urlsplit

from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR
from kubeboot.config import cron, syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.spec import ClusterSpec, ObjectStore, Snapshots

_SECTION: FieldPath = ("etcd", "snapshots")
_S3: FieldPath = (*_SECTION, "s3")
_PLAIN_PATH = re.compile(r"/[\w./@+-]+", re.ASCII)
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_REGION = re.compile(r"[a-z0-9-]{1,64}")
_FOLDER = re.compile(r"(?:[\w-][\w.-]*(?:/[\w-][\w.-]*)*)?", re.ASCII)
_EMPTIED = ("/var/lib/kubeboot", KUBERNETES_DIR, KUBELET_DIR, "/run", "/tmp", "/var/tmp")  # noqa: S108


def _schedule(spec: ClusterSpec) -> Iterator[Problem]:
    schedules = {
        "snapshots": spec.etcd.snapshots.schedule,
        "defragmentation": spec.etcd.defragmentation.schedule,
    }
    for section, text in schedules.items():
        try:
            cron.parse(text)
        except ValueError as wrong:
            fix = "write it like `0 */12 * * *`: minute, hour, day, month, weekday"
            yield Problem(("etcd", section, "schedule"), f"`{text}` {wrong}", fix)


def _recipients(spec: ClusterSpec) -> Iterator[Problem]:
    for index, key in enumerate(spec.etcd.snapshots.recipients):
        from kubeboot.pki import age  # most runs never need the library

        if wrong := age.check_recipient(key):
            fix = "`age-keygen -y FILE` prints the public key of an identity"
            yield Problem((*_SECTION, "recipients", index), wrong, fix)


def _directory(spec: ClusterSpec) -> Iterator[Problem]:
    path, directory = (*_SECTION, "directory"), spec.etcd.snapshots.directory
    if wrong := syntax.check_absolute_path(directory):
        yield Problem(path, f"`{directory}` {wrong}")
    elif not _PLAIN_PATH.fullmatch(directory):
        yield Problem(path, f"`{directory}` has characters other than letters, digits and `_./@+-`")
    if directory == Snapshots().directory:
        return
    for emptied in (spec.etcd.data_dir.rstrip("/"), *_EMPTIED):
        if emptied and f"{directory}/".startswith(f"{emptied}/"):
            message = f"`{directory}` is in {emptied}, which a reset or a reboot empties"
            yield Problem(path, message, "use a dedicated directory, like /var/lib/etcd-snapshots")


def _command(spec: ClusterSpec) -> Iterator[Problem]:
    path, command = (*_SECTION, "command"), spec.etcd.snapshots.command
    if command and not re.search(r"\$(?:1|\{1|@|\*)", command):
        fix = 'write it like `rclone copy "$1" backup:etcd`'
        yield Problem(path, 'does not use the path of the snapshot, `"$1"`', fix)
    if not command.isprintable():
        yield Problem(path, "has a line break or a control character", "put it into a script")


def _server(spec: ClusterSpec) -> Iterator[Problem]:
    store = spec.etcd.snapshots.s3
    if store is None:
        return
    if wrong := _check_endpoint(store.endpoint):
        shown = store.endpoint.rpartition("@")[2]
        yield Problem((*_S3, "endpoint"), f"`{shown}` {wrong}", "write it like https://s3.example.org:9000")
    for field, text in (("caFile", store.ca_file), ("credentialsFile", store.credentials_file)):
        if text is not None and (wrong := syntax.check_absolute_path(text)):
            yield Problem((*_S3, field), f"`{text}` {wrong}")
    yield from _names(store)


def _names(store: ObjectStore) -> Iterator[Problem]:
    if not _BUCKET.fullmatch(store.bucket):
        yield Problem((*_S3, "bucket"), f"`{store.bucket}` is not a valid bucket name")
    if not _REGION.fullmatch(store.region):
        yield Problem((*_S3, "region"), f"`{store.region}` is not a region", "write it like eu-central-1")
    if not _FOLDER.fullmatch(store.folder):
        fix = "write it like clusters/prod, with letters, digits and `_.-`"
        yield Problem((*_S3, "folder"), f"`{store.folder}` is not a valid object key prefix", fix)


def _check_endpoint(text: str) -> str | None:
    try:
        parts = urlsplit(text)
        syntax.split_endpoint(parts.netloc.rpartition("@")[2], 443)
    except ValueError as wrong:
        return f"is not a URL: {wrong}"
    if parts.username is not None or parts.password is not None:
        return "contains a password; put it into credentialsFile"
    if parts.scheme != "https":
        return "is not an https URL: snapshots contain the cluster's Secrets"
    return (
        "must consist of only a host and a port"
        if parts.path.strip("/") or parts.query or parts.fragment
        else None
    )


SNAPSHOT_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _schedule,
    _recipients,
    _directory,
    _command,
    _server,
)
