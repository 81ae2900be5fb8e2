"""An encrypted copy of the control planes' keys in a ConfigMap, for clusters with dedicated etcd machines.

Those machines write the scheduled backups, but do not have these keys. The copy is part of each snapshot, and
only the recipients of the backups can decrypt it.
"""

from __future__ import annotations

import base64
import io

from kubeboot.components.backup import archive, saved_files
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.steps import files, objects

STEP = "snapshots/keys"
NAME = "kubeboot-backup-keys"
_CONFIG_MAP = ("v1", "ConfigMap", NAME, KUBE_SYSTEM)
_KEYS, _DIGEST = "keys.tar.age", "digest"


def read(api: ApiView) -> bytes:
    """Return the encrypted archive, or no bytes if the cluster has none."""
    return base64.b64decode(((api.get(*_CONFIG_MAP) or {}).get("binaryData") or {}).get(_KEYS, ""))


class EnsureKeyCopy(objects.ApiStep):
    """Keeps the ConfigMap current for the files and recipients, or deletes it if there are no recipients."""

    paths: tuple[str, ...]
    recipients: tuple[str, ...]

    def _check(self, view: View) -> Check:
        stored = view.api.get(*_CONFIG_MAP)
        if not self.recipients:
            return Drift(f"delete ConfigMap {KUBE_SYSTEM}/{NAME}", "remove") if stored else Ok()
        if stored and (stored.get("data") or {}).get(_DIGEST) == self._digest(view.host):
            return Ok()
        return Drift(
            f"encrypt the keys into ConfigMap {KUBE_SYSTEM}/{NAME}", "change" if stored else "create"
        )

    def apply(self, target: Target, values: Values) -> None:
        from kubeboot.pki import age  # most runs never need the library

        if not self.recipients:
            target.api.delete(*_CONFIG_MAP)
            return
        digest, encrypted = self._digest(target.host), io.BytesIO()
        content = archive.Archive(target.host.name, saved_files.read(target.host, self.paths))
        age.encrypt(archive.write(content), encrypted, self.recipients)
        target.api.apply(
            {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": NAME, "namespace": KUBE_SYSTEM},
                "data": {_DIGEST: digest},
                "binaryData": {_KEYS: base64.b64encode(encrypted.getvalue()).decode()},
            }
        )

    def _digest(self, host: HostView) -> str:
        """Return a digest of the data that all control planes share, so that any of them can check it."""
        return files.digest(*self.recipients, *(host.sha256(path) or "" for path in self.paths))


def steps(spec: ClusterSpec, node: NodeSettings, *, api_is_ready: bool = False) -> tuple[Step, ...]:
    """Return the step if etcd does not run on the control planes."""
    if spec.etcd.external is None:
        return ()
    recipients = spec.etcd.snapshots.recipients
    step = EnsureKeyCopy(
        id=STEP,
        title="Store an encrypted copy of the keys for scheduled backups",
        on=CLUSTER,
        requires=frozenset(() if api_is_ready else (control_plane_pods.READY, "pki/")),
        paths=(*saved_files.keys(spec), *saved_files.configured(spec, node)) if recipients else (),
        recipients=recipients,
    )
    return (step,)
