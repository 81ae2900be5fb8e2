"""The kubeconfigs of a control plane's administrators and components, and its kubelet's certificate."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Callable, Sequence

from kubeboot.base import clocks
from kubeboot.base.paths import KUBELET_PODS_DIR
from kubeboot.components.credentials import admin_group, certificates
from kubeboot.components.kubelet import certificate
from kubeboot.components.kubelet import kubeconfig as kubelet_kubeconfig
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Later, Ok, Part, Step, Target, View, recast
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import administrators
from kubeboot.pki import addresses, build, inspect, kubeconfig, pem, profiles
from kubeboot.pki.kubeconfig import Kubeconfig
from kubeboot.steps import files, restarts


def _check(
    path: str, view: View, values: Values, find_problems: Callable[[bytes, build.KeyPair], tuple[str, ...]]
) -> Check:
    """Check that a kubeconfig exists, has no problems, and is readable only by root."""
    data = view.host.read(path)
    if data is None:
        return Drift(f"create {path}")
    signer = values.get(certificates.CA)
    if signer is None:
        return Later("the cluster CA")
    problems = find_problems(data, signer.reveal())
    if problems:
        return Drift(f"{posixpath.basename(path)} {' and '.join(problems)}", "change")
    return certificates.check_permissions(view, path)


class EnsureKubeconfig(Step):
    """A kubeconfig with a client certificate, signed by the CA on this machine."""

    identity: profiles.Identity
    server: str
    cluster: str
    tls_server_name: str
    days: int
    algorithm: str = "ECDSA-P256"
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    def check(self, view: View, values: Values) -> Check:
        return _check(self.identity.path, view, values, self._problems)

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.identity.path)

    def apply(self, target: Target, values: Values) -> None:
        signer = values.need(certificates.CA).reveal()
        pair = self._valid_pair(target.view, signer) or self._new_pair(target.view, signer)
        wanted = dataclasses.replace(self._wanted(signer), certificate=pair.certificate, key=pair.key)
        target.host.write(self.identity.path, kubeconfig.encode(wanted), certificates.KEY_MODE)

    def _wanted(self, signer: build.KeyPair) -> Kubeconfig:
        return Kubeconfig(
            cluster=self.cluster,
            server=self.server,
            authority=signer.certificate,
            user=self.identity.common_name,
            tls_server_name=self.tls_server_name,
        )

    def _problems(self, data: bytes, signer: build.KeyPair) -> tuple[str, ...]:
        try:
            current = kubeconfig.decode(data)
        except ValueError as problem:
            return (f"is {problem}",)
        if current.certificate_file:
            return ("refers to a certificate file instead of embedding the certificate",)
        certificate_problems = self._pair_problems(build.KeyPair(current.certificate, current.key), signer)
        described = tuple(f"has a certificate that {problem}" for problem in certificate_problems)
        return (*kubeconfig.differences(current, self._wanted(signer)), *described)

    def _pair_problems(self, pair: build.KeyPair, signer: build.KeyPair) -> tuple[str, ...]:
        renew = certificates.renew_days(self.days)
        profile, parent = self.identity.profile, signer.certificate
        return inspect.problems(
            pair.certificate, pair.key, profile, parent, at=self.clock(), renew_days=renew
        )

    def _valid_pair(self, view: View, signer: build.KeyPair) -> build.KeyPair | None:
        """Return the existing kubeconfig's certificate if it is valid. It is kept whatever else changes."""
        if (current := kubeconfig.decode_or_none(view.host.read(self.identity.path))) is None:
            return None
        pair = build.KeyPair(current.certificate, current.key)
        return None if self._pair_problems(pair, signer) else pair

    def _new_pair(self, view: View, signer: build.KeyPair) -> build.KeyPair:
        key = build.new_key(self.algorithm)
        profile = self.identity.profile
        certificate = build.certificate(profile, key.public_key(), signer, days=self.days, at=self.clock())
        return build.KeyPair(certificate, pem.encode_key(key))


class RenewKubeconfig(EnsureKubeconfig):
    """A kubeconfig that is kept up to date only on machines that already have it."""

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.stat(self.identity.path) is None else super().check(view, values)


class EnsureAdmin(EnsureKubeconfig):
    """admin.conf, which keeps its group. Only `admin_group` changes that, because it needs the API."""

    def check(self, view: View, values: Values) -> Check:
        return self._with_own_group(view).check(view, values)

    def apply(self, target: Target, values: Values) -> None:
        self._with_own_group(target.view).apply(target, values)

    def _with_own_group(self, view: View) -> EnsureKubeconfig:
        identity = profiles.administrator(administrators.newest(admin_group.issued_group(view.host)))
        return dataclasses.replace(recast(self, EnsureKubeconfig), identity=identity)


class EnsureSuperAdmin(EnsureKubeconfig):
    """super-admin.conf of a new cluster. An administrator may remove it once the cluster has started."""

    def check(self, view: View, values: Values) -> Check:
        host = view.host
        if (
            host.stat(self.identity.path) is None
            and restarts.has_api_server(host)
            and host.listdir(KUBELET_PODS_DIR)
        ):
            return Ok()
        return super().check(view, values)


class EnsureStandaloneKubeconfig(EnsureKubeconfig):
    """A component's kubeconfig at kubeadm's path. It contains the certificate, so pods can mount it alone."""

    pair: certificates.PairFiles

    def _new_pair(self, view: View, signer: build.KeyPair) -> build.KeyPair:
        """Return a copy of the component's own pair, which does not require the CA key."""
        return build.KeyPair(
            view.host.read(self.pair.certificate) or b"", view.host.read(self.pair.key) or b""
        )


class EnsureComponentKubeconfig(files.FileStep):
    """The kubeconfig that a component mounts. It refers to files, so a renewal needs no restart."""

    identity: profiles.Identity
    pair: certificates.PairFiles
    server: str
    cluster: str

    def check(self, view: View, values: Values) -> Check:
        return _check(self.path, view, values, self._problems)

    def apply(self, target: Target, values: Values) -> None:
        wanted = self._wanted(values.need(certificates.CA).reveal())
        target.host.write(self.path, kubeconfig.encode(wanted), certificates.KEY_MODE)

    def _wanted(self, signer: build.KeyPair) -> Kubeconfig:
        return Kubeconfig(
            cluster=self.cluster,
            server=self.server,
            authority=signer.certificate,
            user=self.identity.common_name,
            certificate_file=self.pair.certificate,
            key_file=self.pair.key,
        )

    def _problems(self, data: bytes, signer: build.KeyPair) -> tuple[str, ...]:
        return kubeconfig.file_differences(data, self._wanted(signer))


def init_steps(
    spec: ClusterSpec, node: NodeSettings, control_plane: str, clock: clocks.Clock = clocks.utc_now
) -> tuple[Step, ...]:
    """Return the steps for all kubeconfigs of the first control plane and for its kubelet's certificate.

    `control_plane` is the controlPlaneEndpoint ("host:port"), which may point to any API server.
    """
    clients = _client_steps(spec, node, control_plane, clock)
    kubelet = kubelet_kubeconfig.step(spec, node, _kubelet_servers(spec, node))
    return (*clients, kubelet, _kubelet_certificate(spec, node, clock))


def join_steps(spec: ClusterSpec, node: NodeSettings, control_plane: str) -> tuple[Step, ...]:
    """Return the kubeconfig steps for a joining control plane, which gets no super-admin.conf.

    The kubelet starts long before this machine's API server, so it connects through haproxy to the others.
    """
    all_steps = _client_steps(spec, node, control_plane, clocks.utc_now)
    clients = (step for step in all_steps if step.id != "kubeconfig/super-admin")
    kubelet = kubelet_kubeconfig.step(spec, node, _kubelet_servers(spec, node)[::-1])
    return (*clients, kubelet, _kubelet_certificate(spec, node, clocks.utc_now))


def super_admin_step(spec: ClusterSpec, node: NodeSettings, control_plane: str) -> Step:
    """Return the step that updates super-admin.conf if it exists, as on the first control plane."""
    row = next(row for row in profiles.IDENTITIES if row.name == "super-admin")
    server = f"https://{control_plane}"
    return _administrator_step(row, server, spec, node, clocks.utc_now, kind=RenewKubeconfig)


def _client_steps(
    spec: ClusterSpec, node: NodeSettings, control_plane: str, clock: clocks.Clock
) -> tuple[Step, ...]:
    kinds = {"admin": EnsureAdmin, "super-admin": EnsureSuperAdmin}
    server, rows = f"https://{control_plane}", profiles.IDENTITIES
    return (
        *(
            _administrator_step(row, server, spec, node, clock, kinds[row.name])
            for row in rows
            if not row.local
        ),
        *(step for row in rows if row.local for step in _component_steps(row, spec, node, clock)),
    )


def _kubelet_servers(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    return endpoint.control_plane_api_urls(spec, _own_api_server(spec, node))


def _own_api_server(spec: ClusterSpec, node: NodeSettings) -> str:
    return addresses.url(node.address, spec.api_server.bind_port)


def _component_steps(
    row: profiles.Identity, spec: ClusterSpec, node: NodeSettings, clock: clocks.Clock
) -> tuple[Step, ...]:
    certificate = next(each for each in profiles.CERTIFICATES if each.name == row.name)
    own = EnsureComponentKubeconfig(
        id=f"kubeconfig/{row.name}",
        title=f"Write kube-{row.name}'s kubeconfig",
        on=node.name,
        requires=frozenset({f"pki/{certificate.name}"}),
        part=Part.CONTROLLERS,  # it may name files that only the new pod can see
        consumes=frozenset({certificates.CA}),
        identity=row,
        pair=certificates.pair_files(certificate.file),
        server=_own_api_server(spec, node),
        cluster=spec.cluster_name,
        path=profiles.component_kubeconfig(row.name),
    )
    standalone = EnsureStandaloneKubeconfig(
        id=f"{own.id}-standalone",
        title=f"Write {row.name}.conf",
        on=node.name,
        requires=own.requires,
        consumes=own.consumes,
        identity=row,
        pair=own.pair,
        server=own.server,
        cluster=own.cluster,
        tls_server_name="",
        days=spec.certificates.validity_days,
        clock=clock,
    )
    return (own, standalone)


def _administrator_step(
    row: profiles.Identity,
    server: str,
    spec: ClusterSpec,
    node: NodeSettings,
    clock: clocks.Clock,
    kind: type[EnsureKubeconfig],
) -> Step:
    return kind(
        id=f"kubeconfig/{row.name}",
        title=f"Write {row.name}.conf",
        on=node.name,
        consumes=frozenset({certificates.CA}),
        identity=row,
        server=server,
        cluster=spec.cluster_name,
        tls_server_name=profiles.SERVER_NAME,
        days=spec.certificates.validity_days,
        algorithm=spec.certificates.algorithm,
        clock=clock,
    )


def _kubelet_certificate(spec: ClusterSpec, node: NodeSettings, clock: clocks.Clock) -> Step:
    return certificate.EnsureKubeletCertificate(
        id="kubelet/client-certificate",
        title="Issue the kubelet's client certificate",
        on=node.name,
        consumes=frozenset({certificates.CA}),
        profile=profiles.kubelet_profile(node.name),
        days=spec.certificates.validity_days,
        algorithm=spec.certificates.algorithm,
        clock=clock,
    )
