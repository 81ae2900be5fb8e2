"""Image layers, files from Debian packages, and upstream releases."""

from __future__ import annotations

import functools
import hashlib
import http.server
import io
import json
import re
import tarfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from lablib import build_debian, build_elf, build_files, build_layers, build_upstream, lock

from kubeboot.artifacts import oci
from kubeboot.base import errors
from tests.lab import elf

LOADER = "/lib/ld-linux-aarch64.so.1"
LIBRARIES = "/usr/lib/aarch64-linux-gnu"


@pytest.fixture
def root(tmp_path: Path) -> build_files.Root:
    """Return a root with a merged /usr.

    /usr/bin/tool loads libone, which loads libtwo. /etc/alternative is an absolute link.
    """
    home = tmp_path / "root"
    files = {
        "usr/bin/tool": elf.program(LOADER, "libone.so.1"),
        "usr/bin/busybox": b"static",
        f"{LIBRARIES[1:]}/libone.so.1.2": elf.program("", "libtwo.so.2", "ld-linux-aarch64.so.1"),
        f"{LIBRARIES[1:]}/libtwo.so.2": elf.program(""),
        f"{LIBRARIES[1:]}/libopened.so.3": elf.program(""),
        f"usr{LOADER}": elf.program(""),
        "usr/share/certs/b.crt": b"B\n",
        "usr/share/certs/a.crt": b"A\n",
    }
    for name, content in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_bytes(content)
        (home / name).chmod(0o755 if "bin" in name else 0o644)
    (home / "etc").mkdir()
    for name, target in {
        "bin": "usr/bin",
        "lib": "usr/lib",
        "usr/bin/t": "tool",
        "etc/alternative": "/bin/t",
        f"{LIBRARIES[1:]}/libone.so.1": "libone.so.1.2",
    }.items():
        (home / name).symlink_to(target)
    return build_files.Root(home, "arm64")


@pytest.mark.parametrize("path", ["/etc/alternative", "/bin/tool", "/bin/../bin/t"])
def test_links_are_followed_inside_the_root(root: build_files.Root, path: str) -> None:
    assert root.file(path) == root.directory / "usr/bin/tool"


@pytest.mark.parametrize("pattern", ["/usr/bin/none", "/usr/bin/*.none", "/none/*"])
def test_a_pattern_without_a_match_is_an_error(root: build_files.Root, pattern: str) -> None:
    with pytest.raises(errors.KubebootError, match=re.escape(f"no Debian package has {pattern}")):
        root.matching(pattern)


def test_the_libraries_of_another_architecture_are_found(root: build_files.Root) -> None:
    assert root.libraries([root.file("/bin/tool"), root.file("/bin/busybox")]).keys() == {
        LOADER, f"{LIBRARIES}/libone.so.1", f"{LIBRARIES}/libtwo.so.2",
    }  # fmt: skip


def test_the_loader_and_libraries_of_a_real_program_are_read() -> None:
    needs = build_elf.needs(Path("/bin/sh"))
    assert Path(needs.loader).is_file() and "libc.so.6" in needs.libraries


def read(path: Path) -> dict[str, tarfile.TarInfo]:
    with tarfile.open(path) as tar:
        return {each.name: each for each in tar}


RECORD = lock.Record(
    binaries={"app": "/opt/bin/app"},
    debian={
        "/bin/": ["/bin/busybox"],
        "/opt/other": ["/bin/t"],
        "/etc/certs.pem": ["/usr/share/certs/*.crt"],
    },
    libraries=("libopened.so.3",),
    directories={"/var/lib/app": "0700"},
    links={"/usr/sbin/app": "/opt/bin/app"},
    text={"/etc/hello": "hi\n"},
    scripts={"/entry": "#!/bin/sh\n"},
    owners={"/var/lib/app": "99:98"},
    capabilities={"/opt/bin/app": "cap_net_bind_service"},
    applets={"/usr/bin": ["wget"]},
    hard_applets={"/bin": ["ash"]},
    users=("app:x:99:98::/:/bin/sh",),
)


@pytest.fixture
def app(tmp_path: Path) -> Path:
    path = tmp_path / "app"
    path.write_bytes(b"app")
    return path


def test_a_layer_contains_what_its_record_lists(root: build_files.Root, app: Path, tmp_path: Path) -> None:
    build_layers.write(tmp_path / "l", build_layers.nodes(RECORD, root, {"app": app}, {}))
    found = read(tmp_path / "l")
    assert {f"/{name}" for name, each in found.items() if not each.isdir()} == {
        "/entry", "/etc/certs.pem", "/etc/hello", "/etc/passwd", "/opt/bin/app", "/opt/other",
        "/bin/ash", "/bin/busybox", "/usr/bin/wget", "/usr/sbin/app", LOADER,
        f"{LIBRARIES}/libone.so.1", f"{LIBRARIES}/libtwo.so.2", f"{LIBRARIES}/libopened.so.3",
    }  # fmt: skip
    assert found["usr/bin/wget"].issym() and found["usr/bin/wget"].linkname == "/bin/busybox"
    assert found["opt/bin/app"].mode == found["entry"].mode == found["opt/other"].mode == 0o755
    assert found["etc/hello"].mode == 0o644
    data = found["var/lib/app"]
    assert (data.isdir(), data.mode, data.uid, data.gid) == (True, 0o700, 99, 98)
    assert {each.mtime for each in found.values()} == {0}
    assert {(each.uid, each.gid) for name, each in found.items() if name != "var/lib/app"} == {(0, 0)}
    with tarfile.open(tmp_path / "l") as tar:
        assert tar.extractfile("etc/certs.pem").read() == b"A\nB\n"  # type: ignore[union-attr]
        assert found["bin/ash"].islnk() and tar.extractfile("bin/ash").read() == b"static"  # type: ignore[union-attr]


def test_a_file_capability_is_encoded_in_the_kernel_format(
    root: build_files.Root, app: Path, tmp_path: Path
) -> None:
    build_layers.write(tmp_path / "l", build_layers.nodes(RECORD, root, {"app": app}, {}))
    value = read(tmp_path / "l")["opt/bin/app"].pax_headers["SCHILY.xattr.security.capability"]
    assert value.encode() == bytes.fromhex("0100000200040000000000000000000000000000")


def test_a_layer_is_reproducible(root: build_files.Root, app: Path, tmp_path: Path) -> None:
    entries = build_layers.nodes(RECORD, root, {"app": app}, {})
    build_layers.write(tmp_path / "one", entries)
    app.touch()
    build_layers.write(tmp_path / "two", dict(reversed(list(entries.items()))))
    assert (tmp_path / "one").read_bytes() == (tmp_path / "two").read_bytes()


def test_a_layer_builds_on_the_layers_below(root: build_files.Root, app: Path) -> None:
    base = lock.Record(
        debian={"/usr/bin/": ["/bin/tool"]},
        links={"/bin": "usr/bin", "/lib": "usr/lib"},
        directories={"/opt": "0700"},
        users=("root:x:0:0::/:/bin/sh",),
    )
    below = build_layers.nodes(base, root, {}, {})
    entries = build_layers.nodes(RECORD, root, {"app": app}, below)
    assert f"/usr{LOADER}" in below and "/usr/bin/busybox" in entries
    assert not entries.keys() & {"/bin", "/lib", f"/usr{LOADER}", f"{LIBRARIES}/libone.so.1"}
    assert entries["/opt"].mode == 0o700
    assert entries["/etc/passwd"].content == b"root:x:0:0::/:/bin/sh\napp:x:99:98::/:/bin/sh\n"


def test_an_image_config_omits_unset_fields() -> None:
    image = lock.Image("x", entrypoint=("/pause",), user="65535:65535")
    config = json.loads(build_layers.config(image, "arm64", ("sha256:aa", "sha256:bb")))
    assert (config["architecture"], config["os"]) == ("arm64", "linux")
    assert config["rootfs"] == {"type": "layers", "diff_ids": ["sha256:aa", "sha256:bb"]}
    assert config["config"].keys() == {"Env", "Entrypoint", "User", "WorkingDir"}


def test_epoch_and_revision_are_stripped_from_a_debian_version(tmp_path: Path) -> None:
    (tmp_path / "versions").write_text("haproxy\t2.6.12-1+deb12u4\nconntrack\t1:1.4.7-1+b2\n")
    assert build_debian.version(tmp_path, "haproxy") == "2.6.12"
    assert build_debian.version(tmp_path, "conntrack") == "1.4.7"
    with pytest.raises(errors.KubebootError, match="nginx"):
        build_debian.version(tmp_path, "nginx")


@pytest.mark.parametrize(
    "text",
    ["aa\n", "aa  tool.tgz\n", "bb  other.tgz\naa *tool.tgz\n", "bb  x-tool.tgz\naa  ./dist/tool.tgz\n"],
)
def test_a_published_checksum_is_found_in_every_format(text: str) -> None:
    assert build_upstream.published_sum(text, "tool.tgz") == "aa"


@pytest.mark.parametrize("text", ["", "bb  other.tgz\n", "<html>not found</html> x y\n"])
def test_a_missing_checksum_is_an_error(text: str) -> None:
    with pytest.raises(errors.ConfigInvalid):
        build_upstream.published_sum(text, "tool.tgz")


class _Quiet(http.server.SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: object) -> None:
        """Suppress the request log."""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[tuple[Path, str]]:
    """Serve a release site, and yield its directory and URL."""
    (tmp_path / "site").mkdir()
    handler = functools.partial(_Quiet, directory=str(tmp_path / "site"))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield tmp_path / "site", f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def publish(directory: Path, name: str, data: bytes, sum_of: bytes | None = None) -> None:
    (directory / name).write_bytes(data)
    wanted = hashlib.sha256(data if sum_of is None else sum_of).hexdigest()
    (directory / f"{name}.sha256").write_text(f"{wanted}  {name}\n")


def test_a_release_file_is_fetched(site: tuple[Path, str], tmp_path: Path) -> None:
    publish(site[0], "kubelet-arm64", b"kubelet")
    upstream = lock.Upstream(site[1] + "/{name}-{arch}", "{url}.sha256")
    assert build_upstream.Releases().fetch(upstream, ["kubelet"], "arm64", tmp_path)
    assert (tmp_path / "kubelet").read_bytes() == b"kubelet"


def test_a_member_is_extracted_from_a_release_archive(site: tuple[Path, str], tmp_path: Path) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        info = tarfile.TarInfo("./bridge")
        info.size = 6
        tar.addfile(info, io.BytesIO(b"bridge"))
    publish(site[0], "cni.tgz", packed.getvalue())
    upstream = lock.Upstream(site[1] + "/cni.tgz", "{url}.sha256", "./{plugin}")
    assert build_upstream.Releases().fetch(upstream, ["cni-bridge"], "amd64", tmp_path)
    assert (tmp_path / "cni-bridge").read_bytes() == b"bridge"
    with pytest.raises(errors.ConfigInvalid, match=r"no file \./portmap"):
        build_upstream.Releases().fetch(upstream, ["cni-portmap"], "amd64", tmp_path)


def test_a_release_with_a_wrong_checksum_is_fatal(site: tuple[Path, str], tmp_path: Path) -> None:
    publish(site[0], "runc", b"bad", sum_of=b"good")
    upstream = lock.Upstream(site[1] + "/runc", "{url}.sha256")
    with pytest.raises(errors.ConfigInvalid, match="published checksum"):
        build_upstream.Releases().fetch(upstream, ["runc"], "amd64", tmp_path)
    assert not (tmp_path / "runc").exists()


def test_a_site_that_failed_is_not_retried_in_the_same_run(site: tuple[Path, str], tmp_path: Path) -> None:
    releases, upstream = build_upstream.Releases(), lock.Upstream(site[1] + "/runc", "{url}.sha256")
    assert not releases.fetch(upstream, ["runc"], "amd64", tmp_path)
    publish(site[0], "runc", b"now it is there")
    assert not releases.fetch(upstream, ["runc"], "amd64", tmp_path)
    assert build_upstream.Releases().fetch(upstream, ["runc"], "amd64", tmp_path)


def test_a_blob_is_named_after_its_digest() -> None:
    assert oci.blob_name(oci.digest(b"")) == (
        "blobs/sha256/e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
    )
