"""External etcd: the endpoints and client certificates with which API servers connect."""

from __future__ import annotations

import dataclasses
import datetime
import posixpath
from collections.abc import Mapping

from kubeboot.base import clocks
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import RUNS, Volume
from kubeboot.components.etcd import client_certificate, local_member
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, ExternalEtcd
from kubeboot.engine.step import Check, ConfiguredUnit, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.pki import addresses, sealed
from kubeboot.pki.addresses import loopback
from kubeboot.steps import files as file_steps
from kubeboot.steps.restarts import API_SERVER, read_api_server

_MOUNTED = (PKI_DIR, "/etc/ssl/certs", "/etc/pki/ca-trust", "/etc/pki/tls/certs")
"""The directories that the API server's container mounts anyway."""
_STACKED = tuple((addresses.url(address, CLIENT_PORT),) for address in ("127.0.0.1", "::1"))

_NOTICE = datetime.timedelta(days=30)
_INPUTS = (
    "etcd-cafile",
    "service-account-signing-key-file",
    "service-account-key-file",
    "encryption-provider-config",
)
"""The flags for files that the API server reads only at startup, in the order of `api_server_pod`."""


def api_server_etcd(spec: ClusterSpec, node: NodeSettings) -> ExternalEtcd:
    """Return the endpoints and certificate files that this machine's API server uses for etcd."""
    stacked = ExternalEtcd(endpoints=(addresses.url(loopback(node.address), CLIENT_PORT),))
    return spec.etcd.external or stacked


def flags(etcd: ExternalEtcd) -> tuple[tuple[str, str], ...]:
    """Return kube-apiserver's flags for etcd, as kubeadm writes them."""
    return (
        ("etcd-cafile", etcd.ca_file),
        ("etcd-certfile", etcd.cert_file),
        ("etcd-keyfile", etcd.key_file),
        ("etcd-servers", ",".join(etcd.endpoints)),
    )


def volumes(spec: ClusterSpec) -> tuple[Volume, ...]:
    """Return volumes for the certificate files in directories that the container does not already mount."""
    if spec.etcd.external is None:
        return ()
    directories = sorted({posixpath.dirname(path) for path in certificate_files(spec.etcd.external).values()})
    unmounted = [
        path
        for path in directories
        if not _is_below(path, (*_MOUNTED, *(p for p in directories if p != path)))
    ]
    return tuple(Volume(f"etcd-certs-{n}", path, path) for n, path in enumerate(unmounted))


def _is_below(path: str, directories: tuple[str, ...]) -> bool:
    return any(f"{path}/".startswith(f"{above}/") for above in directories)


def certificate_files(etcd: ExternalEtcd) -> Mapping[str, str]:
    """Return the files' paths, keyed by the names under which control planes share them."""
    return dict(zip(sealed.EXTERNAL_ETCD_FILES, (etcd.ca_file, etcd.cert_file, etcd.key_file), strict=True))


class EnsureClientFile(file_steps.EnsureFile):
    """A correct file that the user has provided stays as it is, because etcd itself may read it too.

    It is the user's if it is outside of the cluster's PKI, is a symbolic link, or belongs to another user.
    """

    def check(self, view: View, values: Values) -> Check:
        stat = view.host.stat(self.path)
        is_provided = stat and (not _is_below(self.path, (PKI_DIR,)) or stat.kind == "link" or stat.uid != 0)
        return Ok() if is_provided and view.host.read(self.path) == self.data else super().check(view, values)


class EnsureClientCertificate(EnsureClientFile):
    """A certificate that an earlier run has renewed stays, even if that run did not reach the lead."""

    def check(self, view: View, values: Values) -> Check:
        own = view.host.read(self.path) or b""
        if own != self.data and client_certificate.is_equivalent(own, self.data):
            return dataclasses.replace(self, data=own).check(view, values)
        result, soon = super().check(view, values), clocks.utc_now() + _NOTICE
        if isinstance(result, Ok) and client_certificate.has_expired(own, soon):
            end = client_certificate.expiry(own)
            return Ok(f"{self.path} is valid only until {end:%Y-%m-%d}, and kubeboot cannot renew it")
        return result


def steps(spec: ClusterSpec, node: NodeSettings, given: Mapping[str, bytes]) -> tuple[Step, ...]:
    """Return one step for each file in `given`. Files that the user has installed are left alone."""
    paths = certificate_files(spec.etcd.external) if spec.etcd.external else {}
    declared = {each.path for each in node.pools.files if each.data is not None}
    return tuple(
        (EnsureClientCertificate if name == client_certificate.FILE else EnsureClientFile)(
            id=f"pki/{name.replace('.', '-')}",
            title=f"Install {path}",
            on=node.name,
            path=path,
            data=given[name],
            mode=0o600 if name.endswith(".key") else 0o644,
            secret=True,
        )
        for name, path in paths.items()
        if name in given and path not in declared
    )


def read_manifest(view: HostView) -> ExternalEtcd | None:
    """Return the external etcd in this machine's API server manifest, or None if etcd is stacked."""
    flags = local_member.manifest_flags(read_api_server(view))
    if not flags:
        return None
    servers = tuple(flags.get("etcd-servers", "").split(","))
    if servers in _STACKED:
        return None
    ca_file, cert_file, key_file = (flags.get(f"etcd-{name}file", "") for name in ("ca", "cert", "key"))
    return ExternalEtcd(endpoints=servers, ca_file=ca_file, cert_file=cert_file, key_file=key_file)


class EnsureEtcdServers(file_steps.FileStep):
    """The API server connects to these URLs, at which dedicated etcd machines serve clients."""

    urls: tuple[str, ...]
    impact: Impact = Impact.API_GAP
    configures: ConfiguredUnit | None = RUNS
    path: str = API_SERVER

    def check(self, view: View, values: Values) -> Check:
        return (
            Ok()
            if self.is_current(view.host)
            else Drift(f"{self.path}: connect to etcd at {', '.join(self.urls)}", "change")
        )

    def apply(self, target: Target, values: Values) -> None:
        manifest = (target.host.read(self.path) or b"").decode()
        flags = local_member.manifest_flags(manifest.encode())
        servers = flags["etcd-servers"]
        changed = manifest.replace(f"--etcd-servers={servers}", f"--etcd-servers={','.join(self.urls)}")
        inputs = (flags[name] for name in _INPUTS if name in flags)
        digests = [target.host.sha256(path) or "" for path in inputs]
        target.host.write(self.path, static_pod.with_new_inputs(manifest, changed, digests).encode(), 0o600)

    def is_current(self, host: HostView) -> bool:
        """Return whether the manifest already has these URLs."""
        flags = local_member.manifest_flags(host.read(self.path))
        return flags.get("etcd-servers", "") in ("", ",".join(self.urls))
