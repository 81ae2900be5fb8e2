"""The HTTP client: redirects, mirrors, CAs and proxies."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts.download import DownloadRequest
from kubeboot.artifacts.http import DownloadError, HttpClient
from kubeboot.base import errors
from kubeboot.pki.build import KeyPair
from tests.e2e.sites.identity import Identity
from tests.fakes import downloads as fake
from tests.fakes import tls
from tests.fakes.download_scene import DATA, PATH, PATIENT, SUM, Scene, refusal

pytestmark = pytest.mark.sim


def test_an_https_redirect_is_followed(scene: Scene) -> None:
    scene.site.put("/cdn/kubelet", DATA)
    assert scene.fetch(fake.answer(307, Location="/cdn/kubelet?signature=s")).read_bytes() == DATA


def test_the_authorization_header_is_not_forwarded_to_another_host(scene: Scene) -> None:
    other = fake.Site()
    other.put("/kubelet", DATA)
    with fake.serving(other) as elsewhere:
        scene.site.put(PATH, DATA, fake.answer(302, Location=f"{elsewhere}/kubelet"))
        with scene.web.open(scene.url + PATH, {"Authorization": "Basic c2VjcmV0"}) as reply:
            assert reply.read(1 << 20) == DATA
    assert scene.site.asked[0].headers["authorization"] == "Basic c2VjcmV0"
    assert "authorization" not in other.asked[0].headers


def test_mirrors_are_tried_in_order(scene: Scene) -> None:
    scene.site.put("/one/kubelet", DATA, fake.other_bytes)
    scene.site.put("/two/kubelet", DATA, fake.answer(404))
    urls = (*(f"{scene.url}/{each}/kubelet" for each in ("one", "two", "three")), scene.url + PATH)
    assert scene.fetch(urls=urls).read_bytes() == DATA
    assert [each.path for each in scene.site.asked] == [
        "/one/kubelet",
        "/two/kubelet",
        "/three/kubelet",
        PATH,
    ]


def test_the_next_mirror_resumes_a_partial_download(scene: Scene) -> None:
    scene.site.put("/one/kubelet", DATA, fake.cut(100_000), *[fake.answer(404)] * 9)
    assert scene.fetch(urls=(f"{scene.url}/one/kubelet", scene.url + PATH)).read_bytes() == DATA
    last = scene.site.asked[-1]
    assert (last.path, last.headers["range"]) == (PATH, "bytes=100000-")
    assert "if-range" not in last.headers


def test_the_error_reports_the_failure_of_each_mirror(scene: Scene) -> None:
    scene.site.put(PATH, DATA)
    urls = (f"{scene.url}/a?token=secret", "https://127.0.0.1:1/b")
    with pytest.raises(errors.Unreachable) as caught:
        scene.downloader().fetch(DownloadRequest("kubelet", SUM, urls))
    assert f"{scene.url}/a returned 404 Not Found" in caught.value.message
    assert "https://127.0.0.1:1/b connection refused" in caught.value.message
    assert "secret" not in caught.value.message


def test_an_unreachable_server_is_not_retried_for_every_file(scene: Scene) -> None:
    for n in range(3):
        with pytest.raises(errors.Unreachable) as caught:
            scene.downloader().fetch(DownloadRequest("kubelet", f"{n}" * 64, ("https://127.0.0.1:1/b",)))
    assert "was unreachable on earlier attempts" in caught.value.message
    assert sum(scene.slept) <= 15


def test_a_certificate_from_an_unknown_ca_is_refused(scene: Scene) -> None:
    scene.web = HttpClient(None, PATIENT, environ={})
    assert "certificate that is not trusted" in refusal(scene).message
    assert scene.site.asked == []
    scene.web.close()


def test_a_certificate_for_another_host_name_is_refused(scene: Scene) -> None:
    certificate = tls.issued(fake.authority(), "other", "elsewhere.example")
    with tls.Server(lambda request: tls.Reply(), certificate).running() as server:
        assert "is not trusted" in refusal(scene, urls=(server.url,)).message  # type: ignore[arg-type]


def test_an_https_request_to_a_plain_http_server_reports_a_tls_error(scene: Scene) -> None:
    with fake.serving(fake.Site(), secure=False) as url:
        found = refusal(scene, urls=(url.replace("http:", "https:"),))  # type: ignore[arg-type]
    assert "caused a TLS error" in found.message


def test_a_plain_http_mirror_may_serve_a_file_with_a_known_checksum(scene: Scene) -> None:
    site = fake.Site()
    site.put("/kubelet", DATA)
    with fake.serving(site, secure=False) as url:
        assert scene.fetch(urls=(f"{url}/kubelet",)).read_bytes() == DATA


def test_a_request_is_sent_through_the_configured_proxy(scene: Scene, authority: str) -> None:
    """An HTTP proxy receives the full URL of a plain HTTP request."""
    proxy = fake.Site()
    proxy.put("http://mirror.example/kubelet", DATA)
    with fake.serving(proxy, secure=False) as url:
        scene.web = HttpClient(authority, PATIENT, environ={"http_proxy": url, "NO_PROXY": "other.example"})
        assert scene.fetch(urls=("http://mirror.example/kubelet",)).read_bytes() == DATA
        scene.web.close()
    assert proxy.asked[0].headers["host"] == "mirror.example"


def test_a_ca_without_key_usage_is_trusted_regardless_of_pythons_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def strict() -> ssl.SSLContext:
        """Return the default context of Python 3.13 and later."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    identity = Identity.new()
    (tmp_path / "ca.pem").write_bytes(identity.ca)
    server = tls.Server(lambda request: tls.Reply(body=DATA), KeyPair(identity.server(["localhost"]), b""))
    web = HttpClient(str(tmp_path / "ca.pem"), environ={})
    with server.running(), contextlib.closing(web), web.open(f"https://localhost:{server.port}/") as reply:
        assert reply.read(len(DATA) + 1) == DATA


def test_the_ca_file_is_trusted_for_a_proxy_too(scene: Scene, authority: str) -> None:
    proxy = fake.Site()
    proxy.put("http://mirror.example/kubelet", DATA)
    with fake.serving(proxy) as url:
        web = HttpClient(authority, PATIENT, environ={"http_proxy": url})
        with contextlib.closing(web), web.open("http://mirror.example/kubelet") as reply:
            assert reply.read(len(DATA) + 1) == DATA


@pytest.mark.parametrize(
    ("server", "header"),
    [
        ("mirror.example:80", "mirror.example"),
        ("mirror.example:8080", "mirror.example:8080"),
        ("[2001:db8::1]", "[2001:db8::1]"),
        ("[2001:db8::1]:8080", "[2001:db8::1]:8080"),
    ],
)
def test_a_proxy_is_told_the_server_as_in_a_url(server: str, header: str, authority: str) -> None:
    proxy = fake.Site()
    proxy.put(f"http://{header}/kubelet", DATA)
    with fake.serving(proxy) as url:
        web = HttpClient(authority, PATIENT, environ={"http_proxy": url})
        with contextlib.closing(web), web.open(f"http://{server}/kubelet") as reply:
            assert reply.status == 200
    assert proxy.asked[0].headers["host"] == header


def test_credentials_in_a_url_are_sent_and_the_path_is_escaped(scene: Scene) -> None:
    url = scene.url.replace("://", "://me:p%40ss@") + "/a b/\u00e4;v=1?x=%2F+y"
    with scene.web.open(url) as reply:
        assert reply.status == 404
    asked = scene.site.asked[0]
    assert asked.path.startswith("/a%20b/%C3%A4;v=1")
    assert asked.headers["authorization"] == "Basic bWU6cEBzcw=="
    assert asked.headers["host"] == scene.url.partition("://")[2]


@pytest.mark.parametrize("url", ["https://", "https://localhost:port/", "https://[::1/", "ftp://localhost/"])
def test_a_url_that_cannot_be_requested_is_a_download_error(url: str) -> None:
    with (
        pytest.raises(DownloadError, match=r"valid URL|unsupported scheme"),
        HttpClient(environ={}).open(url),
    ):
        pass


@contextlib.contextmanager
def tunnel(port: int, context: ssl.SSLContext | None, heads: list[bytes]) -> Iterator[int]:
    """Run a proxy that forwards one CONNECT request to the local `port`, regardless of its target."""

    def serve(listener: socket.socket) -> None:
        client = listener.accept()[0]
        client = context.wrap_socket(client, server_side=True) if context else client
        with client, socket.create_connection(("127.0.0.1", port)) as server, contextlib.suppress(OSError):
            heads.append(client.recv(1 << 16))
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            while ready := select.select([client, server], [], [], 10)[0]:
                if not (data := ready[0].recv(1 << 16)):
                    return
                (server if ready[0] is client else client).sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(10)
        thread = threading.Thread(target=serve, args=(listener,))
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            thread.join()


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("name", ["mirror.example", "other.example"])
def test_https_is_tunnelled_through_a_proxy_and_verified(scheme: str, name: str, tmp_path: Path) -> None:
    identity = Identity.new()
    (tmp_path / "ca.pem").write_bytes(identity.ca)
    (tmp_path / "proxy.pem").write_bytes(identity.server(["localhost"]))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "proxy.pem")
    certificate = KeyPair(identity.server(["mirror.example"]), b"")
    server, heads = tls.Server(lambda request: tls.Reply(body=DATA), certificate), list[bytes]()
    with server.running(), tunnel(server.port, context if scheme == "https" else None, heads) as port:
        environ = {"https_proxy": f"{scheme}://me:p%40ss@localhost:{port}"}
        with contextlib.closing(HttpClient(str(tmp_path / "ca.pem"), environ=environ)) as web:
            if name == "mirror.example":
                with web.open(f"https://{name}/", method="PUT", body=DATA) as reply:
                    assert reply.read(len(DATA) + 1) == DATA
            else:
                with pytest.raises(DownloadError, match="not trusted"), web.open(f"https://{name}/"):
                    pass
    assert heads[0].startswith(f"CONNECT {name}:443 ".encode())
    assert b"Proxy-Authorization: Basic bWU6cEBzcw==" in heads[0]
