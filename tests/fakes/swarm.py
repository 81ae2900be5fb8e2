"""Many simulated machines behind SSH servers that run in separate processes and share a few ports.

Each machine has its own name, machine ID and address in 127.0.0.0/8, and a host key from a small pool. The
responses come from this computer: each read-only command runs here once, and all machines return its output.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import functools
import io
import multiprocessing
import random
import re
import shlex
import socket
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from ctypes import c_int
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Any

import paramiko

from kubeboot.host.shell import read, run
from kubeboot.host.ssh import exec
from tests.fakes import keys
from tests.fakes import ports as free

KEYS = 8
ALL = "0.0.0.0"  # noqa: S104 - the machines' addresses are of 127.0.0.0/8
_ENV = 3
"""The number of words before every command: `env`, the locale and the search path."""
_FIRST = (127 << 24) + (1 << 16)
NO_UNIT = (
    b"MainPID=0\nNRestarts=0\nResult=success\nLoadState=not-found\nActiveState=inactive\nUnitFileState=\n"
    b"NeedDaemonReload=no\nENVIRON\n"
)
"""systemd's output for a unit that is not installed. This computer does not need to have systemd."""
_SPAWN = multiprocessing.get_context("spawn")


@dataclasses.dataclass(frozen=True)
class Answer:
    """The exit status and output of a command."""

    status: int
    out: bytes


def address(number: int) -> str:
    """Return the address of machine `number`. The first is 127.1.0.1."""
    return socket.inet_ntoa((_FIRST + number).to_bytes(4, "big"))


def number_of(where: str) -> int:
    """Return the number of the machine that has this address."""
    return int.from_bytes(socket.inet_aton(where), "big") - _FIRST


@functools.cache
def _ran(argv: tuple[str, ...], stdin: bytes) -> Answer:
    try:
        done = subprocess.run(argv, input=stdin, capture_output=True, check=False)
    except FileNotFoundError:
        return Answer(127, b"")
    return Answer(done.returncode, done.stdout)


_LOOKING = threading.Lock()


def looked(argv: tuple[str, ...], stdin: bytes = b"") -> Answer:
    """Return the result of the command on this computer, where it runs only once."""
    if argv[2:3] == (read.UNIT,):
        return Answer(0, NO_UNIT)
    if argv[2:3] == (read.UNIT_MANY,):
        separator, _, *names = argv[4:]
        shown = b"\n".join(NO_UNIT.removesuffix(b"ENVIRON\n") for _ in names)
        return Answer(0, "".join(f"{line}\n" for line in (*names, separator)).encode() + shown)
    with _LOOKING:
        return _ran(argv, stdin)


def answered(number: int, command: str, given: bytes) -> Answer:
    """Return the result of a command line. Each command of a batch is looked up separately."""
    argv = tuple(shlex.split(command))
    argv = argv[_ENV:] if argv[:1] == ("env",) else argv
    if argv[:3] == ("sh", "-c", run.BATCH):
        mark = given.decode().strip()
        return Answer(0, b"".join(_marked(number, mark, one) for one in _commands(argv[4:])))
    return facts(number, given) if given else looked(argv)


def _commands(words: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    while words:
        count = int(words[0])
        yield words[1 : count + 1]
        words = words[count + 1 :]


def _marked(number: int, mark: str, argv: tuple[str, ...]) -> bytes:
    found = facts(number, argv[2].encode()) if argv[3:] == ("facts",) else looked(argv)
    return found.out + f"{mark}{found.status}\n".encode()


def facts(number: int, probe: bytes) -> Answer:
    """Return this computer's facts with the simulated machine's name and address."""
    own = {
        b"hostname": f"m-{number}",
        b"machine_id": f"{number:032x}",
        b"clock": f"{time.time():.9f}",
        b"nic": f"2: eth0 inet {address(number)}/8 brd 127.255.255.255 scope global eth0",
        b"default": "default via 127.0.0.1 dev eth0",
    }
    lines = looked(("sh", "-s"), probe).out.splitlines()
    kept = [line for line in lines if line.partition(b"=")[0] not in own]
    return Answer(0, b"\n".join((*(key + f"={value}".encode() for key, value in own.items()), *kept)) + b"\n")


class Session(paramiko.ServerInterface):
    """One connection to one machine. Every response is delayed."""

    def __init__(self, number: int, late: float) -> None:
        self._number = number
        self._late = late

    def get_allowed_auths(self, username: str) -> str:
        return "publickey"

    def check_auth_publickey(self, username: str, key: paramiko.PKey) -> int:
        time.sleep(self._late)
        return int(paramiko.common.AUTH_SUCCESSFUL)

    def check_channel_request(self, kind: str, chanid: int) -> int:
        return int(paramiko.common.OPEN_SUCCEEDED)

    def check_channel_direct_tcpip_request(
        self, chanid: int, origin: tuple[str, int], destination: tuple[str, int]
    ) -> int:
        """Refuse the forwarding, because nothing listens on a machine that is not a node yet."""
        return int(paramiko.common.OPEN_FAILED_CONNECT_FAILED)

    def check_channel_exec_request(self, channel: paramiko.Channel, command: bytes) -> bool:
        threading.Thread(target=self._answer, args=(channel, command.decode()), daemon=True).start()
        return True

    def _answer(self, channel: paramiko.Channel, command: str) -> None:
        with contextlib.suppress(OSError, EOFError):
            command = _begun(command)
            channel.sendall(exec.START_MARK)
            channel.sendall_stderr(exec.START_MARK)
            (self._stand if run.ROOT_SHELL in shlex.split(command) else self._one)(channel, command)

    def _one(self, channel: paramiko.Channel, command: str) -> None:
        given = channel.makefile("rb").read()  # until EOF, which comes after the exec request's reply
        time.sleep(self._late)
        found = answered(self._number, command, given)
        channel.sendall(found.out)
        channel.send_exit_status(found.status)
        channel.close()

    def _stand(self, channel: paramiko.Channel, _: str) -> None:
        """Simulate a persistent root shell: read the marker, then sized commands with inline input."""
        lines = channel.makefile("rb")
        mark = lines.readline().decode().strip()
        while size := lines.readline():
            command, given = _told(lines.read(int(size)).decode().removesuffix(f" #{mark}"))
            time.sleep(self._late)
            found = answered(self._number, command, given)
            channel.sendall(found.out + f"{mark}{found.status}\n".encode())
            channel.sendall_stderr(f"{mark}\n".encode())


def _begun(line: str) -> str:
    """Return the command that a login shell is given, without the part that prints the start marker."""
    text = re.sub(r"\\0([0-7]{3})", lambda found: chr(int(found[1], 8)), shlex.split(line)[-1])
    words = shlex.split(text)
    return shlex.join(words[words.index("env") :])


def _told(line: str) -> tuple[str, bytes]:
    """Return the command and its input from a line that was sent to the persistent shell."""
    words = line.removeprefix("printf %s ")
    if words == line:
        return line.removeprefix("exec "), b""
    data, _, command = words.partition(" | base64 -d | ")
    return command, base64.b64decode(data)


@dataclasses.dataclass(frozen=True)
class Count:
    """The current and the peak number of open connections, over all processes.

    A connection that the client has closed does not count, even if its server has not noticed yet.
    """

    now: Any = dataclasses.field(default_factory=lambda: _SPAWN.Value(c_int, 0))
    most: Any = dataclasses.field(default_factory=lambda: _SPAWN.Value(c_int, 0, lock=False))
    mine: set[socket.socket] = dataclasses.field(default_factory=set)

    @contextlib.contextmanager
    def one(self, sock: socket.socket) -> Iterator[None]:
        with self.now.get_lock():
            self._leave(*(other for other in self.mine if not _is_established(other)))
            self.mine.add(sock)
            self.now.value += 1
            self.most.value = max(self.most.value, self.now.value)
        try:
            yield
        finally:
            with self.now.get_lock():
                self._leave(sock)

    def _leave(self, *gone: socket.socket) -> None:
        self.now.value -= len(self.mine.intersection(gone))
        self.mine.difference_update(gone)


def _is_established(sock: socket.socket) -> bool:
    """Return whether the kernel's TCP state is ESTABLISHED, which ends when the peer closes."""
    try:
        return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\1"
    except OSError:
        return False


def _serve(port: int, folder: Path, latest: float, count: Count, ready: Event) -> None:
    """Serve all addresses on one port. A machine's number determines its delay, which is at most `latest`."""
    keys = _read_keys(folder)
    with socket.create_server((ALL, port), backlog=1024) as server:
        ready.set()
        while True:
            sock, _ = server.accept()
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=_welcome, args=(sock, keys, latest, count), daemon=True).start()


def _welcome(sock: socket.socket, keys: Sequence[paramiko.PKey], latest: float, count: Count) -> None:
    number = number_of(sock.getsockname()[0])
    late = random.Random(number).uniform(0, latest)  # noqa: S311 - no secret
    with count.one(sock), contextlib.suppress(OSError, EOFError, paramiko.SSHException):
        time.sleep(late)
        transport = paramiko.Transport(sock)
        transport.add_server_key(keys[number % len(keys)])
        transport.start_server(threading.Event(), Session(number, late))
        transport.join()


def _make_keys(folder: Path) -> None:
    for name in (*(f"host-{number}" for number in range(KEYS)), "client"):
        keys.make(folder / name)


def _read_keys(folder: Path) -> list[paramiko.PKey]:
    texts = ((folder / f"host-{number}").read_text() for number in range(KEYS))
    return [paramiko.Ed25519Key.from_private_key(io.StringIO(text)) for text in texts]


@dataclasses.dataclass(frozen=True)
class Swarm:
    """The running servers. `dead` is a port on which connections are never accepted."""

    folder: Path
    ports: tuple[int, ...]
    dead: int
    count: Count

    def cluster(self, size: int, dead: frozenset[int] = frozenset(), more: str = "") -> Path:
        """Write known_hosts and a cluster file with `size` machines, of which three are control planes."""
        keys = _read_keys(self.folder)
        known = [
            f"[{address(n)}]:{self.port(n)} {keys[n % KEYS].get_name()} {keys[n % KEYS].get_base64()}\n"
            for n in range(1, size + 1)
        ]
        (self.folder / "known_hosts").write_text("".join(known))
        path = self.folder / "cluster.yaml"
        head = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\ncontrolPlaneEndpoint: k8s.test:8443\n{more}"
        path.write_text(head + "hosts:\n" + "".join(self._host(n, dead) for n in range(1, size + 1)))
        return path

    def port(self, number: int) -> int:
        """Return the port of a reachable machine."""
        return self.ports[number % len(self.ports)]

    def _host(self, number: int, dead: frozenset[int]) -> str:
        role = "control-plane" if number <= 3 else "worker"
        port = self.dead if number in dead else self.port(number)
        ssh = f"user: root, port: {port}, keyFile: {self.folder}/client"
        options = f"{{UserKnownHostsFile: {self.folder}/known_hosts, IdentitiesOnly: 'yes'}}"
        where = f"name: m-{number}, role: {role}, address: {address(number)}"
        return f"  - {{{where}, ssh: {{{ssh}, options: {options}}}}}\n"


@contextlib.contextmanager
def running(folder: Path, latest: float = 0.0, processes: int = 2) -> Iterator[Swarm]:
    """Run servers in `processes` processes. Their machines respond with a delay of up to `latest` seconds."""
    _make_keys(folder)
    with contextlib.ExitStack() as stack:
        count, ports = Count(), tuple(stack.enter_context(free.kept(ALL)) for _ in range(processes))
        ready = [_SPAWN.Event() for _ in ports]
        for port, event in zip(ports, ready, strict=True):
            server = _SPAWN.Process(target=_serve, args=(port, folder, latest, count, event), daemon=True)
            server.start()
            stack.callback(server.join)
            stack.callback(server.kill)
        if not all(event.wait(120.0) for event in ready):
            raise RuntimeError("the simulated machines have not begun to answer")
        yield Swarm(folder, ports, stack.enter_context(silent()), count)


@contextlib.contextmanager
def silent() -> Iterator[int]:
    """Yield a port with a full backlog: connections hang, as behind a firewall that drops packets."""
    with socket.socket() as server, contextlib.ExitStack() as stack:
        server.bind((ALL, 0))
        server.listen(0)
        port = int(server.getsockname()[1])
        for _ in range(2):
            client = stack.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex(("127.0.0.1", port))
        yield port
