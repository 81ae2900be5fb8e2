"""Tables of a cluster's CAs, certificates and kubeconfig users, with kubeadm's names and paths."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable

from kubeboot.base.paths import KUBERNETES_DIR, PKI_DIR
from kubeboot.pki import addresses

SERVER_NAME = "kubernetes"
"""A name in all API servers' certificates, with which clients verify any of them."""


class Usage(enum.StrEnum):
    """Extended key usages."""

    SERVER = "server auth"
    CLIENT = "client auth"


CLIENT = (Usage.CLIENT,)
SERVER = (Usage.SERVER,)
SERVER_AND_CLIENT = (Usage.SERVER, Usage.CLIENT)


@dataclasses.dataclass(frozen=True)
class Profile:
    """The content of a certificate: subject, extended key usages, alternative names."""

    common_name: str
    organizations: tuple[str, ...] = ()
    usages: tuple[Usage, ...] = CLIENT
    names: tuple[str, ...] = ()
    former_names: tuple[str, ...] = ()
    """Names that the certificate must not have, unless they are in `names`. Other extra names are allowed."""


@dataclasses.dataclass(frozen=True)
class CertificateSettings:
    """The settings of a machine and its cluster that determine the names in certificates."""

    node: str
    address: str
    service_subnet: str
    dns_domain: str
    control_plane_endpoint: str | None = None
    cert_sans: tuple[str, ...] = ()
    etcd_server_sans: tuple[str, ...] = ()
    etcd_peer_sans: tuple[str, ...] = ()
    kubelet_sans: tuple[str, ...] = ()
    former_sans: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Authority:
    """A self-signed CA. `file` is relative to PKI_DIR and has no suffix."""

    name: str
    file: str
    common_name: str


def _no_names(site: CertificateSettings) -> tuple[str, ...]:
    return ()


def _apiserver_names(site: CertificateSettings) -> tuple[str, ...]:
    service_names = ("kubernetes", "kubernetes.default", "kubernetes.default.svc")
    full_name = f"kubernetes.default.svc.{site.dns_domain}"
    own_names = (site.node, "localhost", "127.0.0.1", "::1", site.address)
    endpoint = (addresses.host_of(site.control_plane_endpoint),) if site.control_plane_endpoint else ()
    return (
        *service_names,
        full_name,
        *own_names,
        *addresses.first_addresses(site.service_subnet),
        *endpoint,
        *site.cert_sans,
    )


def _kubelet_names(site: CertificateSettings) -> tuple[str, ...]:
    return (site.node, site.address, *site.kubelet_sans)


def _etcd_names(site: CertificateSettings) -> tuple[str, ...]:
    return (site.node, "localhost", "127.0.0.1", "::1", site.address)


def _etcd_server_names(site: CertificateSettings) -> tuple[str, ...]:
    return (*_etcd_names(site), *site.etcd_server_sans)


def _etcd_peer_names(site: CertificateSettings) -> tuple[str, ...]:
    return (*_etcd_names(site), *site.etcd_peer_sans)


@dataclasses.dataclass(frozen=True)
class Certificate:
    """A certificate on control planes; `{node}` in the common name stands for the Node's name."""

    name: str
    file: str
    signer: str
    common_name: str
    usages: tuple[Usage, ...]
    names: Callable[[CertificateSettings], tuple[str, ...]] = _no_names

    def profile(self, settings: CertificateSettings) -> Profile:
        """Return the certificate's content for one machine, without duplicate names."""
        names = tuple(dict.fromkeys(self.names(settings)))
        common_name = self.common_name.format(node=settings.node)
        return Profile(common_name, usages=self.usages, names=names, former_names=settings.former_sans)


@dataclasses.dataclass(frozen=True)
class Identity:
    """A client with a kubeconfig.

    A `local` client uses the API server on its own machine, and the certificate of the same name in
    CERTIFICATES. The other clients have their certificates embedded in their kubeconfigs.
    """

    name: str
    common_name: str
    organizations: tuple[str, ...] = ()
    local: bool = False

    @property
    def path(self) -> str:
        """Return the path of the kubeconfig."""
        return f"{KUBERNETES_DIR}/{self.name}.conf"

    @property
    def profile(self) -> Profile:
        """Return the content of the client certificate."""
        return Profile(self.common_name, self.organizations, CLIENT)


def _serving_certificate(component: str) -> Certificate:
    """It names no address, not even 127.0.0.1, because its holder could then pose as the API server."""
    program = f"kube-{component}"
    return Certificate(
        f"{component}-server", f"{component}/{program}", "ca", program, SERVER, lambda _: (program,)
    )


AUTHORITIES = (
    Authority("ca", "ca", "kubernetes"),
    Authority("front-proxy-ca", "front-proxy-ca", "front-proxy-ca"),
    Authority("etcd-ca", "etcd/ca", "etcd-ca"),
)

# etcd needs client auth in its serving certificate too: it connects to itself with it (etcd-io/etcd#9785).
CERTIFICATES = (
    Certificate("apiserver", "apiserver", "ca", "kube-apiserver", SERVER, _apiserver_names),
    Certificate(
        "apiserver-kubelet-client", "apiserver-kubelet-client", "ca", "kube-apiserver-kubelet-client", CLIENT
    ),
    Certificate("kubelet-server", "kubelet-server", "ca", "system:node:{node}", SERVER, _kubelet_names),
    Certificate("front-proxy-client", "front-proxy-client", "front-proxy-ca", "front-proxy-client", CLIENT),
    Certificate(
        "controller-manager", "controller-manager/client", "ca", "system:kube-controller-manager", CLIENT
    ),
    Certificate("scheduler", "scheduler/client", "ca", "system:kube-scheduler", CLIENT),
    _serving_certificate("controller-manager"),
    _serving_certificate("scheduler"),
    Certificate("etcd-server", "etcd/server", "etcd-ca", "{node}", SERVER_AND_CLIENT, _etcd_server_names),
    Certificate("etcd-peer", "etcd/peer", "etcd-ca", "{node}", SERVER_AND_CLIENT, _etcd_peer_names),
    Certificate(
        "etcd-healthcheck-client",
        "etcd/healthcheck-client",
        "etcd-ca",
        "kube-etcd-healthcheck-client",
        CLIENT,
    ),
    Certificate(
        "apiserver-etcd-client", "apiserver-etcd-client", "etcd-ca", "kube-apiserver-etcd-client", CLIENT
    ),
)

IDENTITIES = (
    Identity("admin", "kubernetes-admin", ("kubeadm:cluster-admins",)),
    Identity("super-admin", "kubernetes-super-admin", ("system:masters",)),
    Identity("controller-manager", "system:kube-controller-manager", local=True),
    Identity("scheduler", "system:kube-scheduler", local=True),
)


def administrator(group: str) -> Identity:
    """Return the user of admin.conf as a member of this group."""
    return dataclasses.replace(IDENTITIES[0], organizations=(group,))


def component_kubeconfig(name: str) -> str:
    """Return the host path of the kubeconfig that the controller manager's or scheduler's pod mounts."""
    return f"{PKI_DIR}/{name}/client.conf"


NODE_USER_PREFIX = "system:node:"
"""The prefix of a kubelet's user name, before the Node's name, for Node authorization."""


def kubelet_profile(node: str) -> Profile:
    """Return a kubelet's client profile, with the user name and group that Node authorization needs."""
    return Profile(f"{NODE_USER_PREFIX}{node}", ("system:nodes",), CLIENT)
