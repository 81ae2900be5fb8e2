"""Checks that a machine's clock is plausible, because certificates are issued and validated by that clock.

The clock must not be earlier than a known past event, and the clocks of the control planes must agree.
"""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import unknown
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.load_balancer import haproxy
from kubeboot.host import model
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.pki import addresses, build, pem, profiles
from kubeboot.preflight.model import CONNECT_TIMEOUT, Finding, PreflightContext, on_member, read_each
from kubeboot.steps import connections

RELEASED = datetime.datetime(2026, 10, 26, tzinfo=datetime.UTC)
"""A date before the release of this kubeboot. Update it together with `config.versions`."""
LATEST = RELEASED + datetime.timedelta(days=20 * 365)
FIX = "timedatectl set-ntp true, or date -s"


@on_member("same")
def clock(context: PreflightContext) -> Iterable[Finding]:
    """Check the clock. A separate check compares a joining machine's clock with the cluster's."""
    peers = () if context.cluster else haproxy.read_api_servers(context.host)
    problem = find_problem(context.host, context.facts, peers)
    if problem:
        yield Finding("Clock", problem, FIX)


def find_problem(host: HostView, facts: Facts, peers: Iterable[tuple[str, int]]) -> str | None:
    """Return why the clock is wrong, or None. `peers` are the API servers, including the machine's own."""
    if not facts.clock:
        return None
    now = datetime.datetime.fromtimestamp(facts.clock, datetime.UTC)
    shown = f"this machine's clock shows {now:%Y-%m-%d %H:%M} UTC"
    if not RELEASED <= now < LATEST:
        return f"{shown}, which cannot be correct: no certificate would be valid"
    path, start = _newest_ca(host)
    if now < start:
        return (
            f"{shown}, but {path} is not valid before {start:%Y-%m-%d %H:%M}: either this clock is behind, "
            "or the CA was created on a machine whose clock was ahead"
        )
    own = model.machine_addresses(facts)
    others = _read_peer_clocks(host, [server for server in peers if server[0] not in own])
    tolerance = build.CLOCK_TOLERANCE.total_seconds()
    if others and all(abs(facts.clock - time) > tolerance for time in others.values()):
        address, time = next(iter(others.items()))
        other = datetime.datetime.fromtimestamp(time, datetime.UTC)
        return f"{shown}, but the clock of the control plane {address} shows {other:%Y-%m-%d %H:%M}"
    return None


def _newest_ca(host: HostView) -> tuple[str, datetime.datetime]:
    """Return the path of the newest CA certificate on the machine, and the start of its validity."""
    paths = [f"{PKI_DIR}/{row.file}.crt" for row in profiles.AUTHORITIES]
    starts = {"": RELEASED}
    for path, data in read_each(host.read, paths).items():
        with contextlib.suppress(ValueError):  # the steps for certificates report a damaged one
            starts[path] = pem.certificates(data or b"")[0].not_valid_before_utc
    return max(starts.items(), key=lambda item: item[1])


def _read_peer_clocks(host: HostView, servers: Sequence[tuple[str, int]]) -> dict[str, float]:
    """Return the time of each API server that responds, by address.

    The requests use no credentials and no TLS verification: with a wrong clock, certificates may look expired
    or not yet valid.
    """

    def ask(server: tuple[str, int]) -> float | None:
        session = Session(Endpoint(addresses.url(*server), b"", insecure=True), host.dial)
        answer = connections.read_version(session, CONNECT_TIMEOUT)
        return None if isinstance(answer, unknown.Unknown) else answer.date

    with ThreadPoolExecutor(8) as pool:
        answers = zip(servers, pool.map(ask, servers), strict=True)
        return {address: time for (address, _), time in answers if time is not None}
