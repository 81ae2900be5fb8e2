"""Upstream artifacts can be copied to a directory, a bundle or a private registry and used from there."""

from __future__ import annotations

import json
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.artifacts import bundle_writer, directory, push
from kubeboot.artifacts.api import Catalog, Image
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.download import ProgressCallbacks
from kubeboot.artifacts.lock import Entry, LockData
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.registry import Credentials, Login, Registries
from kubeboot.artifacts.source import ReleaseSource
from kubeboot.base import errors, yaml_text
from tests.fakes import downloads, internet, registry, tls
from tests.fakes.internet import User, a_release, members, using

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_a_release_copied_to_a_directory_can_be_used_as_a_source(user: User, tmp_path: Path) -> None:
    stock, root = user.stock(), tmp_path / "usb"
    stock.verify()
    directory.copy_release(root, stock)
    assert (root / "dl.k8s.io/release/v1.37.3/bin/linux/amd64/kubelet").is_file()
    offline = ReleaseSource(stock.release, directory.Directory(root, LockData()))
    offline.verify()
    assert offline.catalog() == stock.catalog()
    for binary in offline.catalog().binaries:
        assert b"".join(offline.binary(binary)) == b"".join(stock.binary(binary))
    etcd = offline.catalog().image("etcd")
    assert b"".join(offline.image(etcd)) == b"".join(stock.image(etcd))
    index = json.loads((root / "index.json").read_bytes())
    assert {each["digest"] for each in index["manifests"]} >= {i.digest for i in stock.catalog().images}


def filled(user: User, root: Path) -> ReleaseSource:
    stock = user.stock()
    stock.verify()
    directory.copy_release(root, stock)
    return ReleaseSource(stock.release, directory.Directory(root, LockData()))


def test_a_directory_can_hold_both_architectures(user: User, tmp_path: Path, authority: str) -> None:
    first = filled(user, tmp_path / "usb")
    with using(tmp_path / "other", authority, a_release(arch="arm64")) as other:
        second = filled(other, tmp_path / "usb")
    for stock in (first, second):
        stock.verify()
    assert first.catalog().image("etcd").digest != second.catalog().image("etcd").digest


def test_any_damaged_or_missing_file_of_a_directory_is_named(user: User, tmp_path: Path) -> None:
    root = tmp_path / "usb"
    filled(user, root)
    own = {"lock.yaml", "index.json", "oci-layout"}
    files = [path for path in root.rglob("*") if path.is_file() and path.name not in own]
    others = user.lock.read()
    for path in files:
        data = path.read_bytes()
        for wrong in (bytes([data[0] ^ 1]) + data[1:], data[:-1], None):
            path.unlink() if wrong is None else path.write_bytes(wrong)
            stock = ReleaseSource(user.internet.release, directory.Directory(root, others))
            with pytest.raises(errors.ConfigInvalid) as caught:
                stock.verify()
            assert str(path) in caught.value.message
        path.write_bytes(data)


def test_a_manually_assembled_directory_needs_only_checksums_in_its_lock_file(
    user: User, tmp_path: Path
) -> None:
    """Archive members that the lock file does not list are looked up in the archives."""
    root = tmp_path / "usb"
    complete = filled(user, root)
    data = yaml_text.load((root / "lock.yaml").read_bytes())
    for entry in (*data["files"].values(), *(e for each in data["images"].values() for e in each.values())):
        entry.pop("members", None)
    (root / "lock.yaml").write_text(yaml_text.dump(data))
    assert (
        ReleaseSource(complete.release, directory.Directory(root, LockData())).catalog() == complete.catalog()
    )


def test_a_directory_without_lock_entries_reports_the_missing_artifact(user: User, tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigInvalid, match=r"https://dl\..* no lock file lists it") as caught:
        ReleaseSource(user.internet.release, directory.Directory(tmp_path, LockData())).catalog()
    assert "artifacts pull --to" in str(caught.value.hint)


def test_a_directory_that_contradicts_known_checksums_is_refused(user: User, tmp_path: Path) -> None:
    filled(user, tmp_path / "usb")
    url = user.internet.release.executables[0].url
    depot = directory.Directory(tmp_path / "usb", LockData({url: Entry("1" * 64)}))
    with pytest.raises(errors.ConfigInvalid, match="contradict"):
        ReleaseSource(user.internet.release, depot).catalog()


def test_files_already_in_the_directory_are_not_copied_again(user: User, tmp_path: Path) -> None:
    root = tmp_path / "usb"
    filled(user, root)
    before = {
        path: path.stat().st_ino
        for path in root.rglob("*")
        if "blobs" in path.parts or "dl.k8s.io" in path.parts
    }
    filled(user, root)
    assert {path: path.stat().st_ino for path in before} == before


def test_a_created_bundle_has_the_same_artifacts_as_its_source(user: User, tmp_path: Path) -> None:
    stock = user.stock()
    stock.verify()
    with bundle_writer.collect(stock) as contents:
        bundle_writer.write(tmp_path / "bundle.tar", contents)
    bundle = Bundle(tmp_path / "bundle.tar")
    bundle.verify()
    ours, theirs = bundle.catalog(), stock.catalog()
    assert (ours.kubernetes_version, ours.arch) == (theirs.kubernetes_version, theirs.arch)
    assert {(b.name, b.version, b.path, b.sha256, b.size) for b in ours.binaries} == {
        (b.name, b.version, b.path, b.sha256, len(b"".join(stock.binary(b)))) for b in theirs.binaries
    }
    assert {(i.component, i.name, i.digest, i.size) for i in ours.images} == {
        (i.component, i.name, i.digest, i.size) for i in theirs.images
    }
    for image in ours.images:
        assert members(bundle.image(image)) == members(stock.image(image))


@pytest.mark.parametrize("login", ["", "bearer", "basic"])
def test_a_registry_with_a_pushed_bundle_works_as_a_mirror(
    user: User, tmp_path: Path, authority: str, login: str
) -> None:
    """Another machine that pulls the bundled images only from that registry gets the same digests."""
    stock = user.stock()
    stock.verify()
    with bundle_writer.collect(stock) as contents:
        bundle_writer.write(tmp_path / "bundle.tar", contents)
    target = registry.Registry(login, members_only=bool(login))  # type: ignore[arg-type]
    certificate = tls.issued(downloads.authority(), "registry", "127.0.0.1")
    with tls.Server(target.answer, certificate).running() as server:
        target.url = server.url
        other = User(tmp_path / "other", user.internet, authority)
        other.credentials = Credentials({server.address: Login(registry.USER)})
        prefix = f"{server.address}/k8s"
        pushed = _push(other, tmp_path / "bundle.tar", prefix)
        puts = [each for each in target.asked if each.method == "PUT" and "/uploads/" in each.path]
        assert len(puts) == len(target.blobs) == pushed.uploaded
        assert _push(other, tmp_path / "bundle.tar", prefix).uploaded == 0
        assert f"{prefix}/coredns/coredns:v1.14.7" in pushed.names
        assert f"{prefix}/coredns:v1.14.7" in pushed.names
        assert f"{prefix}/kubeboot-binaries:v1.37.3-amd64" in pushed.names
        table = {
            **user.internet.mirrors().table,
            **{f"https://{h}": (f"https://{prefix}",) for h in internet.REGISTRIES},
        }
        plugin = "https://ghcr.io/flannel-io/flannel-cni-plugin"
        table[plugin] = (f"{user.internet.url}/ghcr.io/flannel-io/flannel-cni-plugin",)
        found = other.stock(mirrors=Mirrors(table)).catalog()
        other.web.close()
    assert [i.digest for i in found.images] == [i.digest for i in stock.catalog().images]


def test_the_registry_error_message_is_shown_when_a_push_is_refused(
    user: User, tmp_path: Path, authority: str
) -> None:
    stock = user.stock()
    stock.verify()
    with bundle_writer.collect(stock) as contents:
        bundle_writer.write(tmp_path / "bundle.tar", contents)
    body = {
        "errors": [{"code": "DENIED", "message": "the quota of project k8s is\x1b exceeded", "detail": {}}]
    }
    certificate = tls.issued(downloads.authority(), "registry", "127.0.0.1")
    answer = lambda request: tls.Reply(404) if request.method == "HEAD" else tls.reply(body, 403)  # noqa: E731
    with (
        tls.Server(answer, certificate).running() as server,
        pytest.raises(errors.Unreachable) as caught,
    ):
        _push(user, tmp_path / "bundle.tar", f"{server.address}/k8s")
    assert "returned 403 Forbidden: the quota of project k8s is  exceeded" in caught.value.message
    assert "network" not in str(caught.value.hint) and "quota" in str(caught.value.hint)


def _push(user: User, bundle: Path, prefix: str) -> push.Pushed:
    ways = user.ways()
    registries = Registries(ways.web, Mirrors(), user.credentials)
    return push.Pusher(registries, prefix, ProgressCallbacks()).push(Bundle(bundle))


def test_a_tag_lists_every_architecture_that_was_pushed(user: User, tmp_path: Path, authority: str) -> None:
    target = registry.Registry()
    certificate = tls.issued(downloads.authority(), "registry", "127.0.0.1")
    with tls.Server(target.answer, certificate).running() as server:
        for arch in ("amd64", "arm64", "amd64"):
            with using(tmp_path / arch, authority, a_release(arch=arch)) as one:
                stock = one.stock()
                stock.verify()
                with bundle_writer.collect(stock) as contents:
                    bundle_writer.write(tmp_path / "bundle.tar", contents)
                _push(one, tmp_path / "bundle.tar", f"{server.address}/k8s")
    index = json.loads(target.manifests["k8s/etcd", "3.7.3-0"][1])
    assert sorted(each["platform"]["architecture"] for each in index["manifests"]) == ["amd64", "arm64"]


def test_a_push_logs_in_again_when_an_upload_is_unauthorized(user: User, tmp_path: Path) -> None:
    stock = user.stock()
    stock.verify()
    with bundle_writer.collect(stock) as contents:
        bundle_writer.write(tmp_path / "bundle.tar", contents)
    target = registry.Registry()
    ended = {"WWW-Authenticate": 'Basic realm="registry"'}
    refused: list[str] = []

    def answer(request: tls.Request) -> tls.Reply:
        if request.method == "PUT" and "/uploads/" in request.path and "Authorization" not in request.headers:
            refused.append(request.path)
            return tls.Reply(401, b"{}", ended)
        return target.answer(request)

    certificate = tls.issued(downloads.authority(), "registry", "127.0.0.1")
    with tls.Server(answer, certificate).running() as server:
        user.credentials = Credentials({server.address: Login(registry.USER)})
        pushed = _push(user, tmp_path / "bundle.tar", f"{server.address}/k8s")
    assert refused and pushed.uploaded == len(target.blobs)


def test_an_image_pinned_by_a_multi_architecture_digest_is_not_pushed(user: User) -> None:
    image = Image("addon-mine-web", f"quay.io/team/web@sha256:{'0' * 64}", f"sha256:{'1' * 64}")
    bundle = mock.Mock(spec=Bundle, catalog=lambda: Catalog("v1.37.3", "amd64", (), (image,)))
    ways = user.ways()
    registries = Registries(ways.web, Mirrors(), user.credentials)
    with pytest.raises(errors.ConfigInvalid, match="cannot be pushed: its digest covers all"):
        push.Pusher(registries, "127.0.0.1:1/k8s", ProgressCallbacks()).push(bundle)


def test_a_push_that_the_registry_forbids_is_reported(user: User, tmp_path: Path) -> None:
    stock = user.stock()
    stock.verify()
    with bundle_writer.collect(stock) as contents:
        bundle_writer.write(tmp_path / "bundle.tar", contents)
    certificate = tls.issued(downloads.authority(), "registry", "127.0.0.1")
    server = tls.Server(lambda request: tls.Reply(403), certificate)
    refused = pytest.raises(errors.Unreachable, match=r"cannot be pushed.*403 Forbidden")
    with server.running(), refused:
        _push(user, tmp_path / "bundle.tar", f"{server.address}/k8s")
