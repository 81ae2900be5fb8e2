"""`kubeboot access issue`: creates a personal kubeconfig.

The private key stays in memory, and the binding is created last. An interrupted run therefore leaves nothing
that anyone can use.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import secrets
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

from kubeboot.base import clocks, errors, unknown, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.components.cluster import grant_limits
from kubeboot.components.rotation import rotation_steps
from kubeboot.config import security, syntax
from kubeboot.engine.values import Secret
from kubeboot.kube.bootstrap import bootstrap_tokens, rbac
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import cluster, personal_access
from kubeboot.kube.objects.personal_access import Grant, Holder
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.operations.access import signing
from kubeboot.pki import build, kubeconfig, pem, profiles
from kubeboot.pki.kubeconfig import Kubeconfig
from kubeboot.steps.objects import repeat_on_conflict

Warn = Callable[[str], None]


@dataclasses.dataclass(frozen=True)
class Request:
    """The access that the user asks for. Without a namespace, the role applies to the whole cluster."""

    name: str
    role: str
    namespace: str | None
    ttl: datetime.timedelta
    ca_keys: str | None = None

    def __post_init__(self) -> None:
        for problem, hint in self._problems():
            raise errors.UsageProblem(problem, hint=hint)

    def _problems(self) -> Iterator[tuple[str, str]]:
        if self.name.lower().startswith("system:"):
            yield "names that start with `system:` are reserved for Kubernetes", "use the person's own name"
        if not personal_access.NAME.fullmatch(self.name):
            allowed = f"up to {personal_access.MAX_NAME} ASCII letters, digits and . _ @ + -"
            yield f"`{self.name}` is not a valid name", f"use {allowed}, and begin with a letter or digit"
        if self.role in ("", ".", "..") or set(self.role) & set("/%") or not self.role.isprintable():
            yield f"--role `{self.role}` is not the name of a role", "use a name such as view, edit or admin"
        if self.namespace is not None and (problem := syntax.check_label(self.namespace)):
            yield f"--namespace `{self.namespace}` {problem}", "`kubectl get namespaces` lists them"
        if self.ttl < signing.SHORTEST:
            yield "--ttl must be at least 10m", "a personal kubeconfig always expires; use a value like 30d"


@dataclasses.dataclass(frozen=True)
class Draft:
    """A request that the cluster would accept. `config` has no credentials yet."""

    grant: Grant
    config: Kubeconfig
    ttl: datetime.timedelta
    algorithm: str
    signer: build.KeyPair | None
    """The CA, if the user has provided its key."""
    pod_security: security.PodSecurity
    unlabelled: grant_limits.Unlabelled | None
    """The namespace, if it must first get Pod Security's label."""


def prepare(api: Client, request: Request, server: str, tls_server_name: str, warn: Warn) -> Draft:
    """Check the request without changing anything."""
    spec = cluster.cluster_spec(api)
    holder = Holder(request.name, secrets.token_hex(4))
    grant = personal_access.new_grant(holder, _find_role_kind(api, request), request.role, request.namespace)
    pod_security = security.pod_security(spec)
    unlabelled = _require_limits(api, pod_security, grant)
    api.dry_run(grant.binding)
    # During a rotation, the administrator's own kubeconfig may still have only the old CA.
    authority = bootstrap_tokens.read_published(api).authority
    signer = None if request.ca_keys is None else signing.read_signer(request.ca_keys, authority)
    config = Kubeconfig(spec.cluster_name, server, authority, request.name, tls_server_name=tls_server_name)
    for warning in _warnings(api, config):
        warn(warning)
    return Draft(grant, config, request.ttl, spec.certificates.algorithm, signer, pod_security, unlabelled)


def _require_limits(
    api: ApiView, pod_security: security.PodSecurity, grant: Grant
) -> grant_limits.Unlabelled | None:
    found = grant_limits.assess(api, pod_security, grant)
    if isinstance(found, grant_limits.Refusal):
        raise errors.ConfigInvalid(
            f"{grant.rights} could make {grant.holder.name} root on a machine, because {found.why}; "
            "no access was granted",
            hint=found.hint,
            reason="KB_ACCESS",
        )
    return found


def _limit(api: Client, draft: Draft) -> None:
    """Label the namespace, and check the result. It may have changed while the certificate was signed."""

    def label() -> None:
        if unlabelled := _require_limits(api, draft.pod_security, draft.grant):
            unlabelled.label(api)
            _require_limits(api, draft.pod_security, draft.grant)

    repeat_on_conflict(label)


def _find_role_kind(api: ApiView, request: Request) -> str:
    """Kubernetes accepts a binding to a missing role. A namespace's own Role never hides a ClusterRole."""
    role, namespace = request.role, request.namespace
    if namespace and api.get("v1", "Namespace", namespace) is None:
        raise errors.ConfigInvalid(
            f"there is no namespace {namespace}",
            hint=f"correct the name, or run `kubectl create namespace {arg(namespace)}`",
            reason="KB_ACCESS",
        )
    if api.get(rbac.API_VERSION, "ClusterRole", role):
        return "ClusterRole"
    if namespace and api.get(rbac.API_VERSION, "Role", role, namespace):
        return "Role"
    raise errors.ConfigInvalid(
        f"there is no ClusterRole {role}" + (f", and no such Role in {namespace}" if namespace else ""),
        hint="use view, edit, admin or cluster-admin, or a name from `kubectl get clusterroles,roles -A`; "
        "a Role needs its --namespace",
        reason="KB_ACCESS",
    )


def _warnings(api: ApiView, config: Kubeconfig) -> Iterator[str]:
    name, server = config.user, config.server
    authorities, now = personal_access.client_authorities(api), clocks.utc_now()
    for grant in personal_access.list_all(api):
        if grant.holder.name == name and grant.state(authorities, now) in ("valid", "unknown"):
            yield (
                f"an earlier kubeconfig of {name} keeps {grant.rights}; "
                f"`kubeboot access revoke {arg(grant.holder.id)}` revokes it"
            )
    rotation = Rotation.read(api)
    if rotation and rotation.subject == rotation_steps.CA and not rotation.finished:
        has_new_ca = rotation_steps.fingerprint(build.KeyPair(config.authority, b"")) == rotation.new
        command = rotation.resume_command if rotation.undone else "kubeboot certs rotate-ca ca --until sign"
        if rotation.undone or not has_new_ca:
            yield f"the unfinished CA rotation can invalidate the kubeconfig; issue another after `{command}`"
    host = urlsplit(server).hostname or ""
    if host == "localhost" or ((address := syntax.parse_ip(host)) and address.is_loopback):
        yield f"other computers cannot use {server}; pass the address that {name} reaches with --server URL"


def issue(api: Client, draft: Draft, warn: Warn) -> tuple[Grant, Secret[str]]:
    """Obtain a certificate, test it, and grant the role. Return the grant and the kubeconfig."""
    user, key = draft.grant.holder.user, build.new_key(draft.algorithm)
    if draft.signer:
        certificate = signing.with_key(draft.signer, user, key, draft.ttl)
    else:
        certificate = signing.by_cluster(api, user, key, draft.ttl)
    config = _tested(
        dataclasses.replace(draft.config, certificate=certificate, key=pem.encode_key(key)), warn
    )
    if cause := _early_expiry(config, draft.ttl):
        warn(f"the kubeconfig expires earlier than --ttl asks, because {cause}")
    document = yaml_text.load(kubeconfig.encode(config))
    if draft.grant.namespace:
        document["contexts"][0]["context"]["namespace"] = draft.grant.namespace
    _limit(api, draft)
    return personal_access.create(api, draft.grant, certificate), Secret(yaml_text.dump(document))


def _tested(config: Kubeconfig, warn: Warn) -> Kubeconfig:
    """Return the kubeconfig with a TLS server name that works. Only its holder may be able to reach it."""
    # Every API server's certificate has this name, but not necessarily a public address.
    by_name = dataclasses.replace(config, tls_server_name=profiles.SERVER_NAME)
    for candidate in dict.fromkeys((config, by_name)):
        if (problem := _log_in(candidate)) is None:
            return candidate
    warn(
        f"the kubeconfig does not work from this computer: {problem}; if {config.user} cannot reach that "
        "address either, open the port in the firewall, or issue another one with --server URL"
    )
    return by_name


def _log_in(config: Kubeconfig) -> str | None:
    """Return why the server cannot be reached, or None. Raise if it rejects the certificate."""
    with contextlib.closing(client.from_kubeconfig(kubeconfig.encode(config))) as api:
        answer = unknown.attempt(lambda: api.ask("/apis"))
    if not isinstance(answer, unknown.Unknown):
        return None
    if not isinstance(answer.error, ApiAccessDenied):
        return answer.why
    if answer.error.status == 401:
        raise errors.KubebootError(
            f"{config.server} does not accept the new certificate, so no access was granted",
            hint="check that the API server's client-ca-file has the signer's CA, that the clocks agree, "
            "and that no proxy terminates TLS at this address",
            reason="KB_CSR",
        )
    return None


def _early_expiry(config: Kubeconfig, ttl: datetime.timedelta) -> str | None:
    """Return why the certificate has a shorter lifetime than `ttl`, if it does."""
    issued = pem.certificates(config.certificate)[0]
    end = issued.not_valid_after_utc
    if any(end == authority.not_valid_after_utc for authority in pem.certificates(config.authority)):
        return "the cluster's CA expires then; `kubeboot certs rotate-ca ca` replaces the CA"
    if end - issued.not_valid_before_utc < ttl - datetime.timedelta(minutes=1):
        return "the signer limits it; kube-controller-manager's cluster-signing-duration defaults to one year"
    return None
