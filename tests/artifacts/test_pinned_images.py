"""An image is locked only if the index that its chart pins lists it."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts import oci
from kubeboot.artifacts.lock import Entry
from kubeboot.artifacts.releases import ImageRef, Release
from kubeboot.artifacts.upstream import Upstream
from kubeboot.base import errors
from kubeboot.cluster.cilium import image_digests
from tests.fakes import downloads, internet, registry
from tests.fakes.internet import User

NAME, PLACE = "quay.io/cilium/cilium:v1.20.5", ("quay.io/cilium/cilium", "v1.20.5")
RELEASE = Release("v1.37.3", "arm64", (), (ImageRef("agent", NAME),))
OTHER = "sha256:" + "1" * 64


@pytest.fixture
def user(tmp_path: Path) -> Iterator[User]:
    (tmp_path / "ca.pem").write_bytes(downloads.authority().certificate)
    with internet.using(tmp_path, str(tmp_path / "ca.pem"), RELEASE) as found:
        yield found


def index(user: User) -> tuple[str, dict[str, object]]:
    """Return the digest of the tag's index, and its entry for arm64."""
    data = user.internet.registry.manifests[PLACE][1]
    return oci.digest(data), json.loads(data)["manifests"][-1]


def lock(user: User, pin: str, **options: bool) -> Entry:
    settings = dataclasses.replace(user.ways(), pins={NAME: pin} if pin else {})
    return Upstream(settings, **options).lock_data(RELEASE).images[NAME]["arm64"]


@pytest.mark.parametrize("case", ["the index", "an index of the mirror", "the manifest"])
def test_a_matching_image_is_confirmed_once(user: User, case: str) -> None:
    pin, entry = index(user)
    if case == "an index of the mirror":
        body = json.dumps({"schemaVersion": 2, "mediaType": oci.INDEX, "manifests": [entry]})
        user.internet.registry.manifests[PLACE] = (oci.INDEX, body.encode())
    pin = str(entry["digest"]) if case == "the manifest" else pin
    locked = lock(user, pin)
    assert (locked.digest, locked.mirror) == (entry["digest"], "")
    user.internet.asked.clear()
    assert (lock(user, pin), user.internet.asked) == (locked, [])


@pytest.mark.parametrize("has_index", [True, False])
def test_a_moved_tag_is_refused_and_not_locked(user: User, has_index: bool) -> None:
    pin, _ = index(user)
    user.internet.registry.add(*PLACE, {"bin/it": b"another program"})
    if not has_index:
        del user.internet.registry.manifests[PLACE[0], pin]
    with pytest.raises(errors.ConfigInvalid, match=f"{NAME} does not match {pin}") as caught:
        lock(user, pin)
    assert "--from-upstream" in str(caught.value.hint) and user.lock.read().images == {}


def test_an_earlier_entry_is_compared_too(user: User) -> None:
    pin, _ = index(user)
    user.internet.registry.add(*PLACE, {"bin/it": b"another program"})
    earlier = lock(user, "")
    user.internet.asked.clear()
    assert (lock(user, pin, locked=True), lock(user, pin, offline=True)) == (earlier, earlier)
    assert user.internet.asked == []
    with pytest.raises(errors.ConfigInvalid, match="the lock file"):
        lock(user, pin)


def test_a_lock_file_is_enough_for_a_mirror_without_the_index(user: User) -> None:
    assert lock(user, "") == lock(user, OTHER)


AGENT, OPERATOR, MIRRORED = "q.io/cilium:v1", "q.io/operator-generic:v1", "m.io/cilium:v1"
A, G = "sha256:" + "a" * 64, "sha256:" + "b" * 64


@pytest.mark.parametrize(
    ("values", "wanted"),
    [
        ({}, {AGENT: A, OPERATOR: G}),
        ({"image": {"useDigest": False, "pullPolicy": "Always"}}, {AGENT: A, OPERATOR: G}),
        ({"image": {"digest": ""}}, {OPERATOR: G}),
        ({"image": {"digest": OTHER}}, {AGENT: OTHER, OPERATOR: G}),
        ({"image": {"repository": "m.io/cilium", "digest": OTHER}}, {AGENT: A, MIRRORED: OTHER, OPERATOR: G}),
        ({"image": {"repository": "m.io/cilium"}}, {AGENT: A, OPERATOR: G}),
    ],
)
def test_only_a_name_that_the_chart_pins_has_its_digest(
    tmp_path: Path, values: dict[str, object], wanted: dict[str, str]
) -> None:
    agent = {"repository": "q.io/cilium", "tag": "v1", "digest": A, "useDigest": True}
    clouds = {"genericDigest": G, "awsDigest": OTHER, "suffix": ""}
    defaults = {
        "image": agent,
        "preflight": {"image": agent},
        "operator": {"image": {"repository": "q.io/operator", "tag": "v1", "useDigest": True, **clouds}},
        "relay": {"image": {"repository": "q.io/relay", "tag": "v1", "digest": "", "useDigest": False}},
    }
    files = {"cilium/Chart.yaml": b"name: cilium", "cilium/values.yaml": json.dumps(defaults).encode()}
    (chart := tmp_path / "cilium.tgz").write_bytes(registry.layer(files))
    assert image_digests.find(str(chart), values, (AGENT, OPERATOR, MIRRORED, "q.io/relay:v1")) == wanted
