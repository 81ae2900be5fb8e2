"""Chart archives are searched in the format that `helm package` writes."""

from __future__ import annotations

import gzip
import io
import tarfile
from pathlib import Path

import pytest

from kubeboot.artifacts import source
from kubeboot.cluster.charts import chart_sources


def packaged(name: str, content: bytes) -> bytes:
    """Return an archive of one file. Like Helm's, its gzip header has an extra field (RFC 1952)."""
    member, plain = tarfile.TarInfo(name), io.BytesIO()
    member.size = len(content)
    with tarfile.open(fileobj=plain, mode="w") as archive:
        archive.addfile(member, io.BytesIO(content))
    packed = gzip.compress(plain.getvalue())
    return packed[:3] + b"\x04" + packed[4:10] + b"\x05\x00extra" + packed[10:]


@pytest.mark.parametrize("nesting", range(3))
def test_packaged_charts_and_subcharts_are_searched(tmp_path: Path, nesting: int) -> None:
    data = packaged("shop/templates/a.yaml", b'{{ lookup "v1" "Secret" "" "" }}')
    for _ in range(nesting):
        data = packaged("shop/charts/inner.tgz", data)
    (tmp_path / "shop.tgz").write_bytes(data)
    for chart in (str(tmp_path), str(tmp_path / "shop.tgz")):
        [note] = chart_sources.unanswered_questions(chart, ())
        assert "`lookup`" in note
        assert not chart_sources.may_generate(chart, ())


def test_an_artifact_may_have_the_same_gzip_header(tmp_path: Path) -> None:
    (tmp_path / "tools.tgz").write_bytes(packaged("bin/tool", b"content"))
    assert b"".join(source.extract([tmp_path / "tools.tgz"], "bin/tool")) == b"content"


def test_a_damaged_archive_is_assumed_to_generate_values(tmp_path: Path) -> None:
    data, chart = packaged("shop/templates/a.yaml", b"a: 1"), tmp_path / "shop.tgz"
    for damaged in (b"", b"text", data[:30], data[:17] + b"\xff" * 50):
        chart.write_bytes(damaged)
        assert chart_sources.may_generate(str(chart), ())
