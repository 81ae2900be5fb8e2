"""A machine downloads from a fake internet on loopback, over a real sshd, or is sent what it cannot get."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import hashlib
import shutil
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts.http import Response
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.artifacts.upstream import Upstream
from kubeboot.base.errors import KubebootError
from kubeboot.config.existing_cluster import from_data
from kubeboot.engine.events import Event, Notice
from kubeboot.fleet.runs.delivery import Delivered
from kubeboot.fleet.runs.machine_downloads import MachineDownloads
from kubeboot.fleet.runs.transfers import Transfers
from kubeboot.host import downloads
from kubeboot.host.api import CommandFailed
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from tests.fakes import internet, ports, sshd, tls
from tests.fakes.downloads import authority

pytestmark = [pytest.mark.ssh, pytest.mark.slow]

LONG = pytest.mark.long
CLIENTS = ("curl", pytest.param("wget", marks=LONG))


class Sites(internet.Internet):
    """With `trouble`, every client but the workstation gets this reply."""

    trouble: tls.Reply | None = None
    refused = 0
    most_refusals = 999

    def answer(self, request: tls.Request) -> tls.Reply:
        if self.trouble and self.refused < self.most_refusals and "kubeboot" not in request.headers.values():
            self.refused += 1
            return self.trouble
        return super().answer(request)


@dataclasses.dataclass
class Scene:
    machine: SshHost
    sites: Sites
    user: internet.User
    folder: Path
    events: list[Event] = dataclasses.field(default_factory=list)

    def source(self, delivery: str = "auto", mirrors: Mirrors | None = None, **settings: object) -> Delivered:
        transfers = Transfers("w-1", self.events.append, time.monotonic)
        spec = from_data({"artifacts": {"delivery": delivery}, **settings})
        return Delivered(self.user.stock(mirrors=mirrors), transfers, MachineDownloads(spec, transfers))

    def inspected(self) -> Delivered:
        """Return a source that asks the machine for the members of archives."""
        plain = self.source()
        assert plain.downloads
        inspect = functools.partial(plain.downloads.inspect, download=self.machine.download)
        upstream = Upstream(dataclasses.replace(self.user.ways(), inspect=inspect))
        return dataclasses.replace(plain, source=ReleaseSource(self.sites.release, upstream))

    def install(self, source: Delivered, *names: str) -> None:
        for each in (each for each in self.sites.release.executables if each.name in names):
            binary, path = source.catalog().binary(each.name), self.folder / each.name
            self.machine.put(str(path), source.binary(binary), binary.sha256)
            published = (
                f"{each.member} of {each.image} for amd64".encode() if each.image else internet.content(each)
            )
            assert path.read_bytes() == published

    def install_image(self, source: Delivered) -> None:
        image = source.catalog().image("etcd")
        with dataclasses.replace(self.user, root=self.folder / "other").stock() as other:
            data = b"".join(other.image(image))
        self.machine.put(str(self.folder / "etcd.tar"), source.image(image), hashlib.sha256(data).hexdigest())

    def cached(self) -> set[Path]:
        return set(self.user.cache.root.glob("blobs/sha256/*"))

    def lines(self) -> list[str]:
        return [event.message for event in self.events if isinstance(event, Notice)]


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    ca, wgetrc = tmp_path / "ca.pem", tmp_path / "wgetrc"
    ca.write_bytes(authority().certificate)
    wgetrc.write_text(f"ca_certificate={ca}\n")
    monkeypatch.setattr(downloads, "DIRECTORY", str(tmp_path / "fetched"))
    release = internet.a_release()
    images = tuple(each for each in release.images if each.component == "etcd")
    sites = Sites(dataclasses.replace(release, images=images), login="")
    environment = f"CURL_CA_BUNDLE={ca} WGETRC={wgetrc}"
    with sites.running(), sshd.running(tmp_path / "sshd", environment=environment) as server:
        user = internet.User(tmp_path / "user", sites, str(ca))
        host = SshHost(Connection(Login(server.name, server.ssh_config)))
        with contextlib.closing(host), contextlib.closing(user.web):
            yield Scene(host, sites, user, tmp_path)


def remove_tools(scene: Scene, monkeypatch: pytest.MonkeyPatch, *tools: str) -> None:
    (folder := scene.folder / "bin").mkdir()
    for program in Path("/usr/bin").iterdir():
        if program.name not in tools:
            (folder / program.name).symlink_to(program)
    monkeypatch.setattr(exec, "SEARCH_PATH", str(folder))


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    if not shutil.which(request.param):
        pytest.skip(f"{request.param} is not installed")
    if request.param == "wget":
        remove_tools(scene, monkeypatch, "curl")


@pytest.mark.usefixtures("client")
def test_a_machine_downloads_each_file_once_and_keeps_no_copy(scene: Scene) -> None:
    source = scene.source()
    names = [each.name for each in source.catalog().binaries]
    cached = scene.cached()
    scene.sites.asked.clear()
    scene.install(source, *names)
    files = [path for path in scene.sites.asked if path in scene.sites.files]
    assert len(files) == len(set(files)) == 6
    scene.install_image(source)
    assert (scene.lines(), scene.cached()) == ([], cached)
    assert list((scene.folder / "fetched").iterdir()) == []


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize(
    ("reply", "why"),
    [
        (tls.Reply(200, b"<html>Please log in"), "the checksum is wrong"),
        pytest.param(tls.Reply(403), "403", marks=LONG),
        pytest.param(tls.Reply(401), "401", marks=LONG),
        pytest.param(tls.Reply(hang_up=True), "", marks=LONG),
    ],
)
def test_a_machine_that_fails_is_sent_its_files_with_one_line(
    scene: Scene, reply: tls.Reply, why: str
) -> None:
    source, scene.sites.trouble = scene.source(), reply
    scene.install_image(source)
    scene.install(source, "kubelet", "containerd", "ctr")
    (line,) = scene.lines()
    assert why in line.partition(f"{scene.sites.url}: ")[2] and "from the workstation" in line
    assert scene.sites.refused == 2
    assert not scene.user.cache.has(source.catalog().binary("kubectl").sha256)
    assert list((scene.folder / "fetched").iterdir()) == []


@LONG
@pytest.mark.parametrize(("tools", "downloads_kubelet"), [(("curl", "wget"), False), (("tar",), True)])
def test_a_missing_tool_is_named(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, tools: tuple[str, ...], downloads_kubelet: bool
) -> None:
    remove_tools(scene, monkeypatch, *tools)
    scene.install(source := scene.source(), "kubelet", "ctr", "cni-flannel")
    (line,) = scene.lines()
    assert all(tool in line for tool in tools)
    assert scene.user.cache.has(source.catalog().binary("kubelet").sha256) != downloads_kubelet


@LONG
@pytest.mark.usefixtures("client")
def test_a_certificate_that_only_the_workstation_trusts_is_named(scene: Scene) -> None:
    (source := scene.source()).catalog()
    (scene.folder / "ca.pem").write_bytes(b"")
    scene.install(source, "runc")
    assert "certificate" in scene.lines()[0]


@LONG
@pytest.mark.usefixtures("client")
def test_the_next_mirror_is_tried_before_the_workstation(scene: Scene) -> None:
    scene.source().catalog()
    with ports.kept() as port:
        table = {
            key: (f"https://127.0.0.1:{port}", *urls) for key, urls in scene.sites.mirrors().table.items()
        }
        scene.install(scene.source(mirrors=Mirrors(table)), "kubelet", "runc", "ctr")
    assert scene.lines() == []


@pytest.mark.usefixtures("client")
@pytest.mark.parametrize("sent", [pytest.param(0, marks=LONG), 100_000])
def test_a_silent_or_stalled_site_is_abandoned(scene: Scene, sent: int) -> None:
    def stall() -> None:
        with server.accept()[0] as peer:
            peer.recv(4096)
            if sent:
                peer.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 900000\r\n\r\n" + bytes(sent))
            peer.recv(1)

    progress: list[tuple[int, int]] = []
    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=stall, daemon=True).start()
        file = downloads.File(f"http://127.0.0.1:{server.getsockname()[1]}/kubelet", "0" * 64)
        request = downloads.Request("x", (file,), (), downloads.Patience(2, 250_000), {})
        failure = scene.machine.download(request, lambda *counts: progress.append(counts))
    assert isinstance(failure, downloads.Failure)
    assert (failure.cause, failure.url) == ("silent", file.url)
    assert progress[-1] == (pytest.approx(sent, abs=8192), 900_000 if sent else 0)


@LONG
def test_fetch_fails_on_a_wrong_checksum_and_leaves_no_files(scene: Scene) -> None:
    scene.sites.trouble = tls.Reply(200, b"somebody else's")
    with pytest.raises(CommandFailed, match="the checksum is wrong"):
        scene.install(scene.source("fetch"), "kubelet")
    assert not [*scene.folder.glob("*kubelet*"), *(scene.folder / "fetched").iterdir()]


def test_fetch_repeats_a_temporary_failure_but_not_a_refusal(scene: Scene, client: None) -> None:
    scene.sites.trouble = tls.Reply(404, b"")
    with pytest.raises(CommandFailed, match="404"):
        scene.install(scene.source("fetch"), "runc")
    assert scene.sites.refused == 1
    scene.sites.trouble, scene.sites.most_refusals = tls.Reply(503, b""), 3
    scene.install(scene.source("fetch"), "runc")
    assert scene.sites.refused == 3


def test_an_outage_of_a_registry_is_named_and_not_cached(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = scene.source()
    image, failures = source.catalog().image("etcd"), [503] * 999
    monkeypatch.setattr(
        scene.user.web,
        "open",
        lambda url, headers=None, *more, real=scene.user.web.open: (
            contextlib.nullcontext(Response(failures.pop(), {}, url, iter(())))
            if failures and "Range" in (headers or {})
            else real(url, headers, *more)
        ),
    )
    scene.install_image(source)
    (line,) = scene.lines()
    assert "returned 503 Service Unavailable (tried for" in line and "login" not in line
    failures.clear()
    assert all(file.urls for file in source.source.places(image).files)


def test_an_image_that_requires_a_token_is_sent(scene: Scene) -> None:
    scene.sites.registry.login, scene.sites.trouble = "bearer", tls.Reply(401)
    scene.install_image(scene.source())
    assert "login" in scene.lines()[0] and not scene.sites.refused


@pytest.mark.parametrize(
    ("login", "is_blocked", "copy"), [("", False, "near"), ("", True, "far"), ("bearer", False, "far")]
)
def test_a_machine_gets_its_own_redirect_if_the_registry_serves_it_without_a_token(
    scene: Scene, login: str, is_blocked: bool, copy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def redirect(request: tls.Request, repository: str, digest: str) -> tls.Reply:
        is_machine = "kubeboot" not in request.headers.values()
        location = f"{storage.url}/{'near' if is_machine else 'far'}/{digest}"
        return tls.Reply(403) if is_machine and is_blocked else tls.Reply(307, b"", {"Location": location})

    def serve(request: tls.Request) -> tls.Reply:
        _, region, digest = request.path.split("/")
        if "kubeboot" not in request.headers.values():
            used.add(region)
        return tls.Reply(
            200, scene.sites.registry.blobs[digest], {"Content-Type": "application/octet-stream"}
        )

    used: set[str] = set()
    scene.sites.registry.login = login
    monkeypatch.setattr(scene.sites.registry, "_blobs", redirect)
    with tls.Server(serve, tls.issued(authority(), "storage", "127.0.0.1")).running() as storage:
        scene.install_image(scene.source())
    assert (used, scene.lines()) == ({copy}, [])


@LONG
def test_a_damaged_cache_is_repaired_before_it_is_sent(scene: Scene) -> None:
    scene.user.stock().verify()
    for path in scene.cached():
        path.write_bytes(b"damaged")
    scene.sites.trouble = tls.Reply(403)
    scene.install(scene.source(), "kubelet", "cni-flannel")


def test_the_workstation_needs_no_archive_and_relies_on_reports_only_with_auto(scene: Scene) -> None:
    catalog = scene.inspected().catalog()
    assert all(b'"schemaVersion"' in path.read_bytes() for path in scene.cached())
    assert "members:" not in scene.user.lock.path.read_text()
    scene.sites.asked.clear()
    assert scene.user.stock(peek=True).catalog() == scene.inspected().catalog() == catalog
    assert scene.sites.asked == []
    assert scene.user.stock(locked=True).catalog() == catalog
    assert "reported:" not in scene.user.lock.path.read_text()


@LONG
def test_a_false_report_installs_nothing_and_never_becomes_a_locked_checksum(scene: Scene) -> None:
    true, lock = scene.inspected().catalog().binary("ctr").sha256, scene.user.lock.path
    lock.write_text(lock.read_text().replace(true, "f" * 64))
    for scene.sites.trouble in (None, tls.Reply(403)):
        with pytest.raises(KubebootError, match="sha256"):
            scene.install(scene.inspected(), "ctr")
    assert not (scene.folder / "ctr").exists()
    assert scene.user.stock().catalog().binary("ctr").sha256 == true


@LONG
def test_the_workstation_reads_the_archives_that_the_machine_cannot_get(scene: Scene) -> None:
    scene.sites.trouble = tls.Reply(200, b"tampered")
    scene.install(scene.inspected(), "ctr", "cni-flannel")
    assert len(scene.lines()) == 1 and "reported:" not in scene.user.lock.path.read_text()
