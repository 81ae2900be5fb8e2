"""How files reach machines: downloaded there from a fake internet on loopback, or sent once as a bundle."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts import bundle_writer
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.config import loader
from kubeboot.config.loader import Sources
from kubeboot.config.problems import ConfigProblems
from kubeboot.engine import plan
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift
from kubeboot.fleet.runs.delivery import DownloadedByMachine, OnMachineBundle
from kubeboot.host.api import CommandFailed
from kubeboot.host.shell import run
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from kubeboot.host.transfer import AssembledOnMachine
from kubeboot.steps import artifacts, files
from tests.artifacts.bundle_contents import CONTENTS
from tests.fakes import downloads
from tests.fakes import sshd as servers
from tests.fakes.host import FakeHost
from tests.fakes.internet import Internet, User, a_release
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.ssh


@pytest.fixture
def authority(tmp_path: Path) -> Path:
    """Return the path of the fake internet's CA certificate."""
    path = tmp_path / "ca.pem"
    path.write_bytes(downloads.authority().certificate)
    return path


@pytest.fixture
def machine(authority: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SshHost]:
    """Yield a machine that trusts the fake internet's CA and downloads into the test's directory."""
    here = run.WITH_CONCATENATED_INPUT.replace(run.DOWNLOADS, str(tmp_path / "fetched"))
    monkeypatch.setattr(run, "WITH_CONCATENATED_INPUT", here)
    with servers.running(tmp_path / "sshd", environment=f"CURL_CA_BUNDLE={authority}") as server:
        host = SshHost(Connection(Login(server.name, server.ssh_config)))
        yield host
        host.close()


@pytest.fixture
def user(authority: Path, tmp_path: Path) -> Iterator[User]:
    with Internet(a_release(), login="").running() as net:
        made = User(tmp_path / "user", net, str(authority))
        yield made
        made.web.close()


def only_fetched(found: Iterable[bytes]) -> AssembledOnMachine:
    assert isinstance(found, AssembledOnMachine)

    def never() -> Iterable[bytes]:
        raise AssertionError("nothing is to be sent")

    return AssembledOnMachine(found.parts, never)


def put(machine: SshHost, to: Path, stock: ReleaseSource, name: str) -> None:
    binary = stock.catalog().binary(name)
    machine.put(str(to), only_fetched(DownloadedByMachine(stock).binary(binary)), binary.sha256)


def test_binaries_are_fetched_and_an_archive_only_once(machine: SshHost, user: User, tmp_path: Path) -> None:
    stock = user.stock()
    published_as_files = [each.name for each in stock.release.executables if each.url]
    for name in (name for name in published_as_files if name != "containerd-shim-runc-v2"):
        put(machine, tmp_path / name, stock, name)
        found = hashlib.sha256((tmp_path / name).read_bytes()).hexdigest()
        assert found == stock.catalog().binary(name).sha256
    user.internet.asked.clear()
    put(machine, tmp_path / "runc-shim", stock, "containerd-shim-runc-v2")
    assert user.internet.asked == []


def test_an_image_is_fetched_layer_by_layer(machine: SshHost, user: User, tmp_path: Path) -> None:
    stock = user.stock()
    image = stock.catalog().image("etcd")
    data = b"".join(stock.image(image))
    machine.put(
        str(tmp_path / "etcd.tar"),
        only_fetched(DownloadedByMachine(stock).image(image)),
        hashlib.sha256(data).hexdigest(),
    )
    assert (tmp_path / "etcd.tar").read_bytes() == data


def test_a_download_with_the_wrong_checksum_is_refused_and_leaves_no_files(
    machine: SshHost, user: User, tmp_path: Path
) -> None:
    stock = user.stock()
    assert stock.catalog().binary("kubelet").sha256
    url = next(path for path in user.internet.files if path.endswith("/kubelet"))
    user.internet.files[url] = b"somebody else's"
    with pytest.raises(CommandFailed) as raised:
        put(machine, tmp_path / "kubelet", stock, "kubelet")
    assert "nothing with the sha256" in str(raised.value.output)
    assert not list(tmp_path.glob("*kubelet*")) and not list((tmp_path / "fetched").glob("[0-9a-f]" * 64))


def test_an_image_that_requires_a_token_is_sent_from_the_workstation(user: User) -> None:
    user.internet.registry.login = "bearer"
    stock = user.stock()
    image = stock.catalog().image("etcd")
    found = DownloadedByMachine(stock).image(image)
    assert not isinstance(found, AssembledOnMachine) and b"".join(found) == b"".join(stock.image(image))


@pytest.fixture
def bundle(tmp_path: Path) -> Bundle:
    bundle_writer.write(tmp_path / "bundle.tar", CONTENTS)
    return Bundle(tmp_path / "bundle.tar")


def test_a_bundle_is_sent_once(bundle: Bundle) -> None:
    host = FakeHost("w-1")
    step = artifacts.EnsureBundle(id=artifacts.SEND_STEP, title="x", on="w-1", bundle=bundle)
    assert isinstance(converges(step, host), Drift)
    assert host.files[artifacts.bundle_path(bundle)].data == bundle.path.read_bytes()


def test_the_bundle_is_sent_before_the_steps_that_use_it_and_only_if_there_are_any(bundle: Bundle) -> None:
    near = OnMachineBundle(bundle, artifacts.bundle_path(bundle))
    kubelet = artifacts.EnsureBinary(
        id="kubelet/binary", title="x", on="w-1", binary=bundle.catalog().binary("kubelet"), source=near
    )
    other = files.EnsureDir(id="trees/x", title="x", on="w-1", path="/opt/x")
    made = artifacts.with_bundle_first(Plan("join", "x", (other, kubelet), {"w-1": "worker"}), "w-1", bundle)
    order = [step for _, step in plan.topological_order(plan.predecessors(made))]
    assert order == ["trees/x", artifacts.SEND_STEP, "kubelet/binary"]
    assert artifacts.with_bundle_first(Plan("x", "x", (other,), {}), "w-1", bundle).steps == (other,)


@pytest.mark.parametrize("said", ["{delivery: bundle}", "{delivery: fetch, bundle: /b}", "{delivery: mail}"])
def test_an_invalid_delivery_setting_is_refused(said: str, tmp_path: Path) -> None:
    path = tmp_path / "c.yaml"
    path.write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nartifacts: {said}\n")
    with pytest.raises(ConfigProblems) as raised:
        loader.load(Sources(files=[str(path)]))
    assert [problem.path for problem in raised.value.problems] == [("artifacts", "delivery")]
