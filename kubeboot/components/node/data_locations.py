"""A guard against overwriting a setting that specifies where a component stores containers or data."""

from __future__ import annotations

import dataclasses
import fnmatch
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, cast

from kubeboot.base import malformed, yaml_text
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.etcd import local_member
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.other_software import runtime
from kubeboot.components.runtime import containerd as containerd_steps
from kubeboot.config import containerd
from kubeboot.engine.step import Blocked, Check, Ok, Step, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.steps import pool_files, restarts
from kubeboot.steps.files import EnsureFile

REASON = "KB_DATA_LOCATION"
Settings = Mapping[str, str]
Reader = Callable[[HostView, bytes], Settings]
Writer = EnsureFile | static_pod.EnsureStaticPod

_CONTAINERD_DEFAULTS = {"root": containerd.DATA_DIR, "state": containerd.RUN_DIR, "snapshotter": "overlayfs"}


def _containerd_settings(host: HostView, data: bytes) -> Settings:
    """Imported files take precedence over config.toml, in the order of their names."""
    main = _toml(data)
    paths = (path for pattern in main.get("imports", ()) for path in _expand(host, pattern))
    settings = dict(_CONTAINERD_DEFAULTS)
    for document in (main, *(_toml(host.read(path) or b"") for path in paths)):
        plugins = document.get("plugins", {})
        version_2 = plugins.get("io.containerd.grpc.v1.cri", {}).get("containerd", {})
        values = {**document, **version_2, **plugins.get("io.containerd.cri.v1.images", {})}
        settings |= {name: posixpath.normpath(values[name]) for name in settings if values.get(name)}
    return settings


def _toml(data: bytes) -> Mapping[str, Any]:
    """Parse TOML. After a syntax error, return only the directories: containerd may still be using them."""
    text = data.decode("utf-8-sig", errors="replace")
    try:
        return malformed.load_toml(text)
    except ValueError:
        return dict(re.findall(r"""^(root|state) *= *["'](.+?)["']""", text, re.MULTILINE))


def _expand(host: HostView, pattern: str) -> Iterator[str]:
    directory, names = posixpath.split(posixpath.join(containerd.CONFIG_DIR, pattern))
    return (f"{directory}/{name}" for name in sorted(fnmatch.filter(host.listdir(directory), names)))


def _flags(defaults: Settings) -> Reader:
    """Return a reader for these flags in a unit, an environment file or a manifest."""

    def read(host: HostView, data: bytes) -> Settings:
        text = re.sub(r"(?m)^\s*#.*", "", data.decode(errors="replace"))
        found = dict(re.findall(r"""(--[a-z-]+)[= ]["']?([^\s"'-][^\s"']*)""", text))
        return {flag: found.get(flag, default).rstrip("/") for flag, default in defaults.items()}

    return read


def _etcd_settings(host: HostView, data: bytes) -> Settings:
    """Return the host directory that is mounted at --data-dir."""
    directory = posixpath.normpath(local_member.manifest_flags(data)["data-dir"])
    mounts = {
        posixpath.normpath(mount["mountPath"]): mount["name"]
        for mount in static_pod.read_container(data)["volumeMounts"]
    }
    point = max((point for point in mounts if f"{directory}/".startswith(f"{point}/")), key=len)
    volumes = {volume["name"]: volume for volume in yaml_text.load_untrusted(data)["spec"]["volumes"]}
    path = volumes[mounts[point]]["hostPath"]["path"] + directory.removeprefix(point)
    return {"the data directory": posixpath.normpath(path)}


def _runs_containers(host: HostView, value: str) -> bool:
    has_shims = any(process.name.startswith(containerd.SHIM) for process in host.processes())
    return has_shims or any(container.pid for container in host.containers())


def _hidden_data(host: HostView, name: str, value: str) -> str:
    """Describe what other software loses with this setting although no container runs, if anything."""
    if name == "--config":
        value = _containerd_settings(host, host.read(value) or b"")["root"]
    is_root = name in ("root", "--root") or (name == "--config" and value != containerd.DATA_DIR)
    if not is_root or host.stat(f"{value}/io.containerd.metadata.v1.bolt/meta.db") is None:
        return ""
    users = runtime.other_users(host, value) or ("Docker" if "dockerd" in host.facts().commands else "")
    return users and f"the images and stopped containers in {value} would be hidden from {users}"


@dataclasses.dataclass(frozen=True)
class _Location:
    """The location settings in one file. `is_in_use` reports whether anything depends on a current value."""

    read: Reader
    is_in_use: Callable[[HostView, str], bool]
    consequence: str
    fix: str


_ORPHANS = "the running containers would be orphaned, and their pods would be started a second time"
_KUBELET = _Location(
    _flags({"--root-dir": KUBELET_DIR}),
    lambda host, value: bool(host.listdir(f"{value}/pods")) and _runs_containers(host, value),
    "running pods would lose their volumes",
    "move the flag from that file into KUBELET_EXTRA_ARGS in /etc/default/kubelet, or reset the machine",
)
_LOCATIONS: Mapping[str, _Location] = {
    containerd.CONFIG: _Location(
        _containerd_settings,
        _runs_containers,
        _ORPHANS,
        f"copy the setting into {containerd.DROP_IN_DIR}/50-local.toml, which kubeboot leaves alone",
    ),
    containerd_steps.UNIT_FILE: _Location(
        _flags({"--root": containerd.DATA_DIR, "--state": containerd.RUN_DIR, "--config": containerd.CONFIG}),
        _runs_containers,
        _ORPHANS,
        f"remove the flag there, and put its setting into {containerd.DROP_IN_DIR}/50-local.toml",
    ),
    kubelet_service.FLAGS: _KUBELET,
    kubelet_service.KUBEADM_FILE: _KUBELET,
    local_member.manifest_path(local_member.ETCD): _Location(
        _etcd_settings,
        lambda host, value: host.stat(f"{value}/member") is not None,
        "etcd would start with outdated data or without any data",
        "save the data with `sudo kubeboot etcd snapshot save FILE`, set the manifest back to {wanted}, and "
        "run `sudo kubeboot etcd snapshot restore FILE`; or stop etcd, and move the data there",
    ),
    restarts.API_SERVER: _Location(
        _flags({"--encryption-provider-config": "", "--etcd-prefix": ""}),
        lambda host, value: value not in ("", "/registry"),
        "the API server could not read the objects that it has stored",
        "add the flag to `apiServer.extraArgs`, or remove it from the manifest if nothing is stored that way",
    ),
}


_FLAG_FILES = {
    f"{containerd_steps.UNIT_FILE}.d/*.conf": containerd_steps.UNIT_FILE,
    **dict.fromkeys(
        (f"{kubelet_service.UNIT_FILE}.d/*.conf", *kubelet_service.ENVIRONMENT_FILES), kubelet_service.FLAGS
    ),
}
"""The files in which a pool could set such flags, each with the file whose location settings apply."""


@dataclasses.dataclass(frozen=True)
class _Planned:
    """A machine's files after the run. A file that is removed counts as empty."""

    host: HostView
    files: Mapping[str, bytes]

    def read(self, path: str) -> bytes | None:
        return self.files[path] if path in self.files else self.host.read(path)

    def listdir(self, path: str) -> tuple[str, ...]:
        new = (posixpath.basename(each) for each in self.files if posixpath.dirname(each) == path)
        return tuple({*self.host.listdir(path), *new})


class KeepDataLocations(Step):
    """Changes nothing, and blocks all steps of the machine if one of the `writers` would orphan something."""

    writers: Mapping[str, Writer] = dataclasses.field(repr=False, compare=False)
    pool_steps: tuple[Step, ...] = dataclasses.field(default=(), repr=False, compare=False)

    def check(self, view: View, values: Values) -> Check:
        return next(self.conflicts(view.host), Ok())

    def conflicts(self, host: HostView) -> Iterator[Blocked]:
        """Yield the settings that are in use and that the plan would change."""
        declared = pool_files.planned_content(host, self.pool_steps)
        planned = cast(HostView, _Planned(host, declared))
        for path, stat in host.stats(tuple(self.writers)).items():
            current = host.read(path) if stat and stat.kind in ("file", "link") else None
            if current and (wanted := _replacement(self.writers[path], host, current)):
                yield from _compare(host, path, current, wanted, planned)
        if drop_ins := [path for path in declared if path.startswith(f"{containerd.DROP_IN_DIR}/")]:
            current, writer = host.read(containerd.CONFIG) or b"", self.writers.get(containerd.CONFIG)
            wanted = writer.data if isinstance(writer, EnsureFile) else current
            yield from _compare(host, containerd.CONFIG, current, wanted, planned, drop_ins)
        for pattern, like in _FLAG_FILES.items():
            for path in fnmatch.filter(declared, pattern):
                yield from _compare(host, like, host.read(path) or b"", declared[path], planned, [path])


def _replacement(writer: Writer, host: HostView, current: bytes) -> bytes | None:
    """Return what the step would write, or None if nothing changes or a manifest has no manual edits."""
    if isinstance(writer, EnsureFile):
        return None if writer.data == current else writer.data
    digests = [host.sha256(path) for path in writer.pod.inputs]
    if static_pod.is_as_written(current.decode(errors="replace"), digests):
        return None
    return writer.pod.render("").encode() if static_pod.read_container(current) else None


def _compare(
    host: HostView, path: str, current: bytes, wanted: bytes, planned: HostView, declared: Sequence[str] = ()
) -> Iterator[Blocked]:
    """`declared` are the files of pools that cause the change. Their content may be secret."""
    location = _LOCATIONS[path]
    try:
        before, after = location.read(host, current), location.read(planned, wanted)
    except (ValueError, LookupError, TypeError, AttributeError):
        return  # the component cannot run with a damaged file, and its step repairs it
    for name, value in before.items():
        if value == after[name]:
            continue
        loss = location.consequence if location.is_in_use(host, value) else _hidden_data(host, name, value)
        if loss and declared:
            hint = f"keep the current value of {name} in the pool's files, or reset the machine first"
            yield Blocked(f"the change of {', '.join(declared)} would change {name}: {loss}", hint, REASON)
        elif loss:
            change = f"change it to {after[name]}" if after[name] else "remove this setting"
            yield Blocked(
                f"{path} sets {name} to {value}, and kubeboot would {change}: {loss}",
                f"{location.fix.format(wanted=after[name])}; then run the command again",
                REASON,
            )


def steps(plan: Iterable[Step]) -> tuple[Step, ...]:
    """Return the guard for a machine's steps. All other steps require its group, `trees/`."""
    plan = tuple(plan)
    own = tuple(step for step in plan if isinstance(step, pool_files.PoolFile | pool_files.RecordFiles))
    by_path = {
        step.path if isinstance(step, EnsureFile) else step.pod.path: step
        for step in plan
        if isinstance(step, Writer)
    }
    writers = {path: step for path, step in by_path.items() if path in _LOCATIONS}
    return tuple(
        KeepDataLocations(
            id="trees/in-use",
            title="Check where containers and data are stored",
            on=host,
            writers=writers,
            pool_steps=own,
        )
        for host in {step.on for step in writers.values()}
    )
