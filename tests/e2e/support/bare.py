"""A real etcd and kube-apiserver on the loopback interface, against which the API fakes are verified.

Both binaries come from `vagrant/lab build`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from lablib import cache, lock

from kubeboot.base import clocks
from kubeboot.kube.clients import client
from kubeboot.kube.clients.http import Endpoint
from kubeboot.pki import build, pem, profiles

WAIT = 60.0
ADVERTISED = "192.0.2.10"
"""The API server rejects the loopback address as an endpoint, so it advertises this one."""


@dataclasses.dataclass(frozen=True)
class Bare:
    """A running API server: its port, and the CA that issues its server and client certificates."""

    port: int
    authority: build.KeyPair

    @property
    def server(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def endpoint(self, user: str, *groups: str) -> Endpoint:
        """Return an endpoint with a client certificate for this user and these groups."""
        pair = issue(self.authority, profiles.Profile(user, groups))
        return Endpoint(self.server, self.authority.certificate, pair.certificate, pair.key)

    def client(self, user: str = "root", *groups: str) -> client.Client:
        return client.connect(self.endpoint(user, *(groups or ("system:masters",))))


def binary(name: str) -> Path:
    """Return the path of a lab executable. Raise FileNotFoundError until `vagrant/lab build` has run."""
    each = lock.load().executables[name]
    found = cache.entry(each.name, each.key) / each.name
    if not found.exists():
        raise FileNotFoundError(f"{found}: run vagrant/lab build")
    return found


def authority(name: str) -> build.KeyPair:
    key = build.new_key()
    return build.KeyPair(build.authority(name, key, days=1, at=clocks.utc_now()), pem.encode_key(key))


def issue(signer: build.KeyPair, profile: profiles.Profile) -> build.KeyPair:
    key = build.new_key()
    made = build.certificate(profile, key.public_key(), signer, days=1, at=clocks.utc_now())
    return build.KeyPair(made, pem.encode_key(key))


def free_port() -> int:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        return int(sock.getsockname()[1])


@contextlib.contextmanager
def running() -> Iterator[Bare]:
    """Run a dedicated API server for one test session."""
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        home = Path(name)
        bare = Bare(free_port(), authority("kubernetes"))
        etcd_port = free_port()
        _write_pki(home, bare.authority)
        for command in (
            [str(binary("etcd")), *etcd_flags(home / "etcd", etcd_port)],
            _apiserver(home, etcd_port, bare.port),
        ):
            stack.enter_context(process(command, home))
        _await_ready(bare, home)
        yield bare


def _write_pki(home: Path, ca: build.KeyPair) -> None:
    names = (profiles.SERVER_NAME, "localhost", "127.0.0.1")
    server = issue(ca, profiles.Profile("kube-apiserver", usages=profiles.SERVER, names=names))
    account = build.new_key()
    files = {
        "ca.crt": ca.certificate,
        "server.crt": server.certificate,
        "server.key": server.key,
        "sa.key": pem.encode_key(account),
        "sa.pub": pem.encode_public_key(account.public_key()),
    }
    for file, data in files.items():
        (home / file).write_bytes(data)


def etcd_flags(data: Path, port: int) -> list[str]:
    """Return the flags of a single member without TLS."""
    client_url, peer_url = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
    return [
        f"--data-dir={data}", "--unsafe-no-fsync",
        f"--listen-client-urls={client_url}", f"--advertise-client-urls={client_url}",
        f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}",
        f"--initial-cluster=default={peer_url}",
    ]  # fmt: skip


def _apiserver(home: Path, etcd_port: int, port: int) -> list[str]:
    return [
        str(binary("kube-apiserver")), f"--etcd-servers=http://127.0.0.1:{etcd_port}",
        f"--secure-port={port}", "--bind-address=127.0.0.1", f"--advertise-address={ADVERTISED}",
        "--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction",
        "--enable-bootstrap-token-auth", "--allow-privileged",
        f"--client-ca-file={home}/ca.crt", f"--tls-cert-file={home}/server.crt",
        f"--tls-private-key-file={home}/server.key", f"--service-account-key-file={home}/sa.pub",
        f"--service-account-signing-key-file={home}/sa.key", "--service-cluster-ip-range=10.96.0.0/12",
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
    ]  # fmt: skip


@contextlib.contextmanager
def process(command: list[str], home: Path) -> Iterator[None]:
    """Run a program in `home` during the block, and write its output to a log file there."""
    with (home / f"{Path(command[0]).name}.log").open("wb") as log:
        running = subprocess.Popen(command, stdout=log, stderr=log, cwd=home)
        try:
            yield
        finally:
            running.kill()  # After SIGTERM, an API server would wait for its clients' watches to end.
            running.wait(10)


def _await_ready(bare: Bare, home: Path) -> None:
    end = time.monotonic() + WAIT
    with contextlib.closing(bare.client()) as api:
        while (last := api.readiness_problem()) is not None:
            if time.monotonic() > end:
                raise TimeoutError(f"{last}\n{(home / 'kube-apiserver.log').read_text()[-3000:]}")
            time.sleep(0.1)
