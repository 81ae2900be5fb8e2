"""Whether a machine's clock can be right: certificates are signed, and judged, by it.

A clock cannot show a time before something that has happened, and those of the control planes must agree.
"""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot import errors
from kubeboot.components.load_balancer import haproxy
from kubeboot.host import model
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.pki import addresses, build, pem, profiles
from kubeboot.preflight.model import CONNECT_TIMEOUT, Finding, PreflightContext, read_each

RELEASED = datetime.datetime(2026, 10, 26, tzinfo=datetime.UTC)
"""Before the release of this kubeboot. Raise it with the versions in `config.versions`."""
LATEST = RELEASED + datetime.timedelta(days=20 * 365)
FIX = "timedatectl set-ntp true, or date -s"


def clock(context: PreflightContext) -> Iterable[Finding]:
    """The cluster that a machine joins has a clock to compare with, which another check does."""
    peers = () if context.cluster else haproxy.read_api_servers(context.host)
    problem = find_problem(context.host, context.facts, peers)
    if problem:
        yield Finding("Clock", problem, FIX)


def find_problem(host: HostView, facts: Facts, peers: Iterable[tuple[str, int]]) -> str | None:
    """Why a machine's clock is wrong; None if nothing shows that. `peers`: API servers, its own too."""
    if not facts.clock:
        return None
    now = datetime.datetime.fromtimestamp(facts.clock, datetime.UTC)
    shown = f"this machine's clock shows {now:%Y-%m-%d %H:%M} UTC"
    if not RELEASED <= now < LATEST:
        return f"{shown}: no certificate would be valid"
    path, start = _latest_authority(host)
    if now < start:
        return (
            f"{shown}, and {path} is not valid before {start:%Y-%m-%d %H:%M}: this clock is behind, or one "
            "was ahead when the authority was made"
        )
    own = model.machine_addresses(facts)
    others = _ask_clocks(host, [server for server in peers if server[0] not in own])
    tolerance = build.CLOCK_TOLERANCE.total_seconds()
    if others and all(abs(facts.clock - time) > tolerance for time in others.values()):
        address, time = next(iter(others.items()))
        other = datetime.datetime.fromtimestamp(time, datetime.UTC)
        return f"{shown}, and that of the control plane {address} {other:%Y-%m-%d %H:%M}"
    return None


def _latest_authority(host: HostView) -> tuple[str, datetime.datetime]:
    """The file and the beginning of the authority on the machine that was made last."""
    paths = [f"{profiles.PKI_DIRECTORY}/{row.file}.crt" for row in profiles.AUTHORITIES]
    starts = {"": RELEASED}
    for path, data in read_each(host.read, paths).items():
        with contextlib.suppress(ValueError):  # the steps for certificates report a damaged one
            starts[path] = pem.certificates(data or b"")[0].not_valid_before_utc
    return max(starts.items(), key=lambda item: item[1])


def _ask_clocks(host: HostView, servers: Sequence[tuple[str, int]]) -> dict[str, float]:
    """The time of each API server that answers, by its address.

    They are asked without credentials and are not verified, as certificates may have ended by a wrong clock.
    """

    def ask(server: tuple[str, int]) -> float | None:
        session = Session(Endpoint(addresses.url(*server), b"", insecure=True), host.dial)
        try:
            return session.request("GET", "/version", timeout=CONNECT_TIMEOUT).date
        except errors.KubebootError:
            return None
        finally:
            session.close()

    with ThreadPoolExecutor(8) as pool:
        answers = zip(servers, pool.map(ask, servers), strict=True)
        return {address: time for (address, _), time in answers if time is not None}
