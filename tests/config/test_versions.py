"""Parsing of versions and durations, and the Kubernetes version skew rules."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.config import syntax, versions
from kubeboot.config.spec import ClusterSpec


@pytest.mark.parametrize(
    ("text", "version"),
    [
        ("v1.37.3", "v1.37.3"),
        ("1.37.3", "v1.37.3"),
        ("v1.37", "v1.37.3"),
        ("1.36", "v1.36.8"),
        ("v1.36.0", "v1.36.0"),
        ("nonsense", "nonsense"),
        ("1.35", "v1.35.12"),
        ("1.32", "v1.32.0"),
        ("1.38", "v1.38.0-rc.0"),
        ("1.38.0-rc.0", "v1.38.0-rc.0"),
        ("1.38.0", "v1.38.0"),
    ],
)
def test_canonical_versions(text: str, version: str) -> None:
    assert versions.normalize(text) == version


def test_the_newest_patch_of_every_supported_minor_version_belongs_to_that_minor() -> None:
    for minor, release in versions.RELEASES.items():
        found = versions.parse(release.version)
        assert found is not None
        assert (found.minor, versions.is_supported(found)) == (minor, True)


def _v(text: str) -> versions.Version:
    found = versions.parse(text)
    assert found is not None
    return found


def test_a_release_candidate_precedes_its_release_and_no_other_is_accepted() -> None:
    assert _v("v1.37.99") < _v("v1.38.0-rc.0") < _v("v1.38.0")
    assert versions.upgrade_path(_v("v1.38.0-rc.0"), _v("v1.38.0")) == (_v("v1.38.0"),)
    assert versions.minor_of("v1.38.0-rc.0") == versions.minor_of("v1.38.2") == "v1.38"
    assert versions.parse("v1.37.0-rc.0") is versions.parse("v1.38.0-alpha.1") is None
    assert versions.candidate_warning("1.38") and not versions.candidate_warning("v1.38.0")


def test_the_default_is_a_final_release() -> None:
    assert ClusterSpec().kubernetes_version == versions.RELEASES[versions.DEFAULT].version
    assert _v(ClusterSpec().kubernetes_version).is_final


@pytest.mark.parametrize(
    ("apiserver", "kubelet", "fits"),
    [
        ("v1.37.3", "v1.37.9", True),
        ("v1.37.3", "v1.34.0", True),
        ("v1.37.3", "v1.33.9", False),
        ("v1.36.9", "v1.37.0", False),
    ],
)
def test_kubelet_skew(apiserver: str, kubelet: str, fits: bool) -> None:
    assert (versions.kubelet_skew(_v(apiserver), _v(kubelet)) is None) is fits


@pytest.mark.parametrize(
    ("source", "target", "way"),
    [
        ("v1.36.1", "v1.36.8", ["v1.36.8"]),
        ("v1.36.1", "v1.37.0", ["v1.37.0"]),
        ("v1.35.3", "v1.37.0", ["v1.36.8", "v1.37.0"]),
        ("v1.37.3", "v1.37.3", ["v1.37.3"]),
    ],
)
def test_an_upgrade_goes_through_the_newest_patch_of_each_minor(
    source: str, target: str, way: list[str]
) -> None:
    assert [str(each) for each in versions.upgrade_path(_v(source), _v(target))] == way


@pytest.mark.parametrize(
    ("one", "other", "fits"),
    [("v1.37.3", "v1.36.0", True), ("v1.36.0", "v1.37.3", True), ("v1.37.3", "v1.35.9", False)],
)
def test_control_plane_skew(one: str, other: str, fits: bool) -> None:
    assert (versions.control_plane_skew(_v(one), _v(other)) is None) is fits


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("0", 0),
        ("0s", 0),
        ("24h", 86400),
        ("1h30m", 5400),
        ("8760h0m0s", 31536000),
        ("1.5h", 5400),
        ("2d", 172800),
        ("500ms", 0.5),
    ],
)
def test_durations(text: str, seconds: float) -> None:
    found = syntax.parse_duration(text)
    assert found is not None
    assert found.total_seconds() == seconds


@pytest.mark.parametrize(
    "text", ["", "1", "h", "1 h", "-1h", "1h-", "1y", "\u0661h", "1e3s", "99999999999h", "1h\n"]
)
def test_an_invalid_duration_is_refused(text: str) -> None:
    assert syntax.parse_duration(text) is None


@given(st.integers(0, 10**8))
def test_a_formatted_duration_can_be_parsed_again(seconds: int) -> None:
    import datetime

    length = datetime.timedelta(seconds=seconds)
    back = syntax.parse_duration(syntax.format_duration(length))
    assert back is not None
    assert abs(back - length) < datetime.timedelta(minutes=1)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("v1.37", (1, 37)),
        ("3.7.3-0", (3, 7, 3, 0)),
        ("1.6.20~ds1", (1, 6, 20, 1)),
        ("5.10+", (5, 10)),
        ("v1.9.0-flannel2", (1, 9, 0, 2)),
        ("", ()),
        ("latest", ()),
        ("5000/etcd", ()),
    ],
)
def test_the_numbers_of_any_programs_version(text: str, expected: tuple[int, ...]) -> None:
    assert versions.numbers(text) == expected
