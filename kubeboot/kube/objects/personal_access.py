"""The RBAC bindings of personal kubeconfigs, which are also their only record.

Kubernetes cannot revoke a certificate. Each kubeconfig therefore has no group, and a user name that is never
used again, so that it loses its rights for good with the bindings of that name.
"""

from __future__ import annotations

import dataclasses
import datetime
import functools
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Literal

from cryptography import x509

from kubeboot.host import batch_reads
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiView, Object, describe_object
from kubeboot.kube.objects.names import shortened
from kubeboot.pki import inspect, pem

MAX_NAME = 46
"""The user name must fit into the 64 characters of a certificate's common name."""
NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._@+-]{{0,{MAX_NAME - 1}}}")
USER = re.compile(rf"kubeboot:({NAME.pattern}):([0-9a-f]{{8}})")
CERTIFICATE = "kubeboot.io/certificate"
"""The annotation with the client certificate, which has the expiry and the issuer."""

State = Literal["valid", "expired", "untrusted", "unknown"]


@dataclasses.dataclass(frozen=True, order=True)
class Holder:
    """One kubeconfig of the person `name`."""

    name: str
    serial: str

    @property
    def id(self) -> str:
        return f"{self.name}:{self.serial}"

    @property
    def user(self) -> str:
        """The user name in Kubernetes, which is also the name of kubeboot's binding."""
        return f"kubeboot:{self.id}"

    def matches(self, text: str) -> bool:
        return text in (self.name, self.id, self.user)


@dataclasses.dataclass(frozen=True)
class Grant:
    """A binding that names a holder. `chain` is empty if kubeboot's own binding no longer has it."""

    holder: Holder
    binding: Object
    chain: tuple[x509.Certificate, ...] = ()

    @property
    def role(self) -> str:
        return str(self.binding["roleRef"]["name"])

    @property
    def namespace(self) -> str | None:
        return self.binding["metadata"].get("namespace") or None

    @property
    def is_own(self) -> bool:
        return bool(self.binding["metadata"]["name"] == self.holder.user)

    @property
    def expires(self) -> datetime.datetime | None:
        return self.chain[0].not_valid_after_utc if self.chain else None

    @property
    def rights(self) -> str:
        """`the role edit in the namespace shop`."""
        scope = f"the namespace {self.namespace}" if self.namespace else "the whole cluster"
        source = "" if self.is_own else f" (from {describe_object(self.binding)})"
        return f"the role {self.role} in {scope}{source}"

    def state(self, authorities: Sequence[x509.Certificate], at: datetime.datetime) -> State:
        """Return whether API servers with these client CAs accept the certificate."""
        if self.expires and self.expires <= at:
            return "expired"
        if not (self.chain and authorities):
            return "unknown"
        is_trusted = any(inspect.is_signed_by(each, ca) for each in self.chain for ca in authorities)
        return "valid" if is_trusted else "untrusted"


def parse_user(user: str) -> Holder | None:
    """Return the holder with this user name, or None if it is not that of a personal kubeconfig."""
    found = USER.fullmatch(user)
    return Holder(*found.groups()) if found else None


def parse_certificates(text: str) -> tuple[x509.Certificate, ...]:
    """Return the certificates in a text that others can edit, or none if it is damaged."""
    try:
        return pem.certificates(text.encode())
    except (ValueError, x509.InvalidVersion):
        return ()


def new_grant(holder: Holder, role_kind: str, role: str, namespace: str | None) -> Grant:
    """Return the grant of a role in one namespace, or in the whole cluster."""
    kind = "ClusterRoleBinding" if namespace is None else "RoleBinding"
    return Grant(holder, rbac.binding(kind, holder.user, role_kind, role, [("User", holder.user)], namespace))


def create(api: Api, grant: Grant, certificate: bytes) -> Grant:
    """Create the binding, and record the holder's certificate in it."""
    metadata = {**grant.binding["metadata"], "annotations": {CERTIFICATE: certificate.decode()}}
    binding = api.create({**grant.binding, "metadata": metadata})
    return Grant(grant.holder, binding, pem.certificates(certificate))


def list_all(api: ApiView) -> tuple[Grant, ...]:
    """Return all grants, whoever created the binding. For each holder, kubeboot's own comes first."""

    def read(kind: str) -> Sequence[tuple[Grant, ...]]:
        return api.list(rbac.API_VERSION, kind, keep=lambda binding: tuple(_grants(binding)))

    lists = (functools.partial(read, kind) for kind in ("ClusterRoleBinding", "RoleBinding"))
    grants = [grant for each in batch_reads.read_together(lists) for found in each for grant in found]
    chains = {
        grant.holder: parse_certificates(text)
        for grant in grants
        if grant.is_own and (text := grant.binding["metadata"].get("annotations", {}).get(CERTIFICATE))
    }
    grants.sort(key=lambda grant: (grant.holder, not grant.is_own))
    return tuple(dataclasses.replace(grant, chain=chains.get(grant.holder, ())) for grant in grants)


def _grants(binding: Object) -> Iterator[Grant]:
    for subject in binding.get("subjects") or ():
        if holder := _holder(subject):
            yield Grant(holder, binding)


def _holder(subject: Object) -> Holder | None:
    return parse_user(subject["name"]) if subject["kind"] == "User" else None


def client_authorities(api: ApiView) -> tuple[x509.Certificate, ...]:
    """Return the CAs whose client certificates the API servers accept."""
    published = api.get("v1", "ConfigMap", "extension-apiserver-authentication", rbac.KUBE_SYSTEM) or {}
    return parse_certificates(published.get("data", {}).get("client-ca-file", ""))


def revoke(api: Api, grant: Grant) -> None:
    """Delete kubeboot's own binding. Any other, or one with further subjects, loses only the holder."""
    where = (rbac.API_VERSION, grant.binding["kind"], grant.binding["metadata"]["name"])
    current = api.get(*where, grant.namespace)  # revoking another holder may have changed it
    if current is None:
        return
    others = [subject for subject in current.get("subjects") or () if _holder(subject) != grant.holder]
    if grant.is_own and not others:
        api.delete(*where, grant.namespace)
    else:
        unchanged = {"resourceVersion": current["metadata"]["resourceVersion"]}
        api.patch_merge(*where, {"metadata": unchanged, "subjects": others}, grant.namespace)


def describe(holders: Collection[Holder]) -> str:
    """`the personal kubeconfigs of alice, bob`."""
    return f"the personal kubeconfigs of {shortened(sorted({each.name for each in holders}), 10)}"
