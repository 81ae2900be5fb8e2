"""The registry from which containerd pulls images in local files, tested with a client's requests."""

from __future__ import annotations

import http.client
import json
import socket
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts import bundle_writer, oci
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.cluster.machine.artifact_source import OnThisMachine
from kubeboot.host import image_server, local
from kubeboot.host.command import Result
from kubeboot.host.local import LocalHost
from kubeboot.host.transfer import AssembledOnMachine
from tests.artifacts.bundle_contents import CONTENTS
from tests.fakes import downloads
from tests.fakes.internet import Internet, User, a_release

pytestmark = [pytest.mark.ssh, pytest.mark.needs("linux")]


@pytest.fixture(params=["bundle", "release"])
def source(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bundle | ReleaseSource]:
    if request.param == "bundle":
        bundle_writer.write(tmp_path / "bundle.tar", CONTENTS)
        yield Bundle(tmp_path / "bundle.tar")
        return
    (tmp_path / "ca.pem").write_bytes(downloads.authority().certificate)
    with Internet(a_release(), login="").running() as net:
        user = User(tmp_path / "user", net, str(tmp_path / "ca.pem"))
        yield user.stock()
        user.web.close()


def on_machine(source: Bundle | ReleaseSource) -> AssembledOnMachine:
    content = OnThisMachine(source).image(source.catalog().image("etcd"))
    assert isinstance(content, AssembledOnMachine)
    return content


def registry(directory: str) -> str:
    """Return the single server that hosts.toml configures for all registries, as containerd reads it."""
    hosts = tomllib.loads(Path(directory, "_default/hosts.toml").read_text())
    assert list(hosts["host"]) == [hosts["server"]]
    return str(hosts["server"])


def test_a_client_that_disconnects_causes_no_traceback(
    source: Bundle | ReleaseSource, capsys: pytest.CaptureFixture[str]
) -> None:
    client, connection = socket.socketpair()
    with client:
        client.sendall(b"GET /v2/etcd/manifests/latest HTTP/1.1\r\n\r\n")
    with image_server._Registry(on_machine(source).parts) as server:
        server.process_request_thread(connection, ("127.0.0.1", 0))
    assert capsys.readouterr().err == ""


def test_the_whole_image_is_served(source: Bundle | ReleaseSource) -> None:
    image = source.catalog().image("etcd")
    with image_server.serve(on_machine(source).parts) as directory:
        client = http.client.HTTPConnection(registry(directory).removeprefix("http://"), timeout=5)

        def request(method: str, path: str) -> tuple[http.client.HTTPResponse, bytes]:
            client.request(method, f"/v2/etcd/{path}")
            answer = client.getresponse()
            return answer, answer.read()

        answer, content = request("HEAD", "manifests/3.7.3-0")
        assert (answer.headers["Docker-Content-Digest"], content) == (image.digest, b"")
        answer, content = request("GET", f"manifests/{image.digest}")
        assert oci.digest(content) == image.digest
        manifest = json.loads(content)
        assert answer.headers["Content-Type"] == manifest["mediaType"]
        for blob in (manifest["config"], *manifest["layers"]):
            assert oci.digest(request("GET", f"blobs/{blob['digest']}")[1]) == blob["digest"]
        assert request("GET", f"blobs/sha256:{'0' * 64}")[0].status == 404
        client.close()
    assert not Path(directory).exists()


@pytest.mark.parametrize("pulls", [True, False])
def test_an_image_that_cannot_be_pulled_is_imported(
    source: Bundle | ReleaseSource, monkeypatch: pytest.MonkeyPatch, pulls: bool
) -> None:
    ran: list[str] = []
    imported: list[bytes] = []

    def run(argv: tuple[str, ...], stdin: Iterator[bytes], deadline: float, scale: float = 1.0) -> Result:
        ran.append(argv[4])
        imported.extend(stdin)
        return Result(0 if pulls or argv[4] == "import" else 1, b"", b"")

    monkeypatch.setattr(local, "run", run)
    content, image = on_machine(source), source.catalog().image("etcd")
    LocalHost().import_images(content, (image.name,), pinned=True)
    assert ran == (["pull"] if pulls else ["pull", "import"])
    assert b"".join(imported) == (b"" if pulls else b"".join(source.image(image)))
