"""Rules for an external etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from urllib.parse import urlsplit

from kubeboot.base.paths import PKI_DIR
from kubeboot.config import syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.spec import ClusterSpec, Etcd, Snapshots

_AT: FieldPath = ("etcd", "external")
_FILES = (("caFile", "ca_file"), ("certFile", "cert_file"), ("keyFile", "key_file"))
_PKI = f"{PKI_DIR}/"
_CLUSTER_FILES = tuple(
    f"{_PKI}{name}"
    for name in ("ca.crt", "ca.key", "front-proxy-ca.crt", "front-proxy-ca.key", "sa.pub", "sa.key")
)


def _endpoints(spec: ClusterSpec) -> Iterator[Problem]:
    external = spec.etcd.external
    if external is None:
        return
    if not external.endpoints:
        yield Problem((*_AT, "endpoints"), "is empty", "add a URL like https://10.0.0.6:2379")
    for field, urls in (("endpoints", external.endpoints), ("httpEndpoints", external.http_endpoints)):
        for n, text in enumerate(urls):
            if wrong := _check_url(text):
                yield Problem((*_AT, field, n), f"`{text}` {wrong}", "write it like https://10.0.0.6:2379")
            elif text in urls[:n]:
                yield Problem((*_AT, field, n), f"`{text}` is given twice", "keep one of them")


def _check_url(text: str) -> str | None:
    try:
        parts = urlsplit(text)
        host, port = syntax.split_endpoint(parts.netloc)
    except ValueError as wrong:
        return f"is not a URL: {wrong}"
    if parts.scheme != "https":
        return "is not an https URL: without client certificates anybody could control the cluster"
    if parts.path.strip("/") or parts.query or parts.fragment:
        return "must consist of only a host and a port"
    address = syntax.parse_ip(host)
    unusable = address is not None and (address.is_unspecified or address.is_multicast)
    return "cannot be reached from other machines" if unusable else None if port else "has no port"


def _files(spec: ClusterSpec) -> Iterator[Problem]:
    external = spec.etcd.external
    if external is None:
        return
    for field, attribute in _FILES:
        path = getattr(external, attribute)
        if wrong := syntax.check_absolute_path(path):
            yield Problem((*_AT, field), f"`{path}` {wrong}")
        elif path in _CLUSTER_FILES:
            yield Problem((*_AT, field), f"`{path}` belongs to the cluster's PKI", "etcd has a separate CA")


def _unused_settings(spec: ClusterSpec) -> Iterator[Problem]:
    """Reject settings for a kubeboot-managed etcd, which have no effect on an external one.

    The control planes need the recipients, for the copy of their keys in the backups of etcd machines.
    """
    if spec.etcd.external is None:
        return
    snapshots = Snapshots(recipients=spec.etcd.snapshots.recipients)
    defaults = Etcd(external=spec.etcd.external, snapshots=snapshots)
    for name, field in Etcd.model_fields.items():
        if getattr(spec.etcd, name) != getattr(defaults, name):
            path = ("etcd", field.alias or name)
            message = "has no effect with etcd.external"
            yield Problem(path, message, "keep one of them", related_paths=(_AT,))


ETCD_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_endpoints, _files, _unused_settings)
