"""Administrator access to the API and to etcd, and the certificates that control planes share."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TypeVar

from kubeboot.base import clocks, errors, read_only, retries, timeouts, unknown, user_files, waiting
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.cluster.options import TokenCreateOptions, TokenCreateResult
from kubeboot.components.cluster import drill_machine, foreign_cluster
from kubeboot.components.credentials import shared_certs
from kubeboot.components.etcd import external_etcd
from kubeboot.config import yaml_mistakes
from kubeboot.config.spec import ExternalEtcd
from kubeboot.engine.values import Secret
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap import bootstrap_tokens, uploaded_certs
from kubeboot.kube.clients import client, http, readiness
from kubeboot.kube.clients import kubeconfig as kube_kubeconfig
from kubeboot.kube.clients.api import Api, ApiView, LazyApi
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.etcd import etcd_client, lease
from kubeboot.kube.objects import cluster
from kubeboot.pki import build, inspect, pem, profiles, sealed, tokens
from kubeboot.pki import kubeconfig as pki_kubeconfig
from kubeboot.pki.tokens import BootstrapToken

A = TypeVar("A", bound=ApiView)

MAX_KUBECONFIG = 1 << 20
_ETCD_CLIENT = ("etcd/ca.crt", "etcd/healthcheck-client.crt", "etcd/healthcheck-client.key")
_SUPER_ADMIN = next(identity for identity in profiles.IDENTITIES if identity.name == "super-admin")


def connect_with_kubeconfig(path: str, server: str | None = None) -> client.Client:
    """Return an API client with a kubeconfig's credentials, for the kubeconfig's server or for `server`."""
    data = read_file(path)
    with kube_kubeconfig.errors_with_path(path):
        read = kube_kubeconfig.relative_to(path, read_credential)
        return client.connect_as_user(kube_kubeconfig.to_own_endpoint(data, read, lambda user: path, server))


def read_credential(path: str) -> bytes:
    """Read a certificate, key or token file that the kubeconfig refers to."""
    try:
        return user_files.read_text(path, MAX_KUBECONFIG).encode()
    except OSError as error:
        raise errors.ConfigInvalid(
            f"the kubeconfig refers to {path}, which is unreadable: {user_files.describe(error)}",
            hint="check the kubeconfig with `kubectl config view`, or specify another with --kubeconfig"
            if not isinstance(error, PermissionError)
            else "run the same command with sudo",
            reason="KB_CREDENTIALS",
        ) from None


def read_kubeconfig(path: str, server: str | None) -> Secret[str]:
    """Return the text of a kubeconfig, with its server replaced if `server` is given."""
    data = read_file(path)
    try:
        config = pki_kubeconfig.decode(data)
        if server is None:
            return Secret(data)
    except ValueError as error:
        raise errors.ConfigInvalid(
            str(yaml_mistakes.find(data, path) or f"{path}: {error}"),
            hint="`sudo kubeboot init` on a control plane recreates its /etc/kubernetes/admin.conf",
            reason="KB_KUBECONFIG",
        ) from None
    return Secret(pki_kubeconfig.encode(dataclasses.replace(config, server=server)).decode())


def read_file(path: str) -> str:
    """Read a kubeconfig on this machine. Raise ConfigInvalid if it is missing or unreadable."""
    try:
        return user_files.read_text(path, MAX_KUBECONFIG)
    except FileNotFoundError:
        if path == ADMIN_CONF and Path(drill_machine.KUBECONFIG).exists():
            raise drill_machine.refusal() from None
        raise errors.ConfigInvalid(
            f"there is no {path} on this machine",
            hint="run this on a control plane, or specify a kubeconfig with --kubeconfig",
            reason="KB_KUBECONFIG",
        ) from None
    except OSError as error:
        raise errors.ConfigInvalid(
            f"{path} cannot be read: {error.strerror}",
            hint="run the same command with sudo"
            if isinstance(error, PermissionError)
            else "specify another kubeconfig with --kubeconfig",
            reason="KB_KUBECONFIG",
        ) from None


def create_token(api: Api, options: TokenCreateOptions) -> TokenCreateResult:
    """Create a bootstrap token, and wait until machines can join with it."""
    cluster.require_own(api)
    token = tokens.parse(options.token.reveal()) if options.token else tokens.generate()
    expires = clocks.utc_now() + options.ttl if options.ttl else None
    usages, groups = options.usages or bootstrap_tokens.USAGES, options.groups or (tokens.BOOTSTRAP_GROUP,)
    bootstrap_tokens.create(
        api, bootstrap_tokens.StoredToken(token, expires, options.description, usages, groups)
    )
    if "signing" in usages:
        bootstrap_tokens.wait_until_signed(api, token)
    return TokenCreateResult(Secret(token.text), expires, _join_command(api, token, options))


def _join_command(api: Api, token: BootstrapToken, options: TokenCreateOptions) -> Secret[str] | None:
    if not options.join_command:
        return None
    key = options.certificate_key.reveal() if options.certificate_key else ""
    return Secret(" ".join(bootstrap_tokens.join_command(api, token, key)))


# Files that all control planes share: the CAs, the ServiceAccount keys and the encryption key.


def shared_file_paths(external: ExternalEtcd | None) -> dict[str, str]:
    """Map the name of each shared file to its path on a control plane."""
    etcd_paths = external_etcd.certificate_files(external) if external else {}
    names = (*sealed.shared_files(external is not None), sealed.ENCRYPTION_CONFIG)
    return {name: etcd_paths.get(name, f"{PKI_DIR}/{name}") for name in names}


def read_shared_files(host: HostView, external: ExternalEtcd | None = None) -> dict[str, bytes]:
    """Read the shared files that this machine has, by name."""
    paths = shared_file_paths(external)
    contents = batch_reads.read_together(functools.partial(host.read, path) for path in paths.values())
    return {name: data for name, data in zip(paths, contents, strict=True) if data is not None}


def has_all_shared_files(shared_files: Mapping[str, bytes], external: ExternalEtcd | None) -> bool:
    """Return whether all certificates and keys that a control plane needs are present."""
    return set(shared_files) >= set(sealed.shared_files(external is not None))


def upload_shared_files(api: Api, host: HostView, key: str, *, dry_run: bool = False) -> tuple[str, ...]:
    """Upload this control plane's shared files, encrypted with `key`, for two hours. Return their names."""
    foreign_cluster.require_none(
        host, hint="on a kubeadm cluster, use `kubeadm init phase upload-certs --upload-certs`"
    )
    external = external_etcd.read_manifest(host)
    files, paths = read_shared_files(host, external), shared_file_paths(external)
    missing = [paths[name] for name in sealed.shared_files(external is not None) if name not in files]
    if missing:
        raise errors.KubebootError(
            f"this machine lacks {', '.join(missing)}",
            hint="run this on a control plane",
            reason="KB_NO_CERTIFICATES",
        )
    if not dry_run:
        uploaded_certs.upload(api, files, key)
    return tuple(files)


def obtain_shared_files(
    api: ApiView, host: HostView, key: Secret[str] | None, authority: bytes, external: ExternalEtcd | None
) -> Mapping[str, bytes]:
    """Download the shared files with the certificate key; without one, use those on this machine."""
    names = sealed.shared_files(external is not None)
    files = (
        read_shared_files(host, external)
        if key is None
        else uploaded_certs.download(api, key.reveal(), names)
    )
    if not has_all_shared_files(files, external):
        raise errors.UsageProblem(
            "joining a control plane requires --certificate-key or --certificate-key-file",
            hint="`kubeboot certs upload` on a control plane prints a key",
            reason="KB_CERTIFICATE_KEY",
        )
    mismatched = shared_certs.mismatched_pairs(files)
    wrong_files = ", ".join(mismatched) or "ca.crt is a different CA"
    if mismatched or set(pem.certificates(files["ca.crt"])).isdisjoint(pem.certificates(authority)):
        raise errors.KubebootError(
            f"the shared certificates do not belong to this cluster: {wrong_files}",
            hint="run `kubeboot certs upload` on a control plane to upload the correct certificates",
            reason="KB_OTHER_CLUSTER",
        )
    return files


def _certificate_authority(shared_files: Mapping[str, bytes], name: str) -> build.KeyPair:
    """Return the CA `name`. Raise KubebootError (KB_CA_DAMAGED) if its files cannot be used."""
    pair = build.KeyPair(shared_files.get(f"{name}.crt", b""), shared_files.get(f"{name}.key", b""))
    damaged = shared_certs.unreadable_half(pair)
    if damaged is None:
        return pair
    raise errors.KubebootError(
        f"{PKI_DIR}/{name}.{damaged} is damaged, so no certificate can be signed with it",
        hint="restore it from another control plane or a backup, then run the same command again; "
        "`sudo kubeboot reset --force` removes kubeboot from a machine without updating the cluster",
        reason="KB_CA_DAMAGED",
    )


def _sign_administrator(authority: build.KeyPair) -> build.KeyPair:
    """Issue a one-day certificate for the group system:masters, which does not depend on RBAC objects."""
    key = build.new_key()
    certificate = build.certificate(
        _SUPER_ADMIN.profile, key.public_key(), authority, days=1, at=clocks.utc_now()
    )
    return build.KeyPair(certificate, pem.encode_key(key))


def connect_with_ca_key(
    shared_files: Mapping[str, bytes],
    server: str,
    dialler: http.Dialler = http.dial_directly,
) -> client.Client:
    """Return an API client with a new administrator certificate that is kept in memory only."""
    pair = _sign_administrator(_certificate_authority(shared_files, "ca"))
    admin = Endpoint(
        server, shared_files["ca.crt"], pair.certificate, pair.key, tls_server_name=profiles.SERVER_NAME
    )
    return client.connect(admin, dialler)


def read_etcd_credentials(host: HostView) -> dict[str, bytes]:
    """Read the files for `connect_etcd`: the etcd CA, or a client certificate if its key is offline."""
    for names in (("etcd/ca.crt", "etcd/ca.key"), _ETCD_CLIENT):
        files = {n: data for n in names if (data := host.read(f"{PKI_DIR}/{n}")) is not None}
        if len(files) == len(names):
            return files
    return {}


def connect_etcd(
    shared_files: Mapping[str, bytes],
    hosts: Iterable[str],
    api: Api | None = None,
    holder: str = "",
    dialler: http.Dialler = http.dial_directly,
    tell: Callable[[str], None] = lambda text: None,
) -> etcd_client.Client:
    """Return a client for the etcd members on these hosts.

    With `api`, membership changes hold a Lease as `holder`, and `tell` reports waiting for another holder.
    """
    if shared_files.keys() >= {*_ETCD_CLIENT}:
        identity = etcd_client.ClientCredentials(*(shared_files[name] for name in _ETCD_CLIENT))
    else:
        authority = _certificate_authority(shared_files, "etcd/ca")
        identity = read_only.once((connect_etcd, authority), lambda: etcd_client.issue_credentials(authority))

    def lock() -> AbstractContextManager[None]:
        if api is None:
            return contextlib.nullcontext()
        seconds = timeouts.extended(retries.SHORT if retries.is_brief() else lease.TIMEOUT)
        return lease.held(api, holder, lease.Wait(seconds, tell))

    return etcd_client.Client(identity, etcd_client.client_urls(hosts), lock, dialler)


def lazy_api(
    host: HostView,
    paths: tuple[str, ...],
    server: str | None = None,
    dialler: http.Dialler = http.dial_directly,
    closed_by: contextlib.ExitStack | None = None,
) -> LazyApi:
    """Return an API client that uses the first of these kubeconfigs that exists at its first request.

    If super-admin.conf is among them and does not exist, an equivalent is created in memory. A damaged
    kubeconfig then counts as missing, so that the run can write it again.
    """

    def connect() -> Api | None:
        for path in paths:
            data = host.read(path)
            if _SUPER_ADMIN.path in paths and _is_damaged(data):
                data = None
            if data is None and path == _SUPER_ADMIN.path:
                data = _temporary_super_admin(host)
            if data is not None:
                with kube_kubeconfig.errors_with_path(path):
                    api = client.from_kubeconfig(data, dialler, host.read, server)
                return api if closed_by is None else closed_by.enter_context(contextlib.closing(api))
        return None

    return LazyApi(connect)


def _is_damaged(data: bytes | None) -> bool:
    """A kubeconfig that was cut may still parse, and would then make anonymous requests."""
    config = pki_kubeconfig.decode_or_none(data)
    return config is None or not (
        config.token or config.token_file or config.key_file or b"-----END " in config.key
    )


def first_usable(apis: Iterable[A]) -> A | unknown.Unknown:
    """Return an API server for a guard: a ready one, or after the retry period one that still serves reads.

    Unknown means that the cluster has been unusable for that whole period.
    """
    candidates = tuple(apis)
    ready = readiness.first_ready(candidates)
    if not isinstance(ready, unknown.Unknown):
        return ready

    def serves_reads(api: A) -> bool:
        with waiting.probing(), retries.briefly():
            return not isinstance(unknown.attempt(lambda: cluster.control_planes(api)), unknown.Unknown)

    # Without etcd, each of these requests hangs until its timeout.
    with ThreadPoolExecutor(len(candidates) or 1, thread_name_prefix="api") as pool:
        return next(itertools.compress(candidates, pool.map(serves_reads, candidates)), ready)


def _temporary_super_admin(host: HostView) -> bytes | None:
    """Return admin.conf with a new system:masters certificate, or None if this machine cannot sign one.

    Only the CA that issued admin.conf signs it: during a CA rotation API servers may not trust another yet.
    """
    if (config := pki_kubeconfig.decode_or_none(host.read(ADMIN_CONF))) is None:
        return None
    certificate, key = (host.read(f"{PKI_DIR}/{name}") or b"" for name in ("ca.crt", "ca.key"))
    is_issuer = inspect.is_issued_by(config.certificate, certificate)
    if not is_issuer or inspect.authority_problems(certificate, key, at=clocks.utc_now()):
        return None
    pair = _sign_administrator(build.KeyPair(certificate, key))
    return pki_kubeconfig.encode(dataclasses.replace(config, certificate=pair.certificate, key=pair.key))
