"""The names that cert-manager's issuer `cluster` may sign. Its admission policy is in the addon's template.

The policy checks only new and changed objects, so existing Certificates are still renewed.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from kubeboot.base.quoting import arg
from kubeboot.engine.step import CLUSTER, Check, CheckOnly, Drift, Ok, Step, Target, Undecided, View, recast
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.steps.objects import ApiStep, EnsureObject

ADDON, OPTION = "cert-manager", "names"
POLICY_OBJECTS = tuple(
    ObjectKey("admissionregistration.k8s.io/v1", kind, "kubeboot-cluster-issuer")
    for kind in ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding")
)
_GROUP = "cert-manager.io"
_ACCOUNT = "system:serviceaccount:"
_CONTROLLER = f"{_ACCOUNT}cert-manager:controller"
_LISTS = ("dnsNames", "ipAddresses", "emailAddresses", "uris")
_FIRST_LABEL = re.compile(r"^[a-z0-9_-]+(?=\.)")


def expression(names: Iterable[object]) -> str:
    """Return the list of names in the policy's language, CEL."""
    return json.dumps(sorted({_lower(str(name)) for name in names}), ensure_ascii=False)


def _lower(name: str) -> str:
    """Convert only ASCII letters, as the policy does."""
    return re.sub("[A-Z]+", lambda found: found[0].lower(), name)


@dataclasses.dataclass(frozen=True)
class _Use:
    """A Certificate or a CertificateRequest for the issuer. Only the latter has a `requester`."""

    key: ObjectKey
    names: frozenset[str]
    is_authority: bool
    requester: str

    @classmethod
    def of(cls, obj: Object) -> _Use | None:
        spec = obj.get("spec") or {}
        issuer = spec.get("issuerRef") or {}
        reference = (issuer.get("group") or _GROUP, issuer.get("kind"), issuer.get("name"))
        if reference != (_GROUP, "ClusterIssuer", "cluster"):
            return None
        names = (
            spec.get("commonName"),
            spec.get("literalSubject"),
            *(name for field in _LISTS for name in spec.get(field) or ()),
            *(other.get("utf8Value") for other in spec.get("otherNames") or ()),
        )
        found = frozenset(_lower(name) for name in names if name)
        return cls(ObjectKey.of(obj), found, bool(spec.get("isCA")), spec.get("username", ""))

    def unlisted(self, listed: Collection[str]) -> set[str]:
        """As in a certificate, a wildcard stands for one label."""
        return {
            name for name in self.names if name not in listed and _FIRST_LABEL.sub("*", name) not in listed
        }


def _read(api: ApiView, kind: str) -> list[_Use]:
    return list(filter(None, api.list(f"{_GROUP}/v1", kind, keep=_Use.of)))


def are_derived(addon: str, options: Mapping[str, Any]) -> bool:
    """Return whether this is cert-manager without a list of names."""
    return addon == ADDON and OPTION not in options


def derive(api: ApiView) -> list[str]:
    """Return the names in the issuer's Certificates, other than those of further CAs."""
    return sorted({name for use in _read(api, "Certificate") if not use.is_authority for name in use.names})


def deriving(step: Step) -> Step:
    """Make the step of the admission policy list the derived names."""
    is_policy = isinstance(step, EnsureObject) and ObjectKey.of(step.obj) == POLICY_OBJECTS[0]
    return recast(step, _EnsureDerived) if is_policy else step


class _EnsureDerived(EnsureObject):
    def _listing(self, names: Iterable[str]) -> Object:
        listed, *others = self.obj["spec"]["variables"]
        variables = [{**listed, "expression": expression(names)}, *others]
        return {**self.obj, "spec": {**self.obj["spec"], "variables": variables}}

    def _compare(self, view: View, obj: Object) -> Check:
        names = derive(view.api)
        check = super()._compare(view, self._listing(names))
        if not (names and isinstance(check, Drift)):
            return check
        warning = (
            f"the issuer `cluster` will sign only the names in its Certificates ({shortened(names)});"
            f" review the option `{OPTION}` in `kubeboot addon show {ADDON}`"
        )
        return dataclasses.replace(check, warning=warning)

    def apply(self, target: Target, values: Values) -> None:
        target.api.apply(self._listing(derive(target.api)))


class ReviewUses(ApiStep, CheckOnly):
    """No existing use of the issuer breaks its policy. `listed` is None if the names are derived."""

    listed: tuple[str, ...] | None

    def _check(self, view: View) -> Check:
        return self.decision(view.api) or Ok()

    def decision(self, api: ApiView) -> Undecided | None:
        """Return what the user must decide about such uses, if there are any."""
        certificates, requests = _read(api, "Certificate"), _read(api, "CertificateRequest")
        found = [*filter(None, (_authorities(certificates), self._unlisted(certificates), _direct(requests)))]
        if not found:
            return None
        messages, hints = zip(*found, strict=True)
        return Undecided(message=f"the issuer `cluster` {', and '.join(messages)}", hint="; ".join(hints))

    def _unlisted(self, certificates: Iterable[_Use]) -> tuple[str, str] | None:
        if self.listed is None:
            return None
        listed = set(map(_lower, self.listed))
        uses = [use for use in certificates if not use.is_authority and use.unlisted(listed)]
        if not uses:
            return None
        names = sorted({name for use in uses for name in use.unlisted(listed)})
        option = arg(f"{OPTION}={json.dumps([*self.listed, *names], ensure_ascii=False)}", own=True)
        return (
            f"still renews names that are not listed ({shortened(names)})",
            f"list the names with `kubeboot addon enable {ADDON} --set {option}`, and in your Cluster file"
            " if it has the option; or delete each Certificate and any Ingress that creates it,"
            f" {_deletion(uses)}",
        )


def _authorities(certificates: Iterable[_Use]) -> tuple[str, str] | None:
    uses = [use for use in certificates if use.is_authority]
    if not uses:
        return None
    return (
        f"still renews further CAs, which can sign any name ({shortened(str(use.key) for use in uses)})",
        f"change each CA's issuerRef to `self-signed`, or delete it, {_deletion(uses)}",
    )


def _direct(requests: Iterable[_Use]) -> tuple[str, str] | None:
    """A program will ask again, and then fail. A person's request is finished."""
    uses = [use for use in requests if use.requester.startswith(_ACCOUNT) and use.requester != _CONTROLLER]
    if not uses:
        return None
    return (
        f"now refuses the direct requests of {shortened(sorted({use.requester for use in uses}))}",
        f"give these programs another issuer, and delete each of their requests, {_deletion(uses)}",
    )


def _deletion(uses: list[_Use]) -> str:
    key = uses[0].key
    return f"as in `kubectl -n {arg(key.namespace)} delete {arg(key.kind.lower(), key.name)}`"


def review_steps(addon: str, options: Mapping[str, Any], recorded: str) -> tuple[Step, ...]:
    """Return the step that follows cert-manager's step `recorded`, and none for another addon."""
    if addon != ADDON:
        return ()
    review = ReviewUses(
        id=f"{recorded.rpartition('/')[0]}/issuer",
        title="Check the existing uses of the issuer `cluster`",
        on=CLUSTER,
        requires=frozenset({recorded}),
        listed=tuple(map(str, options[OPTION])) if OPTION in options else None,
    )
    return (review,)
