"""Tests which CAs and keys the running servers accept."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from http import HTTPStatus

from kubeboot.base import clocks
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.kubelet import serving
from kubeboot.components.rotation import rotation_steps, service_account_tokens
from kubeboot.components.rotation.rotation_steps import Pairs, Use
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import ApiTimeout, ApiUnavailable, ApiView, Object
from kubeboot.kube.clients.client import Client
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.kube.etcd import etcd_api, etcd_client
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.endpoint_slices import ready_endpoints
from kubeboot.pki import addresses, build, pem, profiles

_REFUSED = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
TRUST_MAP = "extension-apiserver-authentication"
"""The ConfigMap from which aggregated API servers read the CAs that they trust."""
CLIENT_CA, _PROXY_CA = "client-ca-file", "requestheader-client-ca-file"


def api_servers(cluster: Cluster) -> tuple[str, ...]:
    """Return the URLs of all API servers."""
    return tuple(addresses.url(address, port) for address, port in cluster.facts.control_planes)


def server_problem(cluster: Cluster, server: str, subject: str, pairs: Pairs, use: Use) -> str | None:
    """Return why an API server does not accept exactly the pairs in `use`, or None if it does."""
    if subject == rotation_steps.FRONT_PROXY:
        return _front_proxy_problem(cluster, server, pairs, use, insecure=False)
    if subject == rotation_steps.CA:
        return _client_problem(server, use.signer.certificate, cluster.dialler.dial, pairs, use)
    api = cluster_access.connect_with_ca_key(cluster.shared_files, server, dialler=cluster.dialler.dial)
    with contextlib.closing(api):
        if subject == rotation_steps.SA:
            return _key_problem(api, use)
        api.list("v1", "Secret", KUBE_SYSTEM)  # fails if the server lacks a key
    return None


def _key_problem(api: Client, use: Use) -> str | None:
    """Check that the server verifies tokens with this stage's keys, and signs with the first of them."""
    wanted = {rotation_steps.key_id(pair.certificate) for pair in (use.signer, *use.accepted)}
    if api.service_account_key_ids() != wanted:
        return f"{api.server} does not verify tokens with the expected keys"
    request = rbac.token_request("default", KUBE_SYSTEM, seconds=600)
    token = str(api.create(request)["status"]["token"]).encode()
    is_signer = service_account_tokens.key_of(token) == rotation_steps.key_id(use.signer.certificate)
    return None if is_signer else f"{api.server} does not sign tokens with the expected key"


# The front proxy CA: requests are sent in the way that the API server sends them to an aggregated server.


def _front_proxy_problem(
    cluster: Cluster, server: str, pairs: Pairs, use: Use, *, insecure: bool
) -> str | None:
    return _problem(server, pairs, use, lambda pair: _ask_as_proxy(cluster, server, pair, insecure=insecure))


def _problem(server: str, pairs: Pairs, use: Use, ask: Callable[[build.KeyPair], int]) -> str | None:
    """Test both CAs. `ask` returns the status of a request with a certificate signed by the given CA."""
    accepted = (use.signer, *use.accepted)
    for pair in (pairs.old, pairs.new):
        status = ask(pair)
        if pair in accepted and status != HTTPStatus.OK:
            return f"{server} does not accept the {_which(pairs, pair)} CA ({status})"
        if pair not in accepted and status not in _REFUSED:
            return f"{server} still accepts the {_which(pairs, pair)} CA ({status})"
    return None


def _which(pairs: Pairs, pair: build.KeyPair) -> str:
    return "new" if pair == pairs.new else "old"


def _ask_as_proxy(cluster: Cluster, server: str, signer: build.KeyPair, *, insecure: bool) -> int:
    """Return the status of a request for an unprivileged user, with a certificate signed by this CA."""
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
    """Return the status of a request with a new certificate signed by this CA."""
    key = build.new_key()
    certificate = build.certificate(profile, key.public_key(), signer, days=1, at=clocks.utc_now())
    endpoint = dataclasses.replace(
        endpoint, certificate=certificate, key=pem.encode_key(key), tls_server_name=profiles.SERVER_NAME
    )
    with contextlib.closing(Session(endpoint, dialler)) as session:
        return session.request("GET", path).status


# The Kubernetes CA: requests are sent as an administrator.


def kubelet_problem(dialler: http.Dialler, address: str, pairs: Pairs, use: Use) -> str | None:
    """Return why a kubelet does not accept exactly the CAs in `use`, or None if it does."""
    return _client_problem(addresses.url(address, serving.PORT), b"", dialler, pairs, use, "/healthz")


def _client_problem(
    server: str, trusted: bytes, dialler: http.Dialler, pairs: Pairs, use: Use, path: str = "/apis"
) -> str | None:
    identity = next(identity for identity in profiles.IDENTITIES if identity.name == "super-admin")
    endpoint = Endpoint(server, trusted, insecure=not trusted)
    return _problem(
        server, pairs, use, lambda signer: _status(endpoint, identity.profile, signer, dialler, path)
    )


def member_problem(cluster: Cluster, address: str, pairs: Pairs, use: Use) -> str | None:
    """Return why an etcd member does not accept exactly the CAs in `use`, or None if it does."""
    server, both = addresses.url(address, etcd_api.CLIENT_PORT), pairs.old.certificate + pairs.new.certificate

    def ask(signer: build.KeyPair) -> int:
        issued = etcd_client.issue_credentials(signer)
        endpoint = Endpoint(server, both, issued.certificate, issued.key, tls_server_name="localhost")
        with contextlib.closing(Session(endpoint, cluster.dialler.dial)) as session:
            try:
                return session.request("GET", "/version").status
            except ApiUnavailable as error:
                if isinstance(error, ApiTimeout):
                    raise
                return HTTPStatus.UNAUTHORIZED  # etcd closes the connection when it rejects a certificate

    return _problem(server, pairs, use, ask)


def aggregated_services(api: ApiView) -> tuple[Object, ...]:
    """Return the available APIServices that aggregated API servers provide."""
    found = api.list("apiregistration.k8s.io/v1", "APIService")
    return tuple(
        each
        for each in found
        if each["spec"].get("service") and object_status.condition_status(each, "Available") == "True"
    )


def aggregated_problem(cluster: Cluster, pairs: Pairs, use: Use) -> str | None:
    """Return why an aggregated API server does not accept exactly the CAs in `use`, or None if all do."""
    for server in _aggregated_servers(cluster.api):
        if problem := _front_proxy_problem(cluster, server, pairs, use, insecure=True):
            return problem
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
    """Return why a CA is not published to aggregated API servers, or None if all of them are."""
    published = api.get("v1", "ConfigMap", TRUST_MAP, KUBE_SYSTEM) or {}
    text = str((published.get("data") or {}).get(_PROXY_CA, "")).encode()
    wanted = {pem.certificates(pair.certificate)[0] for pair in (use.signer, *use.accepted)}
    return (
        None if wanted <= set(pem.readable_certificates(text)) else f"ConfigMap {TRUST_MAP} lacks the new CA"
    )


def publish_only(use: Use, key: str = _PROXY_CA) -> Object:
    """Return a patch for TRUST_MAP. API servers only add to it, and remove a CA only once it expires."""
    bundle = "".join(pair.certificate.decode() for pair in (use.signer, *use.accepted))
    return {"data": {key: bundle}}


Problem = Callable[[], str | None]
