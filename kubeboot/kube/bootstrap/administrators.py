"""The group of admin.conf's user, and the rule by which it changes.

A certificate cannot be revoked, so an operator revokes admin.conf by deleting the binding of its group. That
group is never bound again: the binding returns under the same name, with a new group. A group's name has the
time of its creation, so that a newer admin.conf proves the revocation of the group in restored data.
"""

from __future__ import annotations

import dataclasses
import re
import secrets
import time

from cryptography.x509.oid import NameOID

from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.kube.objects import configmaps
from kubeboot.pki import pem

FIRST = rbac.ADMINISTRATORS
ANNOTATION = "kubeboot.io/administrators"
"""The annotation of ConfigMap kubeboot-config with the group, if that is not the first one."""
BINDING = (rbac.API_VERSION, "ClusterRoleBinding", rbac.ADMINISTRATORS)
SETTINGS = ("v1", "ConfigMap", configmaps.KUBEBOOT, rbac.KUBE_SYSTEM)
REVOKE = f"kubectl delete clusterrolebinding {rbac.ADMINISTRATORS} --wait=false"
_LATER = re.compile(r"kubeboot:cluster-admins:([0-9]{1,20}):[0-9a-f]{8}")


def _created(group: str) -> int:
    return int(found[1]) if (found := _LATER.fullmatch(group)) else 0


def newest(*names: str) -> str:
    """Return the latest administrators' group among these names, or else the first group."""
    return max(filter(_created, names), key=lambda name: (_created(name), name), default=FIRST)


def successor(*groups: str) -> str:
    """Return a group that nobody can have a certificate for, and that is newer than these."""
    created = max(int(time.time()), _created(newest(*groups)) + 1)
    return f"kubeboot:cluster-admins:{created}:{secrets.token_hex(4)}"


def group_of(certificate: bytes) -> str:
    """Return the administrators' group in a certificate (PEM); empty if it has none, or is unreadable."""
    chain = pem.readable_certificates(certificate)
    attributes = chain[0].subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME) if chain else ()
    names = [str(each.value) for each in attributes]
    return newest(*names) if newest(*names) in names else ""


def binding(group: str) -> Object:
    """Return the ClusterRoleBinding for this group."""
    return rbac.binding(*BINDING[1:], "ClusterRole", "cluster-admin", [("Group", group)])


@dataclasses.dataclass(frozen=True)
class Record:
    """What a cluster's data says about the group."""

    bound: tuple[str, ...]
    """The groups among the binding's subjects."""
    stored: str | None = FIRST
    """The group in ConfigMap kubeboot-config; None if that does not exist."""
    is_new: bool = False
    """Whether the cluster is being created. It gets the binding before any settings."""

    @property
    def latest(self) -> str:
        return newest(self.stored or "", *self.bound)

    def choose(self, issued: str = "", kept: str = "") -> str | None:
        """Return the group to bind, or None if it was revoked and needs a successor.

        `issued` is the group of an admin.conf. `kept` is known to have been bound just before a restore.
        """
        if newest(kept, self.latest) != self.latest:
            return kept
        group = newest(issued, self.latest)
        return group if self.latest in self.bound or (self.is_new and group == FIRST) else None

    def lacks(self, group: str) -> bool:
        """Return whether a later group has yet to be bound or stored."""
        return group != FIRST and (group not in self.bound or self.stored not in (None, group))


def read(api: ApiView) -> Record:
    """Read the record."""
    return from_objects(api, api.get(*BINDING), api.get(*SETTINGS))


def from_objects(api: ApiView, live: Object | None, settings: Object | None) -> Record:
    """Return the record for a binding and settings. A cluster that is being adopted has only kubeadm's."""
    subjects = (live or {}).get("subjects") or ()
    bound = tuple(each["name"] for each in subjects if each["kind"] == "Group")
    if settings is not None:
        return Record(bound, (settings["metadata"].get("annotations") or {}).get(ANNOTATION, FIRST))
    is_new = not bound and api.get("v1", "ConfigMap", configmaps.KUBEADM, rbac.KUBE_SYSTEM) is None
    return Record(bound, None, is_new)


def establish(api: Api, issued: str = "", kept: str = "") -> str:
    """Bind and store the group that `Record.choose` asks for, and return it."""
    record = read(api)
    group = record.choose(issued, kept) or successor(record.latest, issued)
    api.apply(binding(group))
    if group != FIRST and record.stored not in (None, group):
        configmaps.annotate_settings(api, {ANNOTATION: group})
    return group
