"""Connects kubeboot to a data centre: it replaces machines, the network, downloads and time."""

from __future__ import annotations

import contextlib
import datetime
import errno
import functools
import importlib
import inspect
import json
import logging
import pkgutil
import platform
import socket
import subprocess
import time
import types
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import kubeboot
from kubeboot.artifacts import sources
from kubeboot.base import log, user_files
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.cluster.workloads import health_check
from kubeboot.components.kubelet import serving
from kubeboot.fleet.access import login
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.inventory import ansible
from kubeboot.kube.clients import http, pod_exec
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.objects import cluster
from kubeboot.operations.remove import down_checks
from kubeboot.pki import age
from kubeboot.preflight import clock as clock_check
from tests.fakes.datacentre import cilium_chart, clock, releases, threads, trust, watches
from tests.fakes.datacentre.programs import Request, split

if TYPE_CHECKING:
    from tests.fakes.datacentre.centre import DataCentre
    from tests.fakes.datacentre.machine import Machine

Replacement = tuple[object, str, object]


class _ThisMachine:
    """Takes the place of LocalView and LocalHost."""

    machine: Any = None

    def __init__(self, name: str | None = None) -> None:
        self.name = name or self.machine.hostname

    def __getattr__(self, name: str) -> Any:
        return getattr(self.machine, name)


@contextlib.contextmanager
def replacing(*replacements: Replacement) -> Iterator[None]:
    """Like `mock.patch.object` for many attributes, at a fraction of its cost."""
    originals = [(owner, name, getattr(owner, name)) for owner, name, _ in replacements]
    try:
        for replacement in replacements:
            setattr(*replacement)
        yield
    finally:
        for original in originals:
            setattr(*original)


@functools.cache
def _references() -> tuple[Replacement, ...]:
    """Find kubeboot's imports of the local machine, and the default arguments that refer to real time."""
    found: list[Replacement] = []
    virtual = {id(time.sleep): threads.sleep, id(time.monotonic): threads.monotonic}
    for entry in pkgutil.walk_packages(kubeboot.__path__, "kubeboot."):
        if entry.name.endswith(("__main__", ".live")) or ".charts" in entry.name:
            continue
        module = importlib.import_module(entry.name)
        for name, value in vars(module).items():
            if value is LocalView or value is LocalHost:
                found.append((module, name, _ThisMachine))
            function = value.__init__ if inspect.isclass(value) else value
            if not inspect.isfunction(function):
                continue
            defaults, named = function.__defaults__ or (), function.__kwdefaults__ or {}
            if any(id(each) in virtual for each in (*defaults, *named.values())):
                found.append(
                    (function, "__defaults__", tuple(virtual.get(id(each), each) for each in defaults))
                )
                found.append(
                    (
                        function,
                        "__kwdefaults__",
                        {key: virtual.get(id(each), each) for key, each in named.items()},
                    )
                )
    return tuple(found)


def _forbidden(*arguments: object, **_: object) -> None:
    raise AssertionError(f"a simulated command tried to use the real machine: {arguments[1:]}")


def _kubelet_problem(host: Machine, address: str, authority: bytes) -> str | None:
    try:
        kubelet = host.dial(address, serving.PORT).program
        has_kept_one = kubelet.has_registered and trust.is_trusted(kubelet.client.certificate, authority)
        return None if kubelet.server() or has_kept_one else "it has no certificate yet"
    except OSError as error:
        return f"it does not respond: {error.strerror}"


class _Watching:
    """Lets the time of watches pass. Those that one thread reads in turn stand for parallel ones."""

    def __init__(self, centre: DataCentre) -> None:
        self._centre = centre
        self._ended: dict[int, tuple[float, set[str]]] = {}
        """For each thread, when its last watches ended, and their resources."""

    def wait(self, session: Any, watch: watches.Watch, seconds: float) -> None:
        centre, thread, resource = self._centre, threads.Threads.active.running, watch.selection.resource
        end, resources = self._ended.get(thread, (None, set()))
        if end != centre.now or resource in resources or "watch" not in threads._READING_POOLS:
            threads.sleep(seconds)
            resources = set()
        self._ended[thread] = centre.now, {*resources, resource}
        centre.settle()
        with session._named_errors():
            session._dialler(*split(session.endpoint.server), 1.0)
            if watch.server not in watch.server.machine.programs.values():
                raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")


def _calendar(centre: DataCentre) -> Iterator[Replacement]:
    """Certificates need the real time. Only comparisons with a server's time get the virtual one."""
    virtual = types.SimpleNamespace(**{**vars(time), "time": lambda: clock.EPOCH + centre.now})
    virtual.sleep, virtual.monotonic = threads.sleep, threads.monotonic
    yield from ((module, "time", virtual) for module in (cluster, down_checks) if hasattr(module, "time"))
    read = clock_check._read_peer_clocks

    def read_peer_clocks(*arguments: Any) -> dict[str, float]:
        return {peer: date - virtual.time() + time.time() for peer, date in read(*arguments).items()}

    yield clock_check, "_read_peer_clocks", read_peer_clocks


def connected(centre: DataCentre, here: Machine) -> contextlib.AbstractContextManager[None]:
    """Return a context in which kubeboot runs on the machine `here`."""
    read, watching = user_files.read_part, _Watching(centre)

    def request(
        session: Any, method: str, path: str, body: Any = None, headers: Any = None, *_: object, **__: object
    ) -> Any:
        client = session.endpoint
        centre.settle()
        with session._named_errors():
            server = session._dialler(*split(client.server), 1.0).handshake(client)
        centre.contacted.add(server.machine.name)
        return server.respond(
            Request(client, method, path, body or b"", (headers or {}).get("Content-Type", ""))
        )

    def stream(session: Any, *more: Any, **options: Any) -> contextlib.AbstractContextManager[http.Stream]:
        response = request(session, *more, **options)
        if isinstance(response, watches.Watch):
            chunks = response.chunks(functools.partial(watching.wait, session, response))
            return contextlib.nullcontext(http.Stream(200, (), chunks))
        return contextlib.nullcontext(http.Stream(response.status, (), iter((response.body,))))

    def execute(session: Any, container: pod_exec.Container, command: Any, _: float) -> str:
        return request(session, "GET", container.path("exec", command=command)).body.decode()

    def real_path(path: Any) -> Path:
        """Return a copy of the machine's file, for the code that opens local files without a host."""
        if not str(path).startswith(("/etc/", "/var/lib/", "/var/backups/", "/mnt/")):
            return Path(path)
        copy = Path(centre.directory, ".copy")
        copy.unlink(missing_ok=True)
        if (data := here.read(str(path))) is not None:
            copy.write_bytes(data)
        return copy

    return replacing(
        *_references(),
        (logging.Logger, "isEnabledFor", lambda *_: False),
        *threads.REPLACEMENTS,
        *_calendar(centre),
        *cilium_chart.replacements(centre),
        (LocalView, "__init__", _forbidden),
        (subprocess.Popen, "_execute_child", _forbidden),
        (socket, "getaddrinfo", _forbidden),
        (_ThisMachine, "machine", here),
        (platform, "node", lambda: here.hostname),
        (
            login,
            "open_host",
            lambda entry, *_: (
                here if entry.access.local else centre.find(entry.access.host or entry.address or entry.name)
            ),
        ),
        (socket, "create_connection", lambda where, *_: here.dial(*where)),
        (http.Session, "request", request),
        (http.Session, "stream", stream),
        (pod_exec, "execute", execute),
        (health_check, "run_once", lambda command, machine, _: centre.shell(command, machine)),
        (serving, "problem", _kubelet_problem),
        (ansible, "_run_ansible_inventory", lambda path: json.loads(path.read_text())),
        (sources, "select_source", releases.select),
        (user_files, "read_part", lambda path, *more, **options: read(real_path(path), *more, **options)),
        (etcd_snapshot, "Path", real_path),
        # The name of a repair's directory has the time in seconds.
        (
            etcd_local,
            "datetime",
            types.SimpleNamespace(now=lambda zone: datetime.datetime.fromtimestamp(centre.now, zone)),
        ),
        (etcd_local, "Path", real_path),
        (log, "default_directory", lambda *_: None),
        (age, "KDF_ROUNDS", 1),
    )
