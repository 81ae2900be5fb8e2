"""A command's memory of the servers that fail, by which it waits for one outage only once.

A cluster is out as a whole, so its API servers, load balancers and etcd members share what has been waited,
on every route. Any other server, such as a machine or a registry, has an outage of its own.
"""

from __future__ import annotations

import dataclasses
import enum
import threading
from collections.abc import Hashable


class Service(enum.Enum):
    API = "api"
    ETCD = "etcd"


@dataclasses.dataclass(frozen=True)
class Route:
    """The key of a cluster's server. `path` has its address, and how it is dialled."""

    service: Service
    path: Hashable


@dataclasses.dataclass(frozen=True)
class Waited:
    """What a command has spent on the outage to which a failure belongs."""

    seconds: float
    is_news: bool
    """Whether the server may have worked until this failure, so that it could be a single one."""


@dataclasses.dataclass(frozen=True)
class _Silence:
    seconds: float
    last_failure: float


_ANY = object()
"""The key for the silence of all servers together."""


class Outages:
    """The servers that have responded, and for how long the others have been silent. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._responded: set[Hashable] = set()
        self._silences: dict[Hashable, _Silence] = {}
        """By server, by service, and for any server."""
        self._announced: set[Hashable] = set()

    def has_responded(self, server: Hashable) -> bool:
        return server in self._responded

    def is_silent(self, server: Hashable) -> bool:
        return server in self._silences

    def record_response(self, server: Hashable) -> None:
        self._responded.add(server)

    def record_success(self, server: Hashable) -> None:
        """End this server's outage. If it is a cluster's and has returned, the others may be starting too."""
        with self._lock:
            ended: set[Hashable] = {server, _ANY} if server in self._silences else set()
            if isinstance(server, Route):
                ended |= {server.service, Service.ETCD}  # An API server works only if etcd does.
                if server in self._silences:
                    ended |= {*Service, *(each for each in self._silences if isinstance(each, Route))}
            for key in ended:
                self._silences.pop(key, None)
            self._announced -= ended

    def record_failure(
        self, server: Hashable, begun: float, now: float, *, may_last: bool, longest_gap: float
    ) -> Waited:
        """Add the time of a failed request to its outage.

        The time between two requests counts only up to `longest_gap`: after that, the command was not
        waiting. A hanging API server and a hanging etcd are one outage, but a refused connection is not.
        """
        own = _keys(server)
        with self._lock:
            is_news = server not in self._silences or not self._is_recent(own[-1], begun - longest_gap)
            for key in {*own, _ANY, *(Service if may_last and isinstance(server, Route) else ())}:
                before = self._silences.get(key, _Silence(0.0, begun))
                start = before.last_failure if self._is_recent(key, begun - longest_gap) else begun
                self._silences[key] = _Silence(before.seconds + now - start, now)
            return Waited(max(self._silences[key].seconds for key in own), is_news)

    def _is_recent(self, key: Hashable, since: float) -> bool:
        return key in self._silences and self._silences[key].last_failure >= since

    def total(self) -> float:
        """Return the seconds for which any server has been silent since the last one has returned."""
        return self._silences.get(_ANY, _Silence(0.0, 0.0)).seconds

    def announce(self, server: Hashable, *, is_only_one: bool) -> bool:
        """Return True once for each outage, or once for all of them if the line `is_only_one`."""
        with self._lock:
            if _keys(server)[-1] in self._announced or (is_only_one and self._announced):
                return False
            self._announced.update(Service if isinstance(server, Route) else (server,))
            return True


def _keys(server: Hashable) -> tuple[Hashable, ...]:
    """Return the keys whose silence counts for this server. The widest is last."""
    return (server, server.service) if isinstance(server, Route) else (server,)
