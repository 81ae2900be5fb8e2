"""An etcd client that uses etcd's JSON gateway over mutual TLS."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import functools
import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from kubeboot.base import clocks, errors, outages, read_only, retries, unknown
from kubeboot.base.answer_limits import Lines, TooLarge
from kubeboot.base.yaml_text import to_base64
from kubeboot.kube.clients import answers, http
from kubeboot.kube.clients.api import ApiBusy, ApiTimeout, ApiUnavailable
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.kube.etcd.etcd_api import (
    CLIENT_PORT,
    Alarm,
    EtcdRefused,
    EtcdUnavailable,
    Member,
    MemberStatus,
    NoEtcdMember,
    knows_leader,
    range_end,
)
from kubeboot.pki import addresses as pki_addresses
from kubeboot.pki import build, pem, profiles

REQUEST_TIMEOUT = 5.0
_STATUS = "/v3/maintenance/status"
_DOWNGRADING = "downgrade job in progress"
_LEARNER_REFUSES = "not supported for learner"
_SNAPSHOT_END = 64
_PAGE = 25
"""The number of values per response. Each has up to 1.5 MB, or 2 MB in base64."""
MAX_ANSWER = 64 << 20
"""The maximum size of a response in bytes."""
_HEAD = 136
"""The number of base64 characters that `value_heads` decodes of each value."""


@dataclasses.dataclass(frozen=True)
class ClientCredentials:
    """A client certificate for etcd, its key, and the etcd CA (PEM)."""

    authority: bytes
    certificate: bytes = dataclasses.field(repr=False)
    key: bytes = dataclasses.field(repr=False)


def issue_credentials(authority: build.KeyPair, at: Callable[[], Any] = clocks.utc_now) -> ClientCredentials:
    """Issue a client certificate that is valid for a day, signed by the etcd CA and kept in memory."""
    certificate = next(
        certificate for certificate in profiles.CERTIFICATES if certificate.name == "etcd-healthcheck-client"
    )
    profile = profiles.Profile(certificate.common_name, usages=certificate.usages)
    key = build.new_key()
    signed = build.certificate(profile, key.public_key(), authority, days=1, at=at())
    return ClientCredentials(authority.certificate, signed, pem.encode_key(key))


def client_urls(addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the client URLs of members at these addresses."""
    return tuple(pki_addresses.url(address, CLIENT_PORT) for address in addresses)


class Client:
    """Sends requests to any member that responds. It tries `servers` first, then the members' own URLs."""

    def __init__(
        self,
        credentials: ClientCredentials,
        servers: Sequence[str],
        lock: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext,
        dialler: http.Dialler = http.dial_directly,
        tls_server_name: str = "localhost",
    ) -> None:
        self._credentials = credentials
        self._server_name = tls_server_name
        self._servers = tuple(servers)
        self._route = outages.Route(outages.Service.ETCD, (self._servers, dialler))
        self._lock = lock
        self._dialler = dialler
        self._sessions: dict[str, Session] = {}

    def members(self) -> tuple[Member, ...]:
        members = self._list_members(linearizable=True)
        read_only.ahead(*(functools.partial(self.health_problem, member) for member in members))
        return members

    def stored_members(self) -> tuple[Member, ...]:
        """Return the members as one member has stored them. This needs no quorum."""
        return self._list_members(linearizable=False)

    def _list_members(self, *, linearizable: bool) -> tuple[Member, ...]:
        body = self._request("/v3/cluster/member/list", {"linearizable": linearizable})
        members = tuple(Member.from_json(str(entry["ID"]), entry) for entry in body.get("members", ()))
        urls = [url for member in members if not member.learner for url in member.client_urls]
        self._servers = tuple(dict.fromkeys((*self._servers, *urls)))
        return tuple(sorted(members, key=lambda member: member.peer_urls))

    def health_problem(self, member: Member) -> str | None:
        if not member.client_urls:
            return f"{member.label} has not been started"
        server = member.client_urls[0]

        def check() -> None:
            if not knows_leader(_own_status(member, self._status_once(server))):
                raise ApiBusy(f"{member.label} has no leader")

        route = _route_of(self._session_to(server))
        result = unknown.attempt(lambda: retries.call(check, route, is_check=True, is_optional=True))
        return None if result is None else result.why

    def status(self, server: str) -> Mapping[str, Any]:
        """Return the status of the member at this URL. Raise ApiUnavailable if it does not respond."""
        read, route = functools.partial(self._status_once, server), _route_of(self._session_to(server))
        return retries.call(read, route, is_optional=True, ends_outage=knows_leader)

    def _status_once(self, server: str) -> Mapping[str, Any]:
        return self._post(server, _STATUS, {}, REQUEST_TIMEOUT)

    def status_of(self, member: Member) -> Mapping[str, Any]:
        """Return a started member's status. Raise ApiUnavailable if another member now has its address."""
        return _own_status(member, self.status(member.client_urls[0]))

    def member_status(self, member: Member) -> MemberStatus:
        if not member.client_urls:
            raise NoEtcdMember(f"{member.label} has not been started")
        fields = self.status_of(member)
        return MemberStatus(
            version=str(fields.get("version", "")),
            storage_version=str(fields.get("storageVersion", "")),
            leads=str(fields.get("leader", "0")) == member.id,
            problems=tuple(map(str, fields.get("errors") or ())),
        )

    def alarms(self) -> tuple[Alarm, ...]:
        """Return the alarms that are raised for any member."""
        entries = self._request("/v3/maintenance/alarm", {"action": "GET"}).get("alarms", ())
        return tuple(Alarm(str(e.get("alarm", "UNKNOWN")), str(e.get("memberID", "0"))) for e in entries)

    def sample_values(self, prefix: str, count: int) -> Mapping[str, bytes]:
        """Return the `count` oldest and the `count` newest values under a prefix, by their last change.

        This needs no quorum, so the values may be slightly out of date.
        """
        start = prefix.encode()
        request = {"key": to_base64(start), "range_end": to_base64(range_end(start)), "limit": count}
        pages = (
            self._request(
                "/v3/kv/range", {**request, "sort_target": "MOD", "sort_order": order, "serializable": True}
            )
            for order in ("ASCEND", "DESCEND")
        )
        return {
            base64.b64decode(row["key"]).decode(errors="replace"): base64.b64decode(row.get("value", ""))
            for page in pages
            for row in page.get("kvs", ())
        }

    def value_heads(self, prefix: str) -> Mapping[str, bytes]:
        return {key: base64.b64decode(value[:_HEAD]) for key, value in self._encoded_values(prefix)}

    def read_values(self, prefix: str) -> Mapping[str, bytes]:
        return {key: base64.b64decode(value) for key, value in self._encoded_values(prefix)}

    def _encoded_values(self, prefix: str) -> Iterator[tuple[str, str]]:
        """Yield the keys under a prefix, with their values in base64."""
        start, end = prefix.encode(), range_end(prefix.encode())
        while True:
            request = {"key": to_base64(start), "range_end": to_base64(end), "limit": _PAGE}
            body = self._request("/v3/kv/range", request)
            rows = [(base64.b64decode(row["key"]), row.get("value", "")) for row in body.get("kvs", ())]
            yield from ((key.decode(), value) for key, value in rows)
            if not rows or not body.get("more"):
                return
            if rows[-1][0] < start:
                raise EtcdRefused(f"etcd returns the same keys below {prefix} again")
            start = rows[-1][0] + b"\0"

    def write_values(self, values: Mapping[str, bytes | None]) -> None:
        for key, value in values.items():
            encoded = to_base64(key.encode())
            if value is None:
                self._request("/v3/kv/deleterange", {"key": encoded})
            else:
                self._request("/v3/kv/put", {"key": encoded, "value": to_base64(value)})

    def move_leader(self, to: Member) -> None:
        def transfer() -> None:
            leader = str(self._status_once(to.client_urls[0]).get("leader", "0"))
            if leader == to.id:
                return
            url = next((each.client_urls[0] for each in self.members() if each.id == leader), None)
            if url is None:
                raise EtcdUnavailable("etcd has no leader")
            self._post(url, "/v3/maintenance/transfer-leadership", {"targetID": to.id}, REQUEST_TIMEOUT)

        retries.call(transfer, self._route, is_optional=True)

    def downgrade(self, version: str) -> None:
        for action in ("VALIDATE", "ENABLE"):
            send = functools.partial(
                self._send, "/v3/maintenance/downgrade", {"action": action, "version": version}
            )
            try:
                retries.call(send, self._route)
            except EtcdRefused as refusal:
                if action != "ENABLE" or _DOWNGRADING not in refusal.message:
                    raise

    @contextlib.contextmanager
    def snapshot(self, server: str) -> Iterator[Iterator[bytes]]:
        """Stream a member's database, followed by its sha256. This needs no quorum."""
        headers = {"Content-Type": "application/json"}
        path = "/v3/maintenance/snapshot"
        with self._session_to(server).stream("POST", path, b"{}", headers, REQUEST_TIMEOUT * 6) as answer:
            if answer.status != 200:
                raise EtcdRefused(f"etcd responded to the snapshot request with HTTP {answer.status}")
            yield _snapshot_chunks(answer.chunks)

    def add_learner(self, peer_url: str) -> None:
        self._send("/v3/cluster/member/add", {"peerURLs": [peer_url], "isLearner": True})

    def promote(self, member: Member) -> None:
        self._send("/v3/cluster/member/promote", {"ID": member.id})

    def set_peer_url(self, member: Member, peer_url: str) -> None:
        self._send("/v3/cluster/member/update", {"ID": member.id, "peerURLs": [peer_url]})

    def remove(self, member: Member) -> None:
        own_urls = frozenset(member.client_urls)
        self._send("/v3/cluster/member/remove", {"ID": member.id}, last=own_urls)

    def exclusively(self) -> AbstractContextManager[None]:
        return self._lock()

    def close(self) -> None:
        """Close all connections; the next request opens a new one."""
        for session in self._sessions.values():
            session.close()

    def ask(self, path: str, data: Mapping[str, Any]) -> Mapping[str, Any]:
        """Send a read-only request to the JSON gateway of any member, and return the response."""
        return self._request(path, data)

    def _request(self, path: str, data: Mapping[str, Any]) -> Mapping[str, Any]:
        """Send a request that is safe to repeat."""
        needs_quorum = data.get("linearizable", not data.get("serializable"))
        send = functools.partial(self._send, path, data, is_repeatable=True)
        return retries.call(send, self._route, ends_outage=lambda _: needs_quorum)

    def _send(
        self,
        path: str,
        data: Mapping[str, Any],
        last: frozenset[str] = frozenset(),
        *,
        is_repeatable: bool = False,
    ) -> Mapping[str, Any]:
        """Try members until one responds. Those that do not respond are tried last from then on.

        A change that has timed out may have been applied, so no other member receives it.
        """
        failures: list[ApiUnavailable] = []
        for server in sorted(self._servers, key=lambda url: url in last):
            try:
                return self._post(server, path, data, REQUEST_TIMEOUT)
            except ApiUnavailable as error:
                failures.append(error)
                self._servers = (*(s for s in self._servers if s != server), server)
                if isinstance(error, ApiTimeout) and not is_repeatable:
                    break
        raise silence(failures)

    def _post(self, server: str, path: str, data: Mapping[str, Any], timeout: float) -> Mapping[str, Any]:
        body = json.dumps(data).encode()
        session, headers = self._session_to(server), {"Content-Type": "application/json"}
        answer = read_only.once(
            (session.identity, path, body),
            lambda: session.request("POST", path, body, headers, timeout, MAX_ANSWER),
            lambda response: _is_reusable(path, response),
        )
        retries.record_response(self._route)
        fields = http.json_object(answer.body)
        if answer.status == 200 and fields is not None:
            return fields
        fields = fields or {}
        reason = str(fields.get("message") or fields.get("error") or answer.status)
        if _is_unavailable(answer.status, reason):
            raise ApiBusy(f"{server}: {reason}")
        raise EtcdRefused(f"etcd reports: {reason}")

    def _session_to(self, server: str) -> Session:
        return self._sessions.get(server) or self._sessions.setdefault(server, self._session(server))

    def _session(self, server: str) -> Session:
        credentials = self._credentials
        endpoint = Endpoint(
            server,
            credentials.authority,
            credentials.certificate,
            credentials.key,
            tls_server_name=self._server_name,
        )
        return Session(endpoint, self._dialler)


class MemberClient(Client):
    """A client for the one member at `server`. It never falls back to another, which would hide a failure."""

    def __init__(
        self, credentials: ClientCredentials, server: str, dialler: http.Dialler = http.dial_directly
    ) -> None:
        super().__init__(credentials, (server,), dialler=dialler)
        self._server = server

    def own_status(self) -> Mapping[str, Any]:
        """Return this member's status."""
        return self.status(self._server)

    def look(self, path: str, data: Mapping[str, Any]) -> Mapping[str, Any]:
        """Send a read-only request once. Its failure begins no outage, because the caller can do without."""
        return self._post(self._server, path, data, REQUEST_TIMEOUT)

    def cluster_version(self) -> str:
        """Return the version that the members have agreed on, such as `3.7.0`; empty if there is none yet."""
        answer = self._session_to(self._server).request("GET", "/version", timeout=REQUEST_TIMEOUT)
        version = str((http.json_object(answer.body) or {}).get("etcdcluster", ""))
        return version if version[:1].isdigit() else ""

    def _send(
        self,
        path: str,
        data: Mapping[str, Any],
        last: frozenset[str] = frozenset(),
        *,
        is_repeatable: bool = False,
    ) -> Mapping[str, Any]:
        return self._post(self._server, path, data, REQUEST_TIMEOUT)


def silence(failures: Sequence[errors.KubebootError]) -> EtcdUnavailable:
    """Return the error for a request that has failed on every member."""
    reasons = "; ".join(each.message for each in failures) or "no member is known"
    error = EtcdUnavailable(
        f"no etcd member responds: {reasons}",
        hint="see the etcd log on a control plane: /var/log/pods/kube-system_etcd-*",
    )
    error.is_temporary = any(each.is_temporary for each in failures)
    error.may_last = any(each.is_temporary and each.may_last for each in failures)
    return error


def _route_of(session: Session) -> outages.Route:
    return dataclasses.replace(session.route, service=outages.Service.ETCD)


def _own_status(member: Member, fields: Mapping[str, Any]) -> Mapping[str, Any]:
    if str((fields.get("header") or {}).get("member_id", member.id)) != member.id:
        raise ApiUnavailable(f"{member.client_urls[0]} now belongs to another member, not {member.label}")
    return fields


def _is_reusable(path: str, response: http.Response) -> bool:
    """Values would fill the memory, and a member without a leader is asked again."""
    if response.status != 200 or path.startswith("/v3/kv/"):
        return False
    return path != _STATUS or knows_leader(http.json_object(response.body) or {})


def _is_unavailable(status: int, reason: str) -> bool:
    """Return whether to try another member. A working member also returns 503, for `unhealthy cluster`."""
    if answers.is_election_error(reason):
        return True
    return _LEARNER_REFUSES in reason if "etcdserver: " in reason else status in (429, 502, 503, 504)


def _snapshot_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Decode the gateway's stream: one JSON object per line, with the next bytes in base64."""
    left = math.inf
    try:
        for line in Lines(http.MAX_ANSWER).read(chunks):
            blob, remaining = _decode_chunk(line)
            if (left := left - max(len(blob), 1)) < 0:
                raise EtcdRefused("etcd sends a larger snapshot than it has announced")
            # The checksum, and perhaps an empty message, follow the announced bytes.
            left = min(left, remaining + _SNAPSHOT_END) if remaining else left
            yield blob
    except TooLarge as error:
        raise EtcdRefused(f"etcd sent {error} in one message of a snapshot") from None


def _decode_chunk(line: bytes) -> tuple[bytes, int]:
    try:
        result = json.loads(line)["result"]
        return base64.b64decode(result.get("blob", "")), int(result.get("remaining_bytes", 0))
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, OverflowError):
        raise EtcdRefused(f"etcd reports: {line[:200].decode(errors='replace')}") from None


# Read-only probes of an external etcd: the health of its members, and which cluster's data it holds.
#
# Version and health are plain HTTP and need a client certificate alone. The rest is etcd's JSON gateway,
# which may be disabled, or need an etcd user.

CLUSTER_INFO = "configmaps/kube-public/cluster-info"
_AUTHORITY = b"certificate-authority-data:"


@dataclasses.dataclass(frozen=True)
class ProbeResult:
    """The result of probing a member. `problem`: why it is unreachable or unhealthy."""

    server: str
    problem: str = ""
    version: str = ""
    cluster_id: str = ""


@dataclasses.dataclass(frozen=True)
class StoredData:
    """Data below a prefix. `readable`: etcd allows reading it. `authority`: its cluster's CA, as base64."""

    readable: bool = False
    empty: bool = False
    authority: bytes = b""


def probe_member(
    credentials: ClientCredentials, server: str, dialler: http.Dialler = http.dial_directly
) -> ProbeResult:
    """Probe one member; errors are in the result."""
    with contextlib.closing(_session(credentials, server, dialler)) as session:
        try:
            version = str(_probe(session, "/version").get("etcdserver", ""))
            health = _probe(session, "/health")
        except (ApiUnavailable, EtcdRefused) as error:
            return ProbeResult(server, error.message)
        status = unknown.attempt(lambda: _probe(session, _STATUS, {}), EtcdRefused, ApiUnavailable)
    cluster_id = "" if isinstance(status, unknown.Unknown) else status.get("header", {}).get("cluster_id", "")
    problem = "" if str(health.get("health")).lower() == "true" else f"is not healthy: {health.get('reason')}"
    return ProbeResult(server, problem, version, str(cluster_id))


def read_stored_data(
    credentials: ClientCredentials, server: str, prefix: str, dialler: http.Dialler = http.dial_directly
) -> StoredData:
    """Find out which cluster's data is stored under a prefix, as far as etcd allows it. Silence raises."""
    session, key = _session(credentials, server, dialler), prefix.encode()
    try:
        any_key = _probe(
            session,
            "/v3/kv/range",
            {"key": to_base64(key), "range_end": to_base64(range_end(key)), "limit": "1"},
        )
        cluster_info = _probe(session, "/v3/kv/range", {"key": to_base64(key + CLUSTER_INFO.encode())})
    except EtcdRefused:
        return StoredData()
    finally:
        session.close()
    value = next((base64.b64decode(entry.get("value", "")) for entry in cluster_info.get("kvs", ())), b"")
    authorities = value.partition(_AUTHORITY)[2].split()
    return StoredData(True, not any_key.get("kvs"), authorities[0] if authorities else b"")


def _session(credentials: ClientCredentials, server: str, dialler: http.Dialler) -> Session:
    return Session(Endpoint(server, credentials.authority, credentials.certificate, credentials.key), dialler)


def _probe(session: Session, path: str, data: Mapping[str, Any] | None = None) -> Mapping[str, Any]:
    """Send a GET, or a POST if there is `data`. An unhealthy member answers a GET with JSON too."""
    url, body = session.endpoint.server + path, None if data is None else json.dumps(data).encode()

    def send() -> http.Response:
        answer = session.request("GET" if body is None else "POST", path, body, timeout=REQUEST_TIMEOUT)
        if body is not None and _is_unavailable(answer.status, answers.status_message(answer.body)):
            raise ApiBusy(f"{url} responds with HTTP {answer.status}")
        return answer

    # Each member of an external etcd is judged by itself, so it has a period of its own.
    answer = retries.call(send, session.route.path, is_check=True, is_optional=True)
    if body is not None and answer.status != 200:
        raise EtcdRefused(f"{url} responds with HTTP {answer.status}")
    if (fields := http.json_object(answer.body)) is None:
        raise EtcdRefused(f"the response from {url} is not from etcd")
    return fields
