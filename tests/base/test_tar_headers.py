"""A damaged archive is refused at once, and never taken for one with fewer or other files."""

from __future__ import annotations

import gzip
import io
import tarfile
from pathlib import Path

import pytest

from kubeboot.artifacts import source
from kubeboot.artifacts.bundle import BundleReader
from kubeboot.base import errors
from kubeboot.components.backup import archive


def header(size: int, kind: bytes = tarfile.REGTYPE) -> bytes:
    info = tarfile.TarInfo("a")
    info.size, info.type = size, kind
    return info.tobuf(tarfile.GNU_FORMAT)


DAMAGED = {
    "negative": header(-512),
    "huge": header(1 << 80),
    "huge name": header(1 << 39, tarfile.GNUTYPE_LONGNAME),
    "huge extension": header(1 << 39, tarfile.XHDTYPE),
    "many names": header(0, tarfile.GNUTYPE_LONGNAME) * 2000,
    "negative in an extension": header(14, tarfile.XHDTYPE)
    + b"14 size=-1536\n".ljust(512, b"\0")
    + header(0),
}


@pytest.mark.parametrize("name", DAMAGED)
def test_an_impossible_header_is_refused(name: str, tmp_path: Path) -> None:
    data = header(0) + DAMAGED[name] + bytes(1024)
    with pytest.raises(ValueError, match="not a kubeboot backup"):
        archive.read(io.BytesIO(data))
    (path := tmp_path / "bundle.tar").write_bytes(data)
    with pytest.raises(errors.ConfigInvalid, match=r"not a bundle|is missing"):
        BundleReader(path).member("index.json")


def packed(*names: str) -> bytes:
    return b"".join(tarfile.TarInfo(name).tobuf() for name in names) + bytes(1024)


@pytest.mark.parametrize("rest", [b"x" * 512, packed("b")[:100]], ids=["damaged", "cut"])
def test_an_unreadable_header_is_not_the_end_of_the_archive(rest: bytes, tmp_path: Path) -> None:
    (path := tmp_path / "a.tar").write_bytes(header(0) + rest)
    with pytest.raises(errors.ConfigInvalid, match="not a readable archive: the header at byte 512"):
        source.member_checksums((path,), ("a", "b"))
    with pytest.raises(errors.ConfigInvalid, match="not a bundle: the header at byte 512"):
        BundleReader(path).member("b")


def test_a_layer_may_end_without_zero_blocks(tmp_path: Path) -> None:
    (upper := tmp_path / "upper").write_bytes(gzip.compress(header(0)))
    (lower := tmp_path / "lower").write_bytes(packed("b"))
    assert set(source.member_checksums((upper, lower), ("a", "b"))) == {"a", "b"}


def test_no_misread_byte_changes_a_checksum_or_hides_a_file(tmp_path: Path) -> None:
    content = header(512) + b"a" * 512 + packed("b")
    good, path = gzip.compress(content + bytes(1 << 18), mtime=0), tmp_path / "a.tar.gz"
    path.write_bytes(good)
    expected = source.member_checksums((path,), ("a", "b"))
    for at in range(10, 120):
        path.write_bytes(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :])
        try:
            found: object = source.member_checksums((path,), ("a", "b"))
        except errors.ConfigInvalid as error:
            found = error.message
        assert found == expected or "is not a readable archive" in str(found)
