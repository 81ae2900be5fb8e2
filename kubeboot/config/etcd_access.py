"""The files of `kubeboot etcd export`: one gives control planes access to etcd, the other lets a member join.

Both contain private keys: only root can read them, and commands take their path, never their content.
"""

from __future__ import annotations

import dataclasses
import datetime
import json
from collections.abc import Iterable, Mapping
from typing import Any

import pydantic

from kubeboot.base import errors, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.config import syntax
from kubeboot.config.spec import API_VERSION, ClusterSpec
from kubeboot.pki import inspect

ACCESS, INVITATION = "EtcdAccess", "EtcdInvitation"
_SHARED = ("kubernetes_version", "etcd", "certificates", "patches")
"""Fields that all dedicated etcd machines share."""
_PER_MACHINE = ("artifacts", "containerd", "registries", "registry_credentials_file", "open_firewall")
"""Fields that each machine records for itself. Of `artifacts` only the image repository is recorded."""


@dataclasses.dataclass(frozen=True)
class EtcdAccess:
    """The members' client URLs, and the client certificate for them (PEM)."""

    endpoints: tuple[str, ...]
    authority: bytes
    certificate: bytes
    key: bytes = dataclasses.field(repr=False)
    recipients: tuple[str, ...] = ()
    """Those of the etcd machines' backups, which need a copy of the control planes' keys."""

    @property
    def files(self) -> tuple[bytes, bytes, bytes]:
        """The contents of the files, in the order of `pki.sealed.EXTERNAL`."""
        return self.authority, self.certificate, self.key


@dataclasses.dataclass(frozen=True)
class EtcdInvitation:
    """The data for a new member: client URLs, the etcd CA with its key, and the members' shared settings."""

    endpoints: tuple[str, ...]
    authority: bytes
    key: bytes = dataclasses.field(repr=False)
    spec: ClusterSpec


def encode(content: EtcdAccess | EtcdInvitation) -> bytes:
    """Return the content of the file."""
    fields = {"authority": content.authority.decode(), "endpoints": list(content.endpoints)}
    key = {"key": content.key.decode()}
    if isinstance(content, EtcdAccess):
        recipients = {"recipients": list(content.recipients)} if content.recipients else {}
        return _dump(ACCESS, {**fields, "certificate": content.certificate.decode(), **key, **recipients})
    return _dump(INVITATION, {**fields, **key, "cluster": shared_settings(content.spec)})


def _dump(kind: str, fields: Mapping[str, Any]) -> bytes:
    return yaml_text.dump({"apiVersion": API_VERSION, "kind": kind, **fields}).encode()


def load_access(text: str, source: str) -> EtcdAccess:
    """Read a file for control planes. Raise ConfigInvalid (KB_ETCD_FILE) if it is invalid."""
    fields = _fields(text, source, ACCESS, ("authority", "certificate", "key"))
    recipients = fields.get("recipients", [])
    if not isinstance(recipients, list) or not all(isinstance(key, str) for key in recipients):
        raise _invalid(source, "has recipients that are not a list of public keys", ACCESS)
    return EtcdAccess(
        tuple(fields["endpoints"]),
        fields["authority"].encode(),
        fields["certificate"].encode(),
        fields["key"].encode(),
        tuple(recipients),
    )


def load_invitation(text: str, source: str) -> EtcdInvitation:
    """Read a file for new members. Raise ConfigInvalid (KB_ETCD_FILE) if it is invalid."""
    fields = _fields(text, source, INVITATION, ("authority", "key"))
    return EtcdInvitation(
        tuple(fields["endpoints"]),
        fields["authority"].encode(),
        fields["key"].encode(),
        load_shared_settings(fields.get("cluster"), source),
    )


def require_valid(invited: EtcdInvitation, source: str, now: datetime.datetime) -> EtcdInvitation:
    """Return the invitation if its CA and URLs are valid, else raise ConfigInvalid (KB_ETCD_FILE)."""
    wrong = [f"its CA {p}" for p in inspect.authority_problems(invited.authority, invited.key, at=now)]
    for url in invited.endpoints:
        try:
            syntax.split_endpoint(url.removeprefix("https://"))
        except ValueError as error:
            wrong.append(f"its endpoint `{url}` {error}")
    if wrong:
        raise _invalid(source, f"is not valid: {'; '.join(wrong)}", INVITATION)
    return invited


def _fields(text: str, source: str, kind: str, strings: Iterable[str]) -> Mapping[str, Any]:
    try:
        fields = yaml_text.load_untrusted(text)
    except ValueError:
        fields = None
    if not isinstance(fields, dict) or (fields.get("apiVersion"), fields.get("kind")) != (API_VERSION, kind):
        raise _invalid(source, f"is not a file of kind {kind}", kind)
    endpoints = fields.get("endpoints")
    missing = [name for name in strings if not isinstance(fields.get(name), str)]
    if not isinstance(endpoints, list) or not endpoints or not all(isinstance(url, str) for url in endpoints):
        missing.append("endpoints")
    if missing:
        raise _invalid(source, f"lacks {', '.join(missing)}", kind)
    return fields


def _invalid(source: str, why: str, kind: str) -> errors.ConfigInvalid:
    readers = {ACCESS: "control-planes", INVITATION: "members"}[kind]
    hint = f"export it again on an etcd machine: kubeboot etcd export --for {arg(readers)} FILE"
    return errors.ConfigInvalid(f"{source} {why}", hint=hint, reason="KB_ETCD_FILE")


def shared_settings(spec: ClusterSpec) -> dict[str, Any]:
    """Return the settings that all etcd machines share, as a mapping."""
    return spec.model_dump(mode="json", by_alias=True, exclude_none=True, include=set(_SHARED))


def recorded_settings(spec: ClusterSpec) -> dict[str, Any]:
    """Return the settings that a machine stores: the shared ones, and its own non-default ones."""
    include: dict[str, Any] = {
        **dict.fromkeys(_PER_MACHINE, True),
        "artifacts": {"image_repository", "versions"},
    }
    own = spec.model_dump(mode="json", by_alias=True, exclude_defaults=True, include=include)
    return shared_settings(spec) | {name: value for name, value in own.items() if value}


def load_shared_settings(data: object, source: str) -> ClusterSpec:
    """Read shared or recorded settings. Raise ConfigInvalid if this version does not support them."""
    try:
        return ClusterSpec.model_validate_json(json.dumps(data or {}), by_alias=True, by_name=False)
    except (pydantic.ValidationError, TypeError) as error:
        raise errors.ConfigInvalid(
            f"this version of kubeboot cannot read {source}: {str(error).splitlines()[0]}",
            hint="use the same version of kubeboot as on the other etcd machines",
            reason="KB_ETCD_FILE",
        ) from None


def with_local_etcd(spec: ClusterSpec) -> ClusterSpec:
    """Return the spec from the view of a dedicated etcd machine, for which etcd is local."""
    return spec.model_copy(update={"etcd": spec.etcd.model_copy(update={"external": None})})


def with_etcd_settings(requested: ClusterSpec, existing: ClusterSpec) -> ClusterSpec:
    """Return the requested settings for etcd machines, with all other settings from `existing`."""
    others = ClusterSpec.model_fields.keys() - {*_SHARED, *_PER_MACHINE, "node", "pools"}
    return with_local_etcd(requested).model_copy(update={name: getattr(existing, name) for name in others})


def with_machine_settings(machine: ClusterSpec, cluster: ClusterSpec) -> ClusterSpec:
    """Return the etcd machines' shared settings, with this machine's own settings and removals applied."""
    names = (*_PER_MACHINE, "pools")
    own = {name: getattr(machine, name) for name in (*names, "node") if name in machine.model_fields_set}
    aliases = {ClusterSpec.model_fields[name].alias for name in names}
    removed = tuple(path for path in machine.removed if path[0] in aliases)
    return cluster.model_copy(update=own).placed(machine.placement).removing(removed)
