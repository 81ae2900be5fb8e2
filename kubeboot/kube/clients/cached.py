"""Cached background reads of the API and of etcd, shared by checks that run concurrently."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Hashable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any, TypeVar

from kubeboot.base import retries
from kubeboot.host import batch_reads
from kubeboot.host.api import NotFetchedYet
from kubeboot.kube.clients.api import ApiView, LazyApi, Object, whole
from kubeboot.kube.etcd.etcd_api import EtcdView, Member, MemberStatus

T = TypeVar("T")

CONCURRENT_READS = 8
"""Equal to the number of connections of a client."""
_MAX_POOLS = 32
"""Each server has its own threads, so that control planes do not wait for each other. Further ones share."""


class ClusterReadCache(contextlib.AbstractContextManager["ClusterReadCache"]):
    """Results of reads, shared by any number of threads; an error is a result too.

    Unless it `repeats` them, failed requests are sent only once.
    """

    def __init__(self, *, repeats: bool = True) -> None:
        self._mode = contextlib.nullcontext if repeats else retries.only_once
        self._pools: list[ThreadPoolExecutor] = []
        self._numbers: dict[int, int] = {}
        self._lock = threading.Lock()
        self._futures: dict[tuple[int, Hashable], tuple[object, Future[Any]]] = {}

    def __exit__(self, *exception: object) -> None:
        for pool in self._pools:
            pool.shutdown(wait=False, cancel_futures=True)
        for pool in self._pools:
            pool.shutdown()

    def submit(self, server: object, name: Hashable, read: Callable[[], T]) -> Future[T]:
        """Return the result of this read, which starts unless another caller has started it."""
        key = (id(server), name)  # the server is referenced below, so that its id stays unique
        with self._lock:
            if key not in self._futures:
                self._futures[key] = (server, self._pool_of(server).submit(self._run, read))
            return self._futures[key][1]

    def _pool_of(self, server: object) -> ThreadPoolExecutor:
        number = self._numbers.setdefault(id(server), len(self._numbers)) % _MAX_POOLS
        if number == len(self._pools):
            self._pools.append(ThreadPoolExecutor(CONCURRENT_READS, thread_name_prefix="api"))
        return self._pools[number]

    def _run(self, read: Callable[[], T]) -> T:
        with self._mode():
            return read()


class BackgroundReads:
    """One caller's reads from one server. While reads are collected, a pending one raises NotFetchedYet."""

    def __init__(self, server: object, answers: ClusterReadCache) -> None:
        self._server = server
        self._answers = answers
        self._pending: list[Future[Any]] = []

    def read(self, name: Hashable, read: Callable[[], T]) -> T:
        """Return the result, or its error."""
        future = self._answers.submit(self._server, name, read)
        if not future.done() and batch_reads.is_collecting():
            self._pending.append(future)
            raise NotFetchedYet
        return future.result()

    def wait(self) -> None:
        """Wait for the reads that raised NotFetchedYet."""
        pending, self._pending = self._pending, []
        wait(pending)


class CachedApi:
    """Cached reads of the API. Credentials that do not exist yet are looked up once."""

    def __init__(self, api: ApiView, answers: ClusterReadCache) -> None:
        self._source = api
        self.reads = BackgroundReads(api, answers)

    def _resolved(self) -> ApiView:
        source = self._source
        return self.reads.read("credentials", source.resolve) if isinstance(source, LazyApi) else source

    def readiness_problem(self) -> str | None:
        return self.reads.read("ready", self._resolved().readiness_problem)

    def get(self, api_version: str, kind: str, name: str, namespace: str | None = None) -> Object | None:
        api, query = self._resolved(), (api_version, kind, name, namespace)
        return self.reads.read(("get", *query), lambda: api.get(*query))

    def list(
        self,
        api_version: str,
        kind: str,
        namespace: str | None = None,
        labels: str | None = None,
        fields: str | None = None,
        *,
        keep: Callable[[Object], Any] = whole,
    ) -> Sequence[Any]:
        """Read the whole list once for all checks, and apply `keep` to the cached result."""
        api, query = self._resolved(), (api_version, kind, namespace, labels, fields)
        return list(map(keep, self.reads.read(("list", *query), lambda: api.list(*query))))

    def dry_run(self, obj: Object) -> Object:
        api, name = self._resolved(), ("dry-run", json.dumps(obj, sort_keys=True, default=str))
        return self.reads.read(name, lambda: api.dry_run(obj))

    def ask(self, path: str) -> Mapping[str, Any]:
        api = self._resolved()
        return self.reads.read(("ask", path), lambda: api.ask(path))

    def ask_service(self, path: str, authorization: str) -> Mapping[str, Any]:
        api = self._resolved()
        return self.reads.read(("ask service", path), lambda: api.ask_service(path, authorization))


class CachedEtcd:
    """Cached reads of etcd."""

    def __init__(self, etcd: EtcdView, answers: ClusterReadCache) -> None:
        self._etcd = etcd
        self.reads = BackgroundReads(etcd, answers)

    def members(self) -> tuple[Member, ...]:
        return self.reads.read("members", self._etcd.members)

    def member_status(self, member: Member) -> MemberStatus:
        return self.reads.read(("status", member.id), lambda: self._etcd.member_status(member))

    def health_problem(self, member: Member) -> str | None:
        return self.reads.read(("healthy", member.id), lambda: self._etcd.health_problem(member))

    def value_heads(self, prefix: str) -> Mapping[str, bytes]:
        return self.reads.read(("values", prefix), lambda: self._etcd.value_heads(prefix))

    def read_values(self, prefix: str) -> Mapping[str, bytes]:
        return self.reads.read(("whole values", prefix), lambda: self._etcd.read_values(prefix))
