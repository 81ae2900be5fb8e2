"""The rules for the files of pools and hosts. No message quotes secret content."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator

from kubeboot.base import malformed
from kubeboot.config import containerd, file_sources, reserved_paths
from kubeboot.config.problems import FieldPath, Problem, quote_value
from kubeboot.config.spec import ClusterSpec, MachineFile

_Found = Iterator[tuple[str, str, str | None]]
"""The field, the message and the fix of each problem."""
_ACCOUNT = r"(\d{1,9}|[A-Za-z_][\w.-]{0,31})"
_SYNTAX = {
    "mode": (r"(0o?)?[0-7]{3,4}", "is not an octal mode", 'write it like "0644"'),
    "owner": (f"{_ACCOUNT}(:{_ACCOUNT})?", "is not an owner", "write USER or USER:GROUP, by name or number"),
    "restart": (r"\w[\w:.@\\-]{0,199}", "is not the name of a systemd unit", "write it like `iscsid`"),
}
_VOLATILE = re.compile(r"/(dev|proc|run|sys|var/run|var/lock)(/.*)?")
_LATEST_VERSION = 4
_FORMER_PLUGIN = "io.containerd.grpc.v1.cri"
_STILL_READ = ("disable_tcp_service", "stream_", "enable_tls_streaming", "x509_key_pair_streaming")
"""The beginnings of the keys that remain in that plugin from version 3 on."""


def check(spec: ClusterSpec) -> Iterator[Problem]:
    for at, settings in file_sources.declared(spec):
        for number, file in enumerate(settings.files):
            found = [*_fields(file), *_path(spec, file, settings.files[:number])]
            own: FieldPath = (*at, number)
            for field, message, fix in found or (*_credentials(spec, file), *_drop_in(file)):
                yield Problem((*own, field), message, fix)


def _fields(file: MachineFile) -> _Found:
    sources = {"content": file.content, "fromFile": file.from_file, "fromEnv": file.from_env}
    given = [name for name, value in sources.items() if value is not None]
    if len(given) > 1:
        yield given[1], f"cannot be combined with `{given[0]}`", "keep one of them"
    if file.from_file == "":
        yield "fromFile", "is empty", "specify a file on the workstation"
    if file.from_env is not None and not re.fullmatch(r"[A-Za-z_]\w*", file.from_env, re.ASCII):
        yield "fromEnv", "is not the name of a variable", "write the name without `$`, and not its value"
    for name, (pattern, wrong, fix) in _SYNTAX.items():
        if (value := getattr(file, name)) is not None and not re.fullmatch(pattern, value, re.ASCII):
            yield name, f"{quote_value(value)} {wrong}", fix


def _path(spec: ClusterSpec, file: MachineFile, earlier: tuple[MachineFile, ...]) -> _Found:
    path, shown = file.path, quote_value(file.path)
    normal = posixpath.normpath(f"/{path.lstrip('/')}")
    is_too_long = len(path) > 1024 or any(len(part.encode()) > 200 for part in path.split("/"))
    if not path.startswith("/") or not path.isprintable() or is_too_long or normal == "/":
        yield "path", f"{shown} is not the absolute path of a file", None
    elif reserved := reserved_paths.find(spec, normal):
        yield "path", f"{shown} cannot be declared, because kubeboot needs {reserved}", "choose another path"
    elif _VOLATILE.fullmatch(normal):
        yield "path", f"{shown} would not survive a reboot", "use a path below /etc, or `sysctls`"
    elif path != normal:
        yield "path", f"{shown} has `.`, `..` or a superfluous slash", f"write it as {normal}"
    for other in (each.path for each in earlier):
        if other == path:
            yield "path", f"{shown} is listed twice", "keep one of them"
        elif path.startswith(f"{other}/") or other.startswith(f"{path}/"):
            yield "path", f"{shown} and {other} cannot both be files", None


def _credentials(spec: ClusterSpec, file: MachineFile) -> _Found:
    store = spec.etcd.snapshots.s3
    if store and file.path == store.credentials_file and (file.permissions or 0) & 0o077:
        yield "mode", "lets other users read the S3 credentials", 'set `mode: "0600"`, or use `fromEnv`'


def _drop_in(file: MachineFile) -> _Found:
    """The reasons for which containerd 2.3 skips a file, ignores its settings, or does not start."""
    if not file.path.startswith(f"{containerd.DROP_IN_DIR}/"):
        return
    if posixpath.dirname(file.path) != containerd.DROP_IN_DIR or not file.path.endswith(".toml"):
        yield "path", f"containerd would not read {file.path}", f"it reads {containerd.DROP_IN_DIR}/*.toml"
        return
    field = "fromFile" if file.from_file else "fromEnv" if file.from_env else "content"
    try:
        document = malformed.load_toml((file.data or b"").decode())
    except ValueError as error:
        why = "" if file.source else f": {error}"
        yield field, f"containerd would not start, because {file.path} is not valid TOML{why}", None
        return
    version, plugins = document.get("version", 0), document.get("plugins", {})
    if type(version) is not int or not 0 <= version <= _LATEST_VERSION:
        yield field, f"containerd would not start with the `version` in {file.path}", "use `version = 3`"
    elif not isinstance(plugins, dict) or not all(isinstance(each, dict) for each in plugins.values()):
        yield field, f"containerd would not start, because `plugins` in {file.path} has no tables", None
    elif version > 1 and any(name.count(".") < 3 for name in plugins):
        fix = "quote a plugin's full name, as in [plugins.'io.containerd.cri.v1.runtime']"
        yield field, f"containerd would not find a plugin that {file.path} names", fix
    elif version > 2 and not all(key.startswith(_STILL_READ) for key in plugins.get(_FORMER_PLUGIN, ())):
        fix = "use `version = 2`, or the plugins io.containerd.cri.v1.runtime and io.containerd.cri.v1.images"
        yield field, f"containerd would ignore the settings for {_FORMER_PLUGIN} in {file.path}", fix
