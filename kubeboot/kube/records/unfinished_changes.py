"""Which command may run while a change of the whole cluster, such as an upgrade, is in progress.

A command is refused if it would undo a part of the change, or set up a machine that the change would miss.
Whatever removes a machine or rescues the cluster is always allowed: the change may be unable to end
without it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import get_args

from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.kube.records.change_record import ChangeKind, ChangeRecord
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.kube.records.upgrade_record import Upgrade

_RECORDS: tuple[type[ChangeRecord], ...] = (Adoption, Upgrade, Rotation, Ipv6Addition, NetworkSwitch)
_ANY: tuple[ChangeKind, ...] = get_args(ChangeKind)

ALLOWED_DURING: Mapping[str, tuple[ChangeKind, ...]] = {
    "init": (),
    "join --control-plane": (),
    "os upgrade": (),
    "os reboot": (),
    # During a rollback the cluster's settings still name the newer version, which no kubelet may keep.
    "join": ("upgrade", "key rotation"),
    "up": ("IPv6", "network switch"),
    "plan": ("IPv6", "network switch"),
    "upgrade plan": ("upgrade",),
    "upgrade apply": ("upgrade",),
    "upgrade abort": ("upgrade", "upgrade rollback"),
    "upgrade node": ("upgrade", "upgrade rollback", "key rotation"),
    "certs rotate-ca": ("CA rotation", "key rotation"),
    "certs upload": _ANY,
    "adopt": ("adoption",),
    "reset": _ANY,
    "down": _ANY,
    "node remove": _ANY,
    "certs renew": _ANY,
    "verify": _ANY,
    "token create": _ANY,
    "token delete": _ANY,
    "access issue": _ANY,
    "access revoke": _ANY,
    "addon enable": _ANY,
    "addon disable": _ANY,
    "backup create": _ANY,
    "restore": _ANY,
    "etcd snapshot save": _ANY,
    "etcd snapshot restore": _ANY,
    "etcd recover": _ANY,
    "etcd set-aside": _ANY,
    "etcd init": _ANY,
    "etcd join": _ANY,
    "etcd remove": _ANY,
    "exec": _ANY,
    "ssh": _ANY,
    "cp": _ANY,
}
"""For each command, the unfinished changes during which it may run."""


def require_allowed(command: str, records: Iterable[ChangeRecord]) -> None:
    """Raise Occupied, with the change's reason id, if one of these changes does not allow the command."""
    allowed = ALLOWED_DURING[command]
    for record in records:
        if not record.finished and record.kind not in allowed:
            raise record.refusal()


def read(api: ApiView) -> tuple[ChangeRecord, ...]:
    """Return the cluster's changes that are in progress."""
    return decode(api.get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM))


def decode(config_map: Object | None) -> tuple[ChangeRecord, ...]:
    """Return the changes that are in progress according to ConfigMap kubeboot-config."""
    return tuple(record for record in decode_all(config_map) if not record.finished)


def decode_all(config_map: Object | None) -> tuple[ChangeRecord, ...]:
    """Return the latest record of each kind of change, finished or not."""
    return tuple(filter(None, (kind.decode(config_map) for kind in _RECORDS)))
