"""A custom certificatesDir, such as kubespray's /etc/kubernetes/ssl, that /etc/kubernetes/pki links to.

The files stay where they are. kubeboot uses them through the link, so new machines need no such directory.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator

from kubeboot.base import yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.host.api import HostView
from kubeboot.preflight.model import Finding

_VOLUME = "former-certificates-dir"


def find(host: HostView) -> str | None:
    """Return the custom directory, or None if the standard directory is not a symbolic link."""
    stat = host.stat(PKI_DIR)
    if stat is None or not stat.target:
        return None
    return posixpath.normpath(posixpath.join(posixpath.dirname(PKI_DIR), stat.target))


def with_usual_paths(data: bytes, directory: str | None) -> bytes:
    """Rewrite the paths under that directory in a document so that they go through the link."""
    if directory is None:
        return data
    return re.sub(rb"(?<![\w./-])%b(?![\w.-])" % re.escape(directory.encode()), PKI_DIR.encode(), data)


def as_usual_manifest(manifest: bytes, directory: str | None) -> bytes:
    """Rewrite a static pod's paths, but keep its mount, which a webhook's kubeconfig may refer to."""
    usual = with_usual_paths(manifest, directory)
    if usual == manifest:
        return manifest
    try:
        pod = yaml_text.load_untrusted(usual)
        containers = pod["spec"]["containers"]
        for container in containers:
            mounts = container.get("volumeMounts") or []
            shared = [each for each in mounts if each["mountPath"] == PKI_DIR]
            mounts += [{**each, "name": _VOLUME, "mountPath": directory} for each in shared]
        if any(mount["name"] == _VOLUME for each in containers for mount in each.get("volumeMounts") or ()):
            source = {"path": PKI_DIR, "type": "DirectoryOrCreate"}
            pod["spec"]["volumes"].append({"name": _VOLUME, "hostPath": source})
    except (ValueError, LookupError, TypeError, AttributeError):
        return manifest  # Its reader reports that it is damaged.
    return yaml_text.dump(pod).encode()


def describe(host: HostView) -> Iterator[Finding]:
    """Report the change of paths, which the comparison does not see."""
    if directory := find(host):
        yield Finding(
            "CertificatesDir",
            f"the certificates stay in {directory}; kubeboot will use them through the link {PKI_DIR}",
            "no action is needed, but do not remove that link",
            "warning",
        )
