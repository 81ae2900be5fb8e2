"""Checksums in upstream checksum files, in lock files and in image manifests."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.artifacts import lock as artifact_lock
from kubeboot.artifacts import oci, upstream
from kubeboot.artifacts.lock import Entry, LockData
from kubeboot.artifacts.oci import Manifest
from kubeboot.base import errors

pytestmark = pytest.mark.slow

# Upstream checksum files

SUM = "5" * 64


@pytest.mark.parametrize(
    ("text", "found"),
    [
        (SUM, SUM),
        (f"{SUM}\n", SUM),
        (SUM.upper().replace("5", "A"), "a" * 64),
        (f"{SUM}  runc.amd64\n", SUM),
        (f"{SUM} *runc.amd64\n", SUM),
        (f"{'1' * 64}  runc.amd64.asc\n{SUM}  ./bin/runc.amd64\n", SUM),
        (f"{'1' * 64}  runc.arm64\n", None),
        (f"{'1' * 64}\n{SUM}\n", None),
        ("", None),
        ("404: Not Found", None),
        ("<html>", None),
        (f"{SUM}5", None),
        (f"{SUM[1:]}  runc.amd64", None),
    ],
)
def test_the_checksum_is_extracted_only_from_a_valid_matching_line(text: str, found: str | None) -> None:
    assert upstream.published_sum(text, "https://h/v1/runc.amd64?x=y") == found


@given(st.text(max_size=200))
def test_an_extracted_checksum_has_64_characters_and_occurs_in_the_text(text: str) -> None:
    found = upstream.published_sum(text, "https://h/kubelet")
    assert found is None or (len(found) == 64 and found in text.lower())


# Locks

ENTRIES = st.builds(
    Entry,
    st.text("0123456789abcdef", min_size=64, max_size=64),
    st.integers(0, 1 << 40),
    st.dictionaries(
        st.text("ab/", min_size=1), st.builds(Entry, st.just(SUM), st.integers(1, 9)), max_size=2
    ),
)
LOCKS = st.builds(
    LockData,
    st.dictionaries(st.text(min_size=1, max_size=9), ENTRIES, max_size=3),
    st.dictionaries(
        st.text(min_size=1, max_size=9),
        st.dictionaries(st.sampled_from(["amd64", "arm64"]), ENTRIES, min_size=1),
        max_size=3,
    ),
)


@given(LOCKS)
def test_lock_data_survives_a_json_round_trip(lock: LockData) -> None:
    assert artifact_lock.parse(json.loads(json.dumps(artifact_lock.to_dict(lock)))) == lock


@given(LOCKS, LOCKS)
def test_merging_two_locks_keeps_both_or_reports_a_contradiction(one: LockData, other: LockData) -> None:
    try:
        both = one.merge(other)
    except errors.ConfigInvalid as error:
        assert "contradict" in error.message
        return
    assert both == other.merge(one)
    for part in (one, other):
        assert part.merge(both) == both


def test_merging_entries_combines_sizes_and_members() -> None:
    one = Entry(SUM, 0, {"a": Entry("1" * 64)})
    other = Entry(SUM, 7, {"b": Entry("2" * 64)})
    assert one.merge(other) == Entry(SUM, 7, {"a": Entry("1" * 64), "b": Entry("2" * 64)})


# Manifests


def test_a_manifest_counts_a_repeated_blob_once() -> None:
    part = {"mediaType": "m", "digest": f"sha256:{SUM}", "size": 3}
    data = json.dumps({"schemaVersion": 2, "config": part, "layers": [part, part]}).encode()
    found: Manifest = oci.parse_manifest(data)
    assert len(found.blobs) == 1
    assert found.size == len(data) + 3


@pytest.mark.parametrize(
    "digest", ["sha256:../../etc/passwd", "sha256:", f"sha256:{SUM}\n", f"sha512:{SUM}", 7, None]
)
def test_a_malformed_digest_such_as_a_path_is_refused(digest: object) -> None:
    part = {"mediaType": "m", "digest": digest, "size": 3}
    with pytest.raises(ValueError, match="not an image manifest"):
        oci.parse_manifest(json.dumps({"schemaVersion": 2, "config": part, "layers": []}).encode())
