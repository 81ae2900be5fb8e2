"""The bootstrap signer of kube-controller-manager."""

from __future__ import annotations

import base64
import hmac

from kubeboot.pki.tokens import BootstrapToken


def sign_cluster_info(content: str, token: BootstrapToken) -> str:
    """Return the detached JSON Web Signature, `header..signature`."""
    header = _encode(f'{{"alg":"HS256","kid":"{token.id}"}}'.encode())
    mac = hmac.digest(token.secret.encode(), f"{header}.{_encode(content.encode())}".encode(), "sha256")
    return f"{header}..{_encode(mac)}"


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
