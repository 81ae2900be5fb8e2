"""The kubelet's client certificate, in the layout of the kubelet's own certificate store.

The store has a symlink `kubelet-client-current.pem` to a file with the certificate and key. To rotate them,
the kubelet writes a new file and moves the link. Any valid certificate behind the link is accepted.
kubeboot's own file has a fixed name, so that the next run finds it if a run is killed before linking it.
"""

from __future__ import annotations

import base64
import dataclasses
import hashlib
import posixpath
from collections.abc import Callable, Sequence
from typing import Any

from kubeboot.base import clocks, errors
from kubeboot.base.paths import KUBELET_PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.credentials import certificates
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import object_status
from kubeboot.pki import build, inspect, pem, profiles
from kubeboot.steps import files
from kubeboot.steps.restarts import KUBELET_UNIT
from kubeboot.steps.units import undo_unit

CURRENT_LINK = f"{KUBELET_PKI_DIR}/kubelet-client-current.pem"
SERVER_LINK = f"{KUBELET_PKI_DIR}/kubelet-server-current.pem"
"""A worker's serving certificate, which its kubelet requests and renews itself."""
OWN_FILE = f"{KUBELET_PKI_DIR}/kubelet-client-kubeboot.pem"


@dataclasses.dataclass(frozen=True)
class ClientIdentity:
    """The subject and the CA (certificates in PEM) that the kubelet's certificate must have."""

    profile: profiles.Profile
    authority: bytes
    clock: clocks.Clock

    def problems(self, data: bytes) -> tuple[str, ...]:
        """Return the problems of a certificate and key file. Renewal is left to the kubelet."""
        return inspect.problems(data, data, self.profile, self.authority, at=self.clock())

    def find_certificate(self, view: View) -> bytes | None:
        """Return the valid certificate with its key on this machine, if there is one."""
        files = (view.host.read(path) for path in (CURRENT_LINK, OWN_FILE))
        return next((data for data in files if data is not None and not self.problems(data)), None)

    def check(self, view: View) -> Check:
        """Check that a kubelet that starts now would have a valid certificate."""
        link, data = view.host.stat(CURRENT_LINK), view.host.read(CURRENT_LINK)
        name = posixpath.basename(CURRENT_LINK)
        if link is None:
            return Drift(f"create {CURRENT_LINK}")
        if data is None:
            return Drift(f"{name} is a link to a file that does not exist", "change")
        if link.target is None:
            return Drift(f"{name} is a regular file, but the kubelet needs a symlink", "change")
        problems = self.problems(data)
        if problems:
            return Drift(f"{name} {' and '.join(problems)}", "change")
        return certificates.check_permissions(view, _target(link.target))


def ensure_certificate(target: Target, identity: ClientIdentity, make: Callable[[], bytes]) -> None:
    """Keep a valid certificate behind the link; else store an existing one, or the result of `make`."""
    link = target.host.stat(CURRENT_LINK)
    if link and link.target and not identity.problems(target.host.read(CURRENT_LINK) or b""):
        protect(target)
    else:
        store_certificate(target, identity.find_certificate(target.view) or make())


def store_certificate(target: Target, data: bytes) -> None:
    """Write certificate and key, then move the link; both are atomic."""
    stop_kubelet(target)
    if target.host.read(OWN_FILE) != data:
        target.host.write(OWN_FILE, data, certificates.KEY_MODE)
    target.host.symlink(CURRENT_LINK, OWN_FILE)
    protect(target)


def stop_kubelet(target: Target) -> None:
    """Stop a running kubelet, which would keep its old certificate. It is started later."""
    if target.host.unit(KUBELET_UNIT).active == "active":
        target.host.stop(KUBELET_UNIT)


def undo_stop(view: View) -> Sequence[Undo]:
    """Return the undo records for `stop_kubelet`."""
    return undo_unit(view, KUBELET_UNIT) if view.host.unit(KUBELET_UNIT).active == "active" else ()


def protect(do: Target) -> None:
    """Make the file behind the link readable only by root."""
    link = do.host.stat(CURRENT_LINK)
    target = _target(link.target) if link and link.target else CURRENT_LINK
    if certificates.permission_problem(do.view, target, certificates.KEY_MODE):
        do.host.chmod(target, certificates.KEY_MODE)


def undo(view: View) -> tuple[Undo, ...]:
    """Return the undo records for a new certificate and for corrected permissions."""
    link = view.host.stat(CURRENT_LINK)
    target = _target(link.target) if link and link.target else OWN_FILE
    modes = () if target == OWN_FILE else certificates.undo_mode(view, target, certificates.KEY_MODE)
    return (*undo_stop(view), *files.undo_path(view, OWN_FILE), *files.undo_path(view, CURRENT_LINK), *modes)


def _target(text: str) -> str:
    return posixpath.join(KUBELET_PKI_DIR, text)


class EnsureKubeletCertificate(Step):
    """The kubelet's client certificate on a control plane, signed by the CA on the machine."""

    profile: profiles.Profile
    days: int
    algorithm: str = "ECDSA-P256"
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    def check(self, view: View, values: Values) -> Check:
        signer = values.get(certificates.CA)
        if signer is not None:
            return ClientIdentity(self.profile, signer.reveal().certificate, self.clock).check(view)
        if view.host.stat(CURRENT_LINK) is None:
            return Drift(f"create {CURRENT_LINK}")
        return Later("the cluster CA")

    def undo(self, view: View) -> Sequence[Undo]:
        return undo(view)

    def apply(self, target: Target, values: Values) -> None:
        signer = values.need(certificates.CA).reveal()
        ensure_certificate(
            target, ClientIdentity(self.profile, signer.certificate, self.clock), lambda: self._sign(signer)
        )

    def _sign(self, signer: build.KeyPair) -> bytes:
        key = build.new_key(self.algorithm)
        signed = build.certificate(self.profile, key.public_key(), signer, days=self.days, at=self.clock())
        return signed + pem.encode_key(key)


# The kubelet's CertificateSigningRequest, and its status.

API = ("certificates.k8s.io/v1", "CertificateSigningRequest")
SIGNER = "kubernetes.io/kube-apiserver-client-kubelet"
LONGEST = 2**31 - 1
"""The maximum of the field expirationSeconds, which has 32 bits. The signer may choose a shorter time."""
USAGES = ("digital signature", "client auth")


def request_name(profile: profiles.Profile, key: pem.PrivateKey) -> str:
    """Return the name of the CSR, which is derived from the key and the subject."""
    subject = "\n".join((profile.common_name, *profile.organizations)).encode()
    return "node-csr-" + hashlib.sha256(subject + pem.spki(key.public_key())).hexdigest()[:40]


def signing_request(profile: profiles.Profile, key: pem.PrivateKey, days: int) -> dict[str, Any]:
    """Return the CertificateSigningRequest, which kube-controller-manager approves automatically."""
    return client_request(request_name(profile, key), SIGNER, profile, key, days * 86400)


def client_request(
    name: str, signer: str, profile: profiles.Profile, key: pem.PrivateKey, seconds: int
) -> dict[str, Any]:
    """Return a CertificateSigningRequest for a client certificate."""
    return {
        "apiVersion": API[0],
        "kind": API[1],
        "metadata": {"name": name},
        "spec": {
            "request": base64.b64encode(build.request(profile, key)).decode(),
            "signerName": signer,
            "usages": list(USAGES),
            "expirationSeconds": min(seconds, LONGEST),
        },
    }


def refusal_reason(csr: Object) -> str | None:
    """Return why the CSR was denied or failed, or None if it was not."""
    for condition in object_status.conditions(csr):
        if condition.get("type") in ("Denied", "Failed"):
            return f"{condition['type'].lower()}: {condition.get('message') or condition.get('reason', '')}"
    return None


def issued_certificate(csr: Object) -> bytes | None:
    """Return the issued certificate, once there is one."""
    text = csr.get("status", {}).get("certificate")
    return base64.b64decode(text) if text else None


# A worker's kubelet certificate: requested with the join token, signed by the cluster.
#
# It takes two steps, with the engine's wait between them. The private key is written before the request is
# created, and the request's name is derived from the key, so a run can resume after an interruption.

KEY = f"{KUBELET_PKI_DIR}/kubelet-client.key.tmp"
"""The kubelet itself keeps its key at the same path while it waits."""
DEADLINE = 60.0
"""Seconds to wait for the cluster to sign the certificate."""


def _pending(profile: profiles.Profile, view: View) -> Object | None:
    """Return the CSR for the key on this machine."""
    key = certificates.load_key(view.host.read(KEY))
    return view.api.get(*API, request_name(profile, key)) if key else None


@dataclasses.dataclass(frozen=True)
class Issued:
    """The cluster has signed the kubelet's certificate."""

    identity: ClientIdentity
    sentence: str = "the cluster to sign the kubelet's certificate"
    deadline: float = DEADLINE

    def unmet_reason(self, view: View, values: Values) -> str | None:
        if self.identity.find_certificate(view):
            return None
        csr = _pending(self.identity.profile, view)
        if csr is None:
            return "the certificate signing request no longer exists"
        if refused := refusal_reason(csr):
            raise errors.KubebootError(
                f"the cluster refused to sign the kubelet's certificate: {refused}",
                hint="run the same command again to create a new certificate signing request",
                reason="KB_CSR_REFUSED",
            )
        approved = any(condition.get("type") == "Approved" for condition in object_status.conditions(csr))
        return (
            None
            if issued_certificate(csr)
            else "the certificate signing request is approved but not signed yet"
            if approved
            else "the certificate signing request is not approved yet"
        )

    def explain(self, view: View) -> str:
        key = certificates.load_key(view.host.read(KEY))
        name = request_name(self.identity.profile, key) if key else ""
        return (
            f"on a control plane, `kubectl get csr {arg(name)}` shows the request and "
            f"`kubectl certificate approve {arg(name)}` approves it; "
            "kube-controller-manager normally approves and signs it"
        )


class RequestCertificate(Step):
    """The kubelet has a certificate, or has requested one."""

    identity: ClientIdentity = dataclasses.field(repr=False)
    days: int
    algorithm: str = "ECDSA-P256"

    def check(self, view: View, values: Values) -> Check:
        if self.identity.find_certificate(view):
            return Ok()
        if view.host.read(KEY) is None:
            return Drift("request the kubelet's certificate")
        csr = _pending(self.identity.profile, view)
        if csr is None:
            return Drift("request the kubelet's certificate again: the request no longer exists")
        reason = refusal_reason(csr)
        return (
            Drift(f"request the kubelet's certificate again: the last request was {reason}", "change")
            if reason
            else Ok()
        )

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, KEY)

    def apply(self, target: Target, values: Values) -> None:
        profile = self.identity.profile
        csr = _pending(profile, target.view)
        if csr is not None and refusal_reason(csr):
            target.host.remove(KEY)
            csr = None
        key = certificates.ensure_key(target, KEY, self.algorithm)
        if csr is None:
            target.api.create(signing_request(profile, key, self.days))


class EnsureKubeletCertificateByToken(Step):
    """The issued certificate and its key are in the kubelet's certificate store."""

    identity: ClientIdentity = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        store_check = self.identity.check(view)
        if isinstance(store_check, Ok) and view.host.stat(KEY) is not None:
            return Drift("remove the temporary copy of the kubelet's key", "remove")
        return store_check

    def undo(self, view: View) -> Sequence[Undo]:
        return undo(view)

    def apply(self, target: Target, values: Values) -> None:
        ensure_certificate(target, self.identity, lambda: self._issued(target))
        target.host.remove(KEY)

    def _issued(self, target: Target) -> bytes:
        csr = _pending(self.identity.profile, target.view)
        issued = issued_certificate(csr) if csr else None
        key = target.host.read(KEY)
        if issued is None or key is None:
            raise errors.KubebootError(
                "the kubelet's certificate has not been issued",
                hint="run the same command again",
                reason="KB_CSR",
            )
        problems = self.identity.problems(issued + key)
        if problems:
            raise errors.KubebootError(
                f"the certificate that the cluster issued {' and '.join(problems)}",
                hint="check its signer with `kubectl get csr`, then run the same command again",
                reason="KB_CSR",
            )
        return issued + key


def worker_steps(
    spec: ClusterSpec, node: NodeSettings, authority: bytes, clock: clocks.Clock = clocks.utc_now
) -> tuple[Step, ...]:
    """Return the steps for a worker's certificate. `authority` is the cluster's CA certificate (PEM)."""
    identity = ClientIdentity(profiles.kubelet_profile(node.name), authority, clock)
    request_step = RequestCertificate(
        id="kubelet/certificate-request",
        title="Request the kubelet's client certificate",
        on=node.name,
        settle=Issued(identity),
        identity=identity,
        days=spec.certificates.validity_days,
        algorithm=spec.certificates.algorithm,
    )
    store_step = EnsureKubeletCertificateByToken(
        id="kubelet/client-certificate",
        title="Store the kubelet's client certificate",
        on=node.name,
        requires=frozenset({request_step.id}),
        identity=identity,
    )
    return (request_step, store_step)
