"""Reproducible image layers and configs: the same definition and files produce the same bytes."""

from __future__ import annotations

import dataclasses
import io
import posixpath
import stat
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from kubeboot.artifacts import oci
from lablib import build_files, lock

_BUSYBOX = "/bin/busybox"
_CAPABILITY_HEADER = "SCHILY.xattr.security.capability"
_CAPABILITIES = {"cap_net_bind_service": 10}
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclasses.dataclass(frozen=True)
class Node:
    """An entry of a layer. `content`: a directory (None), a file (path or bytes), a link's target (str)."""

    content: Path | bytes | str | None
    mode: int = 0o644
    owner: tuple[int, int] = (0, 0)
    capability: str = ""
    is_hard_link: bool = False


_DIRECTORY = Node(None, 0o755)


def nodes(
    record: lock.Record, root: build_files.Root, executables: Mapping[str, Path], below: Mapping[str, Node]
) -> Mapping[str, Node]:
    """Return a layer's entries by absolute path. `below` contains the entries of all lower layers."""
    found = _from_debian(record, root) | _written(record, below)
    found |= {path: Node(executables[name], 0o755) for name, path in record.binaries.items()}
    programs = [each.content for each in found.values() if isinstance(each.content, Path)]
    found |= {path: _copy(file) for path, file in root.libraries(programs, record.libraries).items()}
    for path, owner in record.owners.items():
        uid, gid = map(int, owner.split(":"))
        found[path] = dataclasses.replace(found[path], owner=(uid, gid))
    for path, capability in record.capabilities.items():
        found[path] = dataclasses.replace(found[path], capability=capability)
    return _placed(found, below)


def _from_debian(record: lock.Record, root: build_files.Root) -> dict[str, Node]:
    found = {}
    for place, patterns in record.debian.items():
        path = place.format(triplet=root.triplet)
        files = {name: file for pattern in patterns for name, file in root.matching(pattern).items()}
        if path.endswith("/"):
            found |= {path + name: _copy(file) for name, file in files.items()}
        elif len(files) == 1:
            found[path] = _copy(*files.values())
        else:
            found[path] = Node(b"".join(file.read_bytes() for file in files.values()))
    return found


def _written(record: lock.Record, below: Mapping[str, Node]) -> dict[str, Node]:
    """Return the entries whose content is defined in the record itself."""
    found = {path: Node(None, int(mode, 8)) for path, mode in record.directories.items()}
    for applets, node in (
        (record.applets, Node(_BUSYBOX, 0o777)),
        (record.hard_applets, Node(_BUSYBOX, 0o755, is_hard_link=True)),
    ):
        found |= {f"{directory}/{name}": node for directory, names in applets.items() for name in names}
    found |= {path: Node(target, 0o777) for path, target in record.links.items()}
    found |= {path: Node(text.encode()) for path, text in record.text.items()}
    found |= {path: Node(text.encode(), 0o755) for path, text in record.scripts.items()}
    for path, lines in (("/etc/passwd", record.users), ("/etc/group", record.groups)):
        if lines:
            before = below[path].content if path in below else None
            added = "".join(f"{line}\n" for line in lines).encode()
            found[path] = Node(before + added if isinstance(before, bytes) else added)
    return found


def _placed(entries: Mapping[str, Node], below: Mapping[str, Node]) -> dict[str, Node]:
    """Place the entries like COPY: follow links, skip unchanged entries and add parent directories.

    A parent that exists in a lower layer is repeated unchanged, because the upper entry sets its mode.
    """
    known = {**below, **entries}
    links = {path: each.content for path, each in known.items() if isinstance(each.content, str)}
    found = {}
    for path, node in entries.items():
        parent, name = posixpath.split(path)
        real = posixpath.join(build_files.resolve(parent, links.get), name)
        if below.get(real) != node:
            found[real] = node
    return {parent: below.get(parent, _DIRECTORY) for path in found for parent in _parents(path)} | found


def write(target: Path, entries: Mapping[str, Node]) -> None:
    """Write the layer as an uncompressed tar archive. Hard links come last, after their targets."""
    every = {parent: _DIRECTORY for path in entries for parent in _parents(path)} | dict(entries)
    with tarfile.open(target, "w", format=tarfile.PAX_FORMAT) as tar:
        for path in sorted(every, key=lambda path: (every[path].is_hard_link, path)):
            _add(tar, path, every[path])


def config(image: lock.Image, arch: str, layers: tuple[str, ...]) -> bytes:
    """Return an image's config. `layers` are the digests of its uncompressed layers, lowest first."""
    run = {
        "Env": [f"PATH={':'.join(filter(None, (image.path, _PATH)))}", *image.environment],
        "Entrypoint": list(image.entrypoint),
        "Cmd": list(image.command),
        "User": image.user,
        "WorkingDir": image.workdir,
        "StopSignal": image.stop_signal,
        "ExposedPorts": {port: {} for port in image.ports},
    }
    return oci.dumps(
        {
            "architecture": arch,
            "os": "linux",
            "created": "1970-01-01T00:00:00Z",
            "config": {key: value for key, value in run.items() if value},
            "rootfs": {"type": "layers", "diff_ids": list(layers)},
        }
    )


def _copy(file: Path) -> Node:
    return Node(file, stat.S_IMODE(file.stat().st_mode))


def _parents(path: str) -> Iterator[str]:
    parts = path.strip("/").split("/")[:-1]
    return ("/" + "/".join(parts[: n + 1]) for n in range(len(parts)))


def _add(tar: tarfile.TarFile, path: str, node: Node) -> None:
    info = tarfile.TarInfo(path.lstrip("/"))
    info.mode, info.mtime = node.mode, 0
    info.uid, info.gid = node.owner
    if node.capability:
        info.pax_headers = {_CAPABILITY_HEADER: _capability(node.capability)}
    if isinstance(node.content, Path):
        info.size = node.content.stat().st_size
        with node.content.open("rb") as file:
            tar.addfile(info, file)
    elif isinstance(node.content, bytes):
        info.size = len(node.content)
        tar.addfile(info, io.BytesIO(node.content))
    elif node.content and node.is_hard_link:
        info.type, info.linkname = tarfile.LNKTYPE, node.content.lstrip("/")
        tar.addfile(info)
    else:
        info.type = tarfile.DIRTYPE if node.content is None else tarfile.SYMTYPE
        info.linkname = node.content or ""
        tar.addfile(info)


def _capability(name: str) -> str:
    """Encode a capability as permitted and effective in kernel format: version 2, two words per set."""
    permitted = 1 << _CAPABILITIES[name]
    words = (0x02000001, permitted, 0, 0, 0)
    return b"".join(word.to_bytes(4, "little") for word in words).decode("ascii")
