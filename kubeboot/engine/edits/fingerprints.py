"""Fingerprints of what kubeboot has written. They leave out the parts that its own timers change later."""

from __future__ import annotations

import contextlib
import fnmatch
import hashlib
import json
import re
from collections.abc import Callable

from cryptography import x509

from kubeboot.base.paths import KUBELET_PKI_DIR, KUBERNETES_DIR, PKI_DIR
from kubeboot.engine import journal
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import FIELD_MANAGER, Object

_UNTRACKED = (
    "/run/*", "/var/log/*", f"{journal.STATE_DIR}/*", f"{KUBELET_PKI_DIR}/*", "/etc/cni/net.d/*",
    f"{KUBERNETES_DIR}/load-balancer.token", f"{KUBERNETES_DIR}/etcd-data/*", "*/kubeboot-marker*",
)  # fmt: skip
"""State files, and files that the kubelet, flannel or one of kubeboot's scripts replaces or removes."""


def _certificate_names(data: bytes) -> bytes:
    """Return the parts of a certificate that a renewal preserves."""
    try:
        certificates = x509.load_pem_x509_certificates(data)
        leaf, names = certificates[0], []
        with contextlib.suppress(x509.ExtensionNotFound):
            alternatives = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            names = sorted(str(name.value) for name in alternatives)
        return "\n".join((leaf.subject.rfc4514_string(), leaf.issuer.rfc4514_string(), *names)).encode()
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension):
        return data


def _without(pattern: bytes) -> Callable[[bytes], bytes]:
    return lambda data: re.sub(pattern, b"", data, flags=re.MULTILINE)


_STABLE_PARTS: tuple[tuple[str, Callable[[bytes], bytes] | None], ...] = (
    (f"{PKI_DIR}/*ca.crt", None),
    (f"{PKI_DIR}/*.crt", _certificate_names),
    (f"{KUBERNETES_DIR}/*.conf", _without(rb"^ *client-certificate-data: .*\n")),
    (
        f"{KUBERNETES_DIR}/haproxy/haproxy.cfg",
        _without(rb"^ +(server \S+ \S+( backup)?|default-server fall 10( inter 5s)?)\n"),
    ),
)


def _stable_part(path: str) -> Callable[[bytes], bytes] | None:
    return next((part for pattern, part in _STABLE_PARTS if fnmatch.fnmatchcase(path, pattern)), None)


def is_tracked(path: str) -> bool:
    """Return whether a change to this file that kubeboot did not make counts as a manual edit."""
    return not any(fnmatch.fnmatchcase(path, pattern) for pattern in _UNTRACKED)


def of_content(path: str, data: bytes) -> str:
    """Return the fingerprint of a file with this content."""
    part = _stable_part(path)
    return hashlib.sha256(part(data) if part else data).hexdigest()


def of_file(host: HostView, path: str) -> str:
    """Return the fingerprint of an existing regular file."""
    return of_content(path, host.read(path) or b"") if _stable_part(path) else host.sha256(path) or ""


def of_object(applied: Object, live: Object) -> str:
    """Return an applied object's fingerprint. It changes when kubeboot on any machine changes the object."""
    entries = live["metadata"].get("managedFields") or ()
    times = sorted(entry.get("time", "") for entry in entries if entry.get("manager") == FIELD_MANAGER)
    return hashlib.sha256(json.dumps([applied, times], sort_keys=True, default=str).encode()).hexdigest()
