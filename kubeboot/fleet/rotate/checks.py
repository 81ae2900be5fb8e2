"""What servers themselves show of the authorities and keys that they accept."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Any

from kubeboot import errors
from kubeboot.actions.machine import cluster_access
from kubeboot.components.kubelet import serving
from kubeboot.components.rotation import rotation_steps, service_account_tokens
from kubeboot.components.rotation.rotation_steps import Pairs, Use
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import ApiUnavailable, ApiView, Object
from kubeboot.kube.clients.client import Client
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.kube.etcd import etcd_api, etcd_client
from kubeboot.kube.objects.endpoint_slices import ready_endpoints
from kubeboot.pki import addresses, build, pem, profiles
from kubeboot.steps import waits

_REFUSED = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
TRUST_MAP = "extension-apiserver-authentication"
"""The ConfigMap from which aggregated API servers read whom they trust."""
CLIENT_CA, _PROXY_CA = "client-ca-file", "requestheader-client-ca-file"


def api_servers(cluster: Cluster) -> tuple[str, ...]:
    """The URLs of all API servers."""
    return tuple(addresses.url(address, port) for address, port in cluster.facts.control_planes)


def server_problem(cluster: Cluster, server: str, subject: str, pairs: Pairs, use: Use) -> str | None:
    """Why an API server does not accept exactly what `use` says; None if it does."""
    try:
        if subject == rotation_steps.FRONT_PROXY:
            return _front_proxy_problem(cluster, server, pairs, use, insecure=False)
        if subject == rotation_steps.CA:
            return _client_problem(server, use.signer.certificate, cluster.dialler.dial, pairs, use)
        with _connected(cluster, server) as api:
            if subject == rotation_steps.SA:
                return _key_problem(api, use)
            api.list("v1", "Secret", KUBE_SYSTEM)  # it cannot, if it lacks a key
    except errors.KubebootError as error:
        return error.message
    return None


@contextlib.contextmanager
def _connected(cluster: Cluster, server: str) -> Iterator[Client]:
    """An administrator's client of one API server."""
    api = cluster_access.connect_with_ca_key(cluster.shared_files, server, dialler=cluster.dialler.dial)
    try:
        yield api
    finally:
        api.close()


def _key_problem(api: Client, use: Use) -> str | None:
    """It verifies tokens with the keys of this stage, and signs with the first of them."""
    wanted = {rotation_steps.key_id(pair.certificate) for pair in (use.signer, *use.accepted)}
    if api.service_account_key_ids() != wanted:
        return f"{api.server} verifies tokens with other keys"
    request = rbac.token_request("default", KUBE_SYSTEM, seconds=600)
    token = str(api.create(request)["status"]["token"]).encode()
    is_signer = service_account_tokens.key_of(token) == rotation_steps.key_id(use.signer.certificate)
    return None if is_signer else f"{api.server} signs tokens with another key"


# The front proxy's authority: a server is asked as the API server asks an aggregated one.


def _front_proxy_problem(
    cluster: Cluster, server: str, pairs: Pairs, use: Use, *, insecure: bool
) -> str | None:
    return _problem(server, pairs, use, lambda pair: _ask_as_proxy(cluster, server, pair, insecure=insecure))


def _problem(server: str, pairs: Pairs, use: Use, ask: Callable[[build.KeyPair], int]) -> str | None:
    """`ask` gives the status of a request with a certificate by one of the authorities."""
    accepted = (use.signer, *use.accepted)
    for pair in (pairs.old, pairs.new):
        status = ask(pair)
        if pair in accepted and status != HTTPStatus.OK:
            return f"{server} does not accept the {_which(pairs, pair)} authority ({status})"
        if pair not in accepted and status not in _REFUSED:
            return f"{server} still accepts the {_which(pairs, pair)} authority ({status})"
    return None


def _which(pairs: Pairs, pair: build.KeyPair) -> str:
    return "new" if pair == pairs.new else "old"


def _ask_as_proxy(cluster: Cluster, server: str, signer: build.KeyPair, *, insecure: bool) -> int:
    """The status of a request in the name of a user without rights, with a certificate by this authority."""
    profile = profiles.Profile("front-proxy-client", usages=profiles.CLIENT)
    user = (("X-Remote-User", "kubeboot-check"), ("X-Remote-Group", "system:authenticated"))
    endpoint = Endpoint(server, cluster.shared_files["ca.crt"], insecure=insecure, headers=user)
    return _status(endpoint, profile, signer, cluster.dialler.dial)


def _status(
    endpoint: Endpoint,
    profile: profiles.Profile,
    signer: build.KeyPair,
    dialler: http.Dialler,
    path: str = "/apis",
) -> int:
    """The status of a request with a new certificate by this authority."""
    key = build.new_key()
    certificate = build.certificate(profile, key.public_key(), signer, days=1, at=build.utc_now())
    endpoint = dataclasses.replace(
        endpoint, certificate=certificate, key=pem.encode_key(key), tls_server_name=profiles.SERVER_NAME
    )
    session = Session(endpoint, dialler)
    try:
        return session.request("GET", path).status
    finally:
        session.close()


# Kubernetes' authority: a server is asked in the name of an administrator.


def kubelet_problem(dialler: http.Dialler, address: str, pairs: Pairs, use: Use) -> str | None:
    """Why a kubelet does not accept exactly what `use` says; None if it does."""
    try:
        return _client_problem(addresses.url(address, serving.PORT), b"", dialler, pairs, use, "/healthz")
    except errors.KubebootError as error:
        return error.message


def _client_problem(
    server: str, trusted: bytes, dialler: http.Dialler, pairs: Pairs, use: Use, path: str = "/apis"
) -> str | None:
    identity = next(identity for identity in profiles.IDENTITIES if identity.name == "admin")
    endpoint = Endpoint(server, trusted, insecure=not trusted)
    return _problem(
        server, pairs, use, lambda signer: _status(endpoint, identity.profile, signer, dialler, path)
    )


def member_problem(cluster: Cluster, address: str, pairs: Pairs, use: Use) -> str | None:
    """Why a member of etcd does not accept exactly what `use` says; None if it does."""
    server, both = addresses.url(address, etcd_api.CLIENT_PORT), pairs.old.certificate + pairs.new.certificate

    def ask(signer: build.KeyPair) -> int:
        issued = etcd_client.issue_credentials(signer)
        credentials = etcd_client.ClientCredentials(both, issued.certificate, issued.key)
        client = etcd_client.Client(credentials, (server,), dialler=cluster.dialler.dial)
        try:
            client.status(server)
        except ApiUnavailable:  # a refused certificate ends the connection
            return HTTPStatus.UNAUTHORIZED
        finally:
            client.close()
        return HTTPStatus.OK

    try:
        return _problem(server, pairs, use, ask)
    except errors.KubebootError as error:
        return error.message


def aggregated_services(api: ApiView) -> tuple[Object, ...]:
    """The APIs that other servers serve, as far as they are available."""
    found = api.list("apiregistration.k8s.io/v1", "APIService")
    return tuple(
        each
        for each in found
        if each["spec"].get("service") and waits.condition_status(each, "Available") == "True"
    )


def aggregated_problem(cluster: Cluster, pairs: Pairs, use: Use) -> str | None:
    """Why an aggregated API server does not accept exactly what `use` says; None if all of them do."""
    try:
        for server in _aggregated_servers(cluster.api):
            if problem := _front_proxy_problem(cluster, server, pairs, use, insecure=True):
                return problem
    except errors.KubebootError as error:
        return error.message
    return None


def _aggregated_servers(api: ApiView) -> Iterator[str]:
    services = {
        (each["spec"]["service"]["namespace"], each["spec"]["service"]["name"])
        for each in aggregated_services(api)
    }
    for namespace, name in sorted(services):
        labels = f"kubernetes.io/service-name={name}"
        for part in api.list("discovery.k8s.io/v1", "EndpointSlice", namespace, labels):
            ports = [port["port"] for port in part.get("ports") or () if port.get("port")]
            for endpoint in ready_endpoints(part):
                yield from (addresses.url(endpoint["addresses"][0], port) for port in ports[:1])


def published_problem(api: ApiView, use: Use) -> str | None:
    """Why aggregated API servers would not learn of a signer; None if they do."""
    published = api.get("v1", "ConfigMap", TRUST_MAP, KUBE_SYSTEM) or {}
    text = str((published.get("data") or {}).get(_PROXY_CA, "")).encode()
    wanted = {pem.certificates(pair.certificate)[0] for pair in (use.signer, *use.accepted)}
    return None if wanted <= set(_certificates(text)) else f"ConfigMap {TRUST_MAP} lacks the new authority"


def _certificates(data: bytes) -> tuple[Any, ...]:
    try:
        return pem.certificates(data)
    except ValueError:
        return ()


def publish_only(use: Use, key: str = _PROXY_CA) -> Object:
    """A patch for that ConfigMap. API servers add to it, and remove nothing before it has expired."""
    bundle = "".join(pair.certificate.decode() for pair in (use.signer, *use.accepted))
    return {"data": {key: bundle}}


Problem = Callable[[], str | None]
