"""Secret kubeadm-certs: files for a new control plane, encrypted with a key that is not in the cluster."""

from __future__ import annotations

import base64
import datetime
from collections.abc import Iterable, Mapping

from kubeboot.base import clocks, errors
from kubeboot.kube.bootstrap import bootstrap_tokens, rbac
from kubeboot.kube.clients.api import Api, ApiView, Object, get_if_allowed
from kubeboot.pki import sealed, tokens

NAME = "kubeadm-certs"
TTL = datetime.timedelta(hours=2)
DESCRIPTION = "Proxy for managing TTL for the kubeadm-certs secret"
_UPLOAD_AGAIN = "run `kubeboot certs upload` on a control plane to upload the certificates and get a new key"


def upload(api: Api, files: Mapping[str, bytes], key: str, clock: clocks.Clock = clocks.utc_now) -> None:
    """Encrypt and store files for two hours: the Secret is deleted with the expiring token that owns it."""
    for obj in rbac.reader_role("kubeadm:kubeadm-certs", "secrets", NAME, (rbac.BOOTSTRAPPERS,)):
        api.apply(obj)
    token = bootstrap_tokens.StoredToken(tokens.generate(), clock() + TTL, DESCRIPTION, usages=(), groups=())
    token_secret = api.apply(bootstrap_tokens.to_secret(token))
    owner = {
        "apiVersion": "v1",
        "kind": "Secret",
        "name": token_secret["metadata"]["name"],
        "uid": token_secret["metadata"]["uid"],
        "blockOwnerDeletion": True,
        "controller": True,
    }
    api.delete("v1", "Secret", NAME, rbac.KUBE_SYSTEM)
    api.apply(_secret(files, key, owner))


def _secret(files: Mapping[str, bytes], key: str, owner: Object) -> Object:
    sums = {
        _data_key(file): base64.b64encode(sealed.seal(content, key)).decode()
        for file, content in files.items()
    }
    meta = {"name": NAME, "namespace": rbac.KUBE_SYSTEM, "ownerReferences": [owner]}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": sums}


def _data_key(file: str) -> str:
    return file.replace("/", "-")


def download(api: ApiView, key: str, names: Iterable[str] = sealed.shared_files(False)) -> dict[str, bytes]:
    """Decrypt the files by name, and the encryption configuration for Secrets if it was uploaded."""
    secret = get_if_allowed(api, "v1", "Secret", NAME, rbac.KUBE_SYSTEM)
    if secret is None:
        raise errors.Unreachable(
            "the cluster has no uploaded certificates for a new control plane (they expire after two hours)",
            hint=_UPLOAD_AGAIN,
            reason="KB_NO_CERTIFICATES",
        )
    data = secret.get("data") or {}
    files = {_data_key(file): file for file in names}
    missing = [name for name in files if name not in data]
    if missing:
        raise errors.KubebootError(
            f"Secret {rbac.KUBE_SYSTEM}/{NAME} lacks {', '.join(missing)}",
            hint=_UPLOAD_AGAIN,
            reason="KB_NO_CERTIFICATES",
        )
    encryption = (
        {sealed.ENCRYPTION_CONFIG: sealed.ENCRYPTION_CONFIG} if sealed.ENCRYPTION_CONFIG in data else {}
    )
    return {
        file: sealed.unseal(base64.b64decode(data[name]), key)
        for name, file in {**files, **encryption}.items()
    }
