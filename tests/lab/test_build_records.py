"""The lab's images contain the programs that the records of the upstream images list, and no others."""

from __future__ import annotations

import dataclasses
import io
import json
import posixpath
import re
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest
from lablib import build_files, build_images, lock

from kubeboot.artifacts import bundle_writer
from tests.every import every
from tests.lab import elf

LOCK = lock.load(arch="amd64", addons=True)
PREVIOUS = lock.load(arch="amd64", previous=True)
IMAGES = {
    **LOCK.images,
    **LOCK.registry_images,
    **{f"previous-{name}": each for name, each in PREVIOUS.images.items() if each != LOCK.images[name]},
}
LOADER = "/lib64/ld-linux-x86-64.so.2"
LIBRARY = re.compile(r"/usr/lib/x86_64-linux-gnu/.*\.so(\.\d+)?|/lib64/ld-linux.*")
"""Shared libraries are the only files that an image may contain although the upstream image does not."""


@dataclasses.dataclass(frozen=True)
class Built:
    """An image as a container sees it."""

    files: Mapping[str, tarfile.TarInfo]
    users: Mapping[str, str]
    config: Mapping[str, object]

    def resolve(self, path: str) -> str:
        links = {name: each.linkname for name, each in self.files.items() if each.issym()}
        return build_files.resolve(path, links.get)

    def find(self, program: str) -> str:
        """Return the path that a command resolves to, or an empty string."""
        environment = self.config["Env"]
        assert isinstance(environment, list)
        paths = (posixpath.join(each, program) for each in environment[0].removeprefix("PATH=").split(":"))
        return next((each for each in paths if self.resolve(each) in self.files), "")


def unpack(image: bundle_writer.Image) -> Built:
    files, passwd = {}, b""
    for layer in image.layers:
        with tarfile.open(fileobj=io.BytesIO(b"".join(layer.chunks()))) as tar:
            files |= {f"/{each.name}": each for each in tar}
            if "etc/passwd" in tar.getnames() and (file := tar.extractfile("etc/passwd")):
                passwd = file.read()
    users = {line.split(":")[0]: line.split(":")[2] for line in passwd.decode().splitlines()}
    return Built(files, users, json.loads(b"".join(image.config.chunks()))["config"])


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, Built]:
    """Build all images from a root that contains the programs of every record and some unlisted ones."""
    home, layers = tmp_path_factory.mktemp("root"), tmp_path_factory.mktemp("layers")
    listed = {path for record in LOCK.records.values() for paths in record.debian.values() for path in paths}
    libraries = ("/usr/lib/{triplet}/libc.so.6", "/usr/lib/{triplet}/libgcc_s.so.1", LOADER)
    for path in (*listed, *libraries, "/usr/bin/curl", "/usr/sbin/conntrack", "/program"):
        file = home / path.format(triplet="x86_64-linux-gnu").replace("*", "some").lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(elf.program(LOADER, "libc.so.6") if "bin/" in path else b"data")
        file.chmod(0o755 if "bin/" in path or path in libraries else 0o644)
    executables = dict.fromkeys(LOCK.executables, home / "program")
    roots = dict.fromkeys(LOCK.releases, build_files.Root(home, "amd64"))
    written = build_images.write(LOCK, IMAGES, executables, roots, layers)
    return {each.component: unpack(each) for each in written}


def listed_paths(record: lock.Record) -> set[str]:
    found = {*record.binaries.values(), *record.scripts, *record.links}
    for applets in (record.applets, record.hard_applets):
        found |= {f"{directory}/{name}" for directory, names in applets.items() for name in names}
    for place, paths in record.debian.items():
        found |= {place + posixpath.basename(each) for each in paths} if place.endswith("/") else {place}
    return found


@every("name", sorted(LOCK.records))
def test_every_record_names_its_source_and_is_used(name: str) -> None:
    source = LOCK.records[name].source
    assert source and all(isinstance(each, str) and each for each in dataclasses.astuple(source))
    assert any(name in image.layers for image in IMAGES.values())


@every("component", sorted(IMAGES))
def test_an_image_has_no_executable_that_its_records_do_not_list(
    built: Mapping[str, Built], component: str
) -> None:
    files = built[component].files
    listed = set[str]().union(*(listed_paths(LOCK.records[name]) for name in IMAGES[component].layers))
    programs = {path for path, each in files.items() if not each.isdir() and each.mode & 0o111}
    assert programs and {path for path in programs - listed if not LIBRARY.fullmatch(path)} == set()


@every("component", sorted(IMAGES))
def test_an_image_has_its_user_and_its_entry_point(built: Mapping[str, Built], component: str) -> None:
    image = IMAGES[component]
    user = image.user.partition(":")[0]
    assert not user or user.isdecimal() or user in built[component].users
    for program in (*image.entrypoint, *image.command)[:1]:
        assert bool(built[component].find(program)) != component.endswith("keepalived")


@every(
    ("component", "present", "absent"),
    [
        ("kube-apiserver", "/go-runner kube-apiserver", "sh"),
        ("etcd", "etcd etcdctl etcdutl", "sh"),
        ("kube-proxy", "/go-runner nft iptables sh", "busybox conntrack ls"),
        ("flannel", "sh sleep cp mv ln nft iptables", "/flannel httpd"),
        ("flannel-cni-plugin", "/flannel", "/opt/bin/flanneld"),
        ("haproxy", "sh cat mv sleep /usr/local/sbin/haproxy", "busybox wget nc ps /usr/sbin/haproxy"),
        ("keepalived", "/bin/sh /usr/bin/wget ip /usr/local/sbin/keepalived", "/bin/wget /usr/bin/busybox"),
        ("previous-keepalived", "/bin/sh /usr/bin/wget ip keepalived", "/bin/wget /usr/bin/busybox"),
        ("httpd", "httpd wget nslookup timeout kill hostname", "curl"),
        ("addon-lab-page", "httpd sh", "wget busybox"),
        ("addon-victoria-logs-limit", "sh wget rm sleep du cut ls head mv", "/usr/bin/wget"),
        ("addon-gateway-contour", "contour", "sh /tmp /etc/passwd"),
        ("addon-gateway-envoy", "envoy", "sh"),
    ],
)
def test_an_image_has_the_same_tools_as_upstream(
    built: Mapping[str, Built], component: str, present: str, absent: str
) -> None:
    found = [each for each in (*present.split(), *absent.split()) if built[component].find(each)]
    assert found == present.split()


def test_file_capabilities_and_users_match_upstream(built: Mapping[str, Built]) -> None:
    capable = {
        Path(path).name for each in built.values() for path, file in each.files.items() if file.pax_headers
    }
    assert capable == {"kube-apiserver", "coredns"}
    assert built["coredns"].config["User"] == "nonroot:nonroot"
    assert built["coredns"].users == {"root": "0", "nobody": "65534", "nonroot": "65532"}
    assert built["haproxy"].users["haproxy"] == "99"
