"""Checks an external etcd: its certificates, its members, and whether it holds another cluster's data."""

from __future__ import annotations

import base64
import datetime
import functools
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from kubeboot.base import errors, unknown
from kubeboot.base.paths import PKI_DIR
from kubeboot.base.quoting import arg
from kubeboot.components.etcd import external_etcd, local_member
from kubeboot.config import versions
from kubeboot.config.spec import ClusterSpec, ExternalEtcd
from kubeboot.host.api import HostView
from kubeboot.kube.etcd import etcd_client
from kubeboot.kube.etcd.etcd_client import ClientCredentials, ProbeResult, StoredData
from kubeboot.pki import inspect
from kubeboot.preflight.model import Check, Finding, Level, MissingPath, PreflightContext, on_member
from kubeboot.preflight.mounts import path_to_name
from kubeboot.steps import restarts

MIN_VERSION = (3, 5, 24)
"""The same minimum version that kubeadm requires."""
_FIX_CREDENTIALS = (
    "copy the etcd client certificate to that path, or use --external-etcd with a file from "
    "`kubeboot etcd export`"
)


@on_member("only")
def placement(context: PreflightContext) -> Iterable[Finding]:
    """Reject a switch between local and external etcd, because a configuration change moves no data."""
    if "etcd-servers" not in local_member.manifest_flags(restarts.read_api_server(context.host)):
        return
    is_external = external_etcd.read_manifest(context.host) is not None
    if is_external != (context.spec.etcd.external is not None):
        current, configured = ("an external", "a local") if is_external else ("a local", "an external")
        yield Finding(
            "EtcdPlacement",
            f"this cluster's data is in {current} etcd, but the configuration specifies {configured} etcd",
            "set the same etcd.external as before, or pass the same --external-etcd"
            if is_external
            else "remove etcd.external; to move the data, take a snapshot and restore it into the new etcd",
        )


def _external(context: PreflightContext) -> ExternalEtcd | None:
    """Return the external etcd, or None on other machines than control planes, which do not use etcd."""
    return context.spec.etcd.external if context.node.role == "control_plane" else None


@on_member("same")
def credentials(context: PreflightContext) -> Iterable[Finding]:
    external = _external(context)
    if external is None:
        return
    missing = [path for path in external_etcd.certificate_files(external).values() if not context.file(path)]
    unknown_content = {each.path for each in context.node.pools.files if each.data is None}
    for path in (path for path in missing if path not in unknown_content):
        yield MissingPath(
            f"ExternalEtcdFile-{path_to_name(path)}", f"{path} does not exist or is empty", _FIX_CREDENTIALS
        )
    if not missing:
        yield from _check_certificates(context, external)


def _check_certificates(context: PreflightContext, external: ExternalEtcd) -> Iterable[Finding]:
    certificate, key = context.file(external.cert_file) or b"", context.file(external.key_file) or b""
    now = datetime.datetime.now(datetime.UTC)
    for path, problems in (
        (external.cert_file, inspect.client_problems(certificate, key, at=now)),
        (external.ca_file, inspect.trust_problems(context.file(external.ca_file) or b"")),
    ):
        if problems:
            message = f"{path} {' and '.join(problems)}"
            yield Finding(f"ExternalEtcdCertificate-{path_to_name(path)}", message, _FIX_CREDENTIALS)


@on_member("same")
def members(context: PreflightContext) -> Iterable[Finding]:
    """Check the members. An unavailable member is only a warning as long as a majority responds."""
    identity = _identity(context)
    if identity is None:
        return
    probed = _probe_members(context, identity)
    down = [member for member in probed if member.problem]
    for member in down:
        yield Finding(
            f"ExternalEtcd-{_host(member)}",
            f"etcd at {member.server}: {member.problem}",
            "check that etcd is running with this client URL, that its port is open from this machine, and "
            "that its certificate is signed by etcd.external.caFile",
            "warning" if len(down) * 2 < len(probed) else "error",
            about=urlsplit(member.server).hostname or "",
        )
    for member in probed:
        version = versions.parse(member.version)
        if version is not None and (version.major, version.minor, version.patch) < MIN_VERSION:
            yield Finding(
                "ExternalEtcdVersion",
                f"etcd at {member.server} has version {member.version}; Kubernetes needs "
                f"{'.'.join(map(str, MIN_VERSION))} or newer",
                "upgrade etcd first, one member at a time",
            )
    clusters = {member.cluster_id: member.server for member in probed if member.cluster_id}
    if len(clusters) > 1:
        yield Finding(
            "ExternalEtcdCluster",
            f"the endpoints belong to {len(clusters)} etcd clusters: {', '.join(clusters.values())}",
            "list only members of one etcd cluster in etcd.external.endpoints",
        )


@on_member("adapt")
def data(context: PreflightContext) -> Iterable[Finding]:
    """Check that etcd is empty or holds this cluster's data. Clusters sharing a prefix corrupt each other."""
    identity = None if context.cluster else _identity(context)
    if identity is None:
        return
    content = read_content(context.host, context.spec, identity)
    if isinstance(content, unknown.Unknown):
        message = f"kubeboot cannot tell whether another cluster uses this etcd: {content.why}"
        level: Level = "warning" if context.is_diagnosis else "error"
        yield Finding("Unchecked-data", message, "run the same command again when etcd responds", level)
        return
    ca = base64.b64encode(context.file(f"{PKI_DIR}/ca.crt") or b"-")
    uses_this_etcd = context.is_managed and external_etcd.read_manifest(context.host) is not None
    if not content.readable:
        yield Finding(
            "ExternalEtcdUnseen",
            "the data in etcd cannot be read, so kubeboot cannot tell whether another cluster uses this etcd",
            f"check it: etcdctl get {arg(prefix(context.spec))} --prefix --keys-only --limit 3",
            "warning" if context.is_diagnosis or external_etcd.read_manifest(context.host) else "error",
        )
    elif not content.empty and (content.authority != ca if content.authority else not uses_this_etcd):
        yield Finding(
            "ExternalEtcdData",
            f"etcd holds another cluster's data under the prefix {prefix(context.spec)}",
            _fix_used_prefix(prefix(context.spec)),
            member_hint="set etcd.external.endpoints and the API server's etcd-prefix back to this cluster's "
            f"values; if they are unchanged, check that {PKI_DIR}/ca.crt is this cluster's CA",
        )


def _fix_used_prefix(used: str) -> str:
    """Return the hint for a prefix that is in use. The data may be all that is left of a cluster."""
    return (
        "if that cluster has lost its control planes, `kubeboot restore FILE` gives it new ones and keeps "
        f"the data; `etcdctl get {arg(used)}{etcd_client.CLUSTER_INFO}` identifies it; "
        "for a new cluster, use a dedicated etcd, or set another etcd-prefix in apiServer.extraArgs"
    )


def servers(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the URLs at which etcd accepts HTTP requests."""
    external = spec.etcd.external
    return (external.http_endpoints or external.endpoints) if external else ()


def prefix(spec: ClusterSpec) -> str:
    """Return the prefix of the API servers' keys in etcd."""
    configured = [arg.value for arg in spec.api_server.extra_args if arg.name == "etcd-prefix"]
    name = (configured or ["registry"])[-1].strip("/")
    return f"/{name}/" if name else "/"


def _identity(context: PreflightContext) -> ClientCredentials | None:
    """Return the client credentials, or None if there is no external etcd or `credentials` has findings."""
    external = _external(context)
    if external is None or any(True for _ in credentials(context)):
        return None
    ca, certificate, key = (
        context.file(path) or b"" for path in external_etcd.certificate_files(external).values()
    )
    return ClientCredentials(ca, certificate, key) if ca and certificate and key else None


def _probe_members(context: PreflightContext, identity: ClientCredentials) -> Sequence[ProbeResult]:
    def probe(server: str) -> ProbeResult:
        return etcd_client.probe_member(identity, server, context.host.dial)

    with ThreadPoolExecutor(8, thread_name_prefix="etcd") as pool:
        return tuple(pool.map(probe, servers(context.spec)))


def read_content(
    host: HostView, spec: ClusterSpec, identity: ClientCredentials
) -> StoredData | unknown.Unknown:
    """Return the data from the first member that shows it, or Unknown if no member responds."""
    read = functools.partial(etcd_client.read_stored_data, identity, dialler=host.dial)
    result: StoredData | unknown.Unknown | None = None
    for server in servers(spec):
        found = unknown.attempt(functools.partial(read, server, prefix(spec)), errors.Unreachable)
        if isinstance(found, StoredData) and found.readable:
            return found
        result = result if isinstance(result, StoredData) else found
    return StoredData() if result is None else result


def _host(member: ProbeResult) -> str:
    return member.server.removeprefix("https://").removeprefix("http://")


CHECKS: tuple[Check, ...] = (placement, credentials, members, data)
