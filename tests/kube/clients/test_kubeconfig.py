"""User-supplied kubeconfigs are read as client-go reads them: credentials, referenced files and proxies."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.machine import cluster_access
from kubeboot.kube.clients import client, kubeconfig
from tests.fakes import tls
from tests.fakes.tls import Server, reply
from tests.kube.support import MAP, always

TOKEN = "one.token"
ME = {"token": TOKEN}


def written(cluster: dict[str, Any], user: dict[str, Any] | None, **more: Any) -> bytes:
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "x",
    }
    return yaml_text.dump({**config, **more}).encode()


@pytest.fixture
def server() -> Iterator[Server]:
    with tls.serving(always(reply(MAP))) as made:
        yield made


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the kubeconfig's directory, which differs from the working directory."""
    made = tmp_path / "kube"
    made.mkdir()
    monkeypatch.chdir(tmp_path)
    (made / "ca.crt").write_bytes(tls.authority().certificate)
    return made


def asked(folder: Path, server: Server, user: dict[str, Any], **cluster: Any) -> list[tuple[str, str]]:
    """Send a request with a kubeconfig that is written to `folder`, and return the request's headers."""
    path = folder / "config"
    path.write_bytes(written({"server": server.url, "certificate-authority": "ca.crt", **cluster}, user))
    with contextlib.closing(cluster_access.connect_with_kubeconfig(str(path))) as api:  # type: ignore[type-var]
        assert api.get("v1", "Node", "x") == MAP
    return list(server.requests[-1].headers.items())


def test_relative_paths_are_resolved_against_the_kubeconfigs_directory(folder: Path, server: Server) -> None:
    (folder / "token").write_text("from.file\n")
    assert ("Authorization", "Bearer from.file") in asked(folder, server, {"tokenFile": "token"})


@pytest.mark.parametrize(("there", "used"), [(True, "from.file"), (False, TOKEN)])
def test_a_token_file_takes_precedence_over_an_inline_token(
    folder: Path, server: Server, there: bool, used: str
) -> None:
    if there:
        (folder / "token").write_text("from.file")
    found = asked(folder, server, {**ME, "tokenFile": "token"})
    assert ("Authorization", f"Bearer {used}") in found


def test_impersonation_settings_are_sent_as_headers(folder: Path, server: Server) -> None:
    extra = {"example.org/scope": ["read"]}
    user = {**ME, "as": "viewer", "as-uid": "7", "as-groups": ["readers"], "as-user-extra": extra}
    found = [(name, value) for name, value in asked(folder, server, user) if name.startswith("Impersonate")]
    assert found == [
        ("Impersonate-User", "viewer"),
        ("Impersonate-Uid", "7"),
        ("Impersonate-Group", "readers"),
        ("Impersonate-Extra-example.org%2Fscope", "read"),
    ]


def test_insecure_skip_tls_verify_is_honoured(server: Server) -> None:
    data = written({"server": server.url, "insecure-skip-tls-verify": True}, ME)
    with contextlib.closing(client.from_kubeconfig(data)) as api:
        assert api.get("v1", "Node", "x") == MAP


@contextlib.contextmanager
def proxy(target: int, status: bytes = b"200 Connection established") -> Iterator[tuple[int, list[bytes]]]:
    """Run an HTTP proxy for one connection. Yield its port and the requests that it receives."""
    heads: list[bytes] = []

    def serve() -> None:
        near, _ = listener.accept()
        with near:
            heads.append(near.recv(4096))
            near.sendall(b"HTTP/1.1 " + status + b"\r\nVia: here\r\n\r\n")
            if not status.startswith(b"200"):
                return
            with socket.create_connection(("127.0.0.1", target)) as far:
                back = threading.Thread(target=pump, args=(far, near))
                back.start()
                pump(near, far)
                back.join()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        yield listener.getsockname()[1], heads
        thread.join()


def pump(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


def test_the_proxy_url_is_used_with_its_credentials(folder: Path, server: Server) -> None:
    with proxy(server.port) as (port, heads):
        asked(folder, server, ME, **{"proxy-url": f"http://me:pa%20ss@127.0.0.1:{port}"})
    assert heads[0].startswith(f"CONNECT {server.address} HTTP/1.1\r\n".encode())
    assert b"\r\nProxy-Authorization: Basic bWU6cGEgc3M=\r\n" in heads[0]


def test_a_proxy_that_refuses_is_named(server: Server) -> None:
    with proxy(server.port, b"403 Forbidden") as (port, _):
        data = written({"server": server.url, "proxy-url": f"http://me:secret@127.0.0.1:{port}"}, ME)
        with contextlib.closing(client.from_kubeconfig(data)) as api:
            assert (
                api.readiness_problem() == f"{server.url} does not answer: the proxy 127.0.0.1 returned 403"
            )


CLUSTER = {"server": "https://192.0.2.1:6443"}


@pytest.mark.parametrize(
    ("data", "message", "hint"),
    [
        (written(CLUSTER, {"exec": {"command": "aws"}}), "with `exec`", "sudo kubeboot kubeconfig"),
        (written(CLUSTER, {"auth-provider": {"name": "gcp"}}), "with `auth-pr", "sudo kubeboot kubeconfig"),
        (written(CLUSTER, {**ME, "as-groups": ["g"]}), "`as-groups`, but without `as`", "config view"),
        (
            written(CLUSTER, ME, **{"current-context": ""}),
            "current context; its contexts are x",
            "use-context",
        ),
        (
            written(CLUSTER, ME, **{"current-context": "y"}),
            "current context `y` does not exist; its contexts are x",
            "use-context",
        ),
        (written(CLUSTER, None), "whose user `u` is empty", "config view"),
        (written(CLUSTER, ME, users=[]), "the missing user `u`", "config view"),
        (written(CLUSTER, ME, clusters=None), "the missing cluster `c`", "config view"),
        (
            written({**CLUSTER, "certificate-authority-data": "nonsense!"}, ME),
            "its certificate-authority-data is not base64",
            "config view",
        ),
        (
            written({**CLUSTER, "certificate-authority-data": "Q0E=", "insecure-skip-tls-verify": True}, ME),
            "a CA and `insecure-skip-tls-verify`",
            "config view",
        ),
        (written({**CLUSTER, "proxy-url": "socks5://a:secret@b"}, ME), "begin with http://", "reached direc"),
        (
            written({**CLUSTER, "certificate-authority": "ca.crt"}, ME),
            "authority ca.crt cannot be",
            "config view",
        ),
    ],
)
def test_an_unsupported_or_invalid_kubeconfig_is_reported_with_a_hint(
    data: bytes, message: str, hint: str
) -> None:
    with pytest.raises(errors.ConfigInvalid) as caught:
        kubeconfig.to_endpoint(data, lambda path: None)
    assert message in caught.value.message and hint in str(caught.value.hint)
    assert "secret" not in caught.value.message


def test_a_user_without_credentials_is_anonymous() -> None:
    found = kubeconfig.to_endpoint(written(CLUSTER, {}), lambda path: None)
    assert (found.token, found.certificate, found.headers) == ("", b"", ())
