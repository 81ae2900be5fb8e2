"""Images from upstream registries: tokens, passwords, and digests or tags with unexpected content."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from kubeboot.artifacts import oci
from kubeboot.artifacts.http import Response
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.registry import Credentials, Login, Registries
from kubeboot.base import errors
from tests.fakes import registry
from tests.fakes.internet import User

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_tokens_are_fetched_once_for_each_repository(user: User) -> None:
    user.stock().verify()
    tokens = [each.path for each in user.internet.registry.asked if each.path.startswith("/token")]
    assert len(tokens) <= 2 * len(user.internet.release.image_names())
    assert all("scope=repository" in path and "service=fake" in path for path in tokens)


@pytest.mark.parametrize("login", ["bearer", "basic"])
def test_a_password_gives_access_to_a_private_registry(user: User, login: str) -> None:
    user.internet.registry.login = login  # type: ignore[assignment]
    user.internet.registry.members_only = True
    with pytest.raises(errors.Unreachable) as caught:
        user.stock().catalog()
    assert "credentials" in str(caught.value.output) or "returns no token" in str(caught.value.output)
    user.credentials = Credentials({user.internet.url.partition("://")[2]: Login(registry.USER)})
    assert user.stock().catalog().image("etcd").digest
    assert registry.USER not in user.lock.path.read_text()


def test_a_token_is_not_requested_over_plain_http(user: User) -> None:
    user.internet.registry.realm = "http://127.0.0.1:1/token"
    with pytest.raises(errors.Unreachable) as caught:
        user.stock().catalog()
    assert "a token from a server without https" in str(caught.value.output)


def test_a_registry_that_reports_a_wrong_digest_is_refused(user: User) -> None:
    user.internet.registry.stated = f"sha256:{'0' * 64}"
    with pytest.raises(errors.ConfigInvalid) as caught:
        user.stock().catalog()
    assert "sent the wrong content" in str(caught.value.output)


def test_a_manifest_that_does_not_match_its_digest_is_refused(user: User) -> None:
    manifests = user.internet.registry.manifests
    digest = user.internet.registry.add("registry.k8s.io/etcd", "3.7.3-0", {"etcd": b"etcd"})
    manifests["registry.k8s.io/etcd", digest] = manifests["registry.k8s.io/pause", "3.10.2"]
    with pytest.raises(errors.ConfigInvalid, match=r"etcd:3\.7\.3-0 has a wrong checksum"):
        user.stock().catalog()


def test_an_image_without_the_requested_architecture_is_refused(user: User) -> None:
    user.internet.registry.add("registry.k8s.io/etcd", "3.7.3-0", {"etcd": b"etcd"}, archs=("s390x",))
    with pytest.raises(errors.Unreachable, match="has no image for linux/amd64"):
        user.stock().catalog()


@pytest.mark.parametrize(
    "body",
    [
        b"no json",
        b"[" * 100_000,
        b"[]",
        b'{"schemaVersion": 1}',
        b'{"schemaVersion": 2, "config": {}, "layers": []}',
        b'{"mediaType": "application/vnd.oci.image.index.v1+json", "manifests": 7}',
        b'{"schemaVersion":2,"config":{"mediaType":"","digest":"sha256:../../../etc","size":1},"layers":[]}',
    ],
)
def test_a_malformed_manifest_is_refused(user: User, body: bytes) -> None:
    user.internet.registry.manifests["registry.k8s.io/pause", "3.10.2"] = (oci.MANIFEST, body)
    with pytest.raises(errors.Unreachable, match="did not respond like a container registry"):
        user.stock().catalog()


def test_a_moved_tag_does_not_change_the_locked_image(user: User) -> None:
    before = user.stock().catalog().image("etcd").digest
    after = user.internet.registry.add("registry.k8s.io/etcd", "3.7.3-0", {"etcd": b"another"})
    again = user.stock()
    again.verify()
    assert again.catalog().image("etcd").digest == before != after


NAME = "registry.example.org/app:v1"


class Web:
    """A fake registry or registry mirror with one image."""

    def __init__(self) -> None:
        self.registry = registry.Registry()
        self.registry.add("app", "v1", {"app": b"app"})
        self.index = oci.digest(self.registry.manifests["app", "v1"][1])

    @contextlib.contextmanager
    def open(
        self, url: str, headers: Mapping[str, str], method: str = "GET", body: object = None
    ) -> Iterator[Response]:
        kind, data = self.registry.manifests["app", url.rpartition("/")[2]]
        yield Response(200, {"content-type": kind}, url, iter((data,)))


def resolve(web: Any, index: str, mirrors: Mirrors = Mirrors()) -> str:  # noqa: B008 - a stand-in
    return Registries(web, mirrors, Credentials()).resolve(NAME, "amd64", index)[0].digest


def test_an_image_is_found_by_its_digest_though_its_tag_has_moved() -> None:
    web = Web()
    index, before = web.index, resolve(web, "")
    web.registry.add("app", "v1", {"app": b"another"})
    assert resolve(web, "") != before
    found, _ = Registries(web, Mirrors(), Credentials()).resolve(f"{NAME}@{index}", "amd64")  # type: ignore[arg-type]
    assert found.digest == before


def test_a_tag_that_differs_from_the_shipped_digest_is_refused_except_on_a_mirror() -> None:
    web, other = Web(), f"sha256:{'0' * 64}"
    assert resolve(web, web.index) == resolve(web, "")
    with pytest.raises(errors.KubebootError, match="has a different image at v1"):
        resolve(web, other)
    mirror = Mirrors({"https://registry.example.org": ("https://mirror.example.org",)})
    assert resolve(web, other, mirror) == resolve(web, ""), "its index is its own"
