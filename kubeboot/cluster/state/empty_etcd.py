"""Recognizes an API server whose etcd has started again without its data.

On a machine that version 1.3 or older set up, the kubelet does that by itself if only etcd's subdirectory
`member` is deleted. The API is then ready, and lacks the cluster's settings like an unfinished creation.
"""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.cluster.state import advice
from kubeboot.engine import journal
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import ApiView

_KINDS = {"ConfigMap": "v1", "ServiceAccount": "v1", "ClusterRoleBinding": "rbac.authorization.k8s.io/v1"}


def require_none(host: HostView, api: ApiView) -> None:
    """Raise if this control plane has created objects in its cluster, and the API has none of them."""
    subjects = (subject.partition(" ") for subject in journal.read_written(host))
    created = [(kind, *name.rpartition("/")[::2]) for kind, _, name in subjects if kind in _KINDS]
    if created and not any(api.get(_KINDS[kind], kind, name, space or None) for kind, space, name in created):
        raise errors.KubebootError(
            f"the API server on {host.name} has none of the cluster's objects, so etcd has started without "
            "its data; no empty cluster is set up, and nothing was changed",
            hint="put etcd's data back, or run `sudo kubeboot etcd snapshot restore latest` on a machine "
            f"that runs etcd, or {advice.RESTORE} on empty control planes",
            reason="KB_ETCD_DATA_MISSING",
        )
