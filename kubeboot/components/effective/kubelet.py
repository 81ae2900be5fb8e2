"""The kubelet's flags and configuration. A flag overrides the drop-ins, which override the main file.

The flags come from the process. They name the files; `doctor` reports those that changed after it started.
"""

from __future__ import annotations

import dataclasses
import functools
import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from kubeboot.base import malformed, templating, yaml_text
from kubeboot.components.effective.services import read_service
from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.kubelet.config import kubelet_config
from kubeboot.config import command_line, component_schema, derived
from kubeboot.config.node import NodeSettings
from kubeboot.config.patches import json_patch, user_patches
from kubeboot.config.rules import field_types
from kubeboot.config.spec import ClusterSpec
from kubeboot.host import batch_reads, unit_files
from kubeboot.host.api import HostView
from kubeboot.host.unit_files import UnitSettings
from kubeboot.pki import addresses

FLAG_OF: Mapping[str, str] = {
    "authentication.x509.clientCAFile": "--client-ca-file",
    "cgroupDriver": "--cgroup-driver",
    "clusterDNS": "--cluster-dns",
    "clusterDomain": "--cluster-domain",
    "containerRuntimeEndpoint": "--container-runtime-endpoint",
    "enableServer": "--enable-server",
    "eventRecordQPS": "--event-qps",
    "evictionHard": "--eviction-hard",
    "failSwapOn": "--fail-swap-on",
    "healthzPort": "--healthz-port",
    "imageGCHighThresholdPercent": "--image-gc-high-threshold",
    "port": "--port",
    "registerNode": "--register-node",
    "resolvConf": "--resolv-conf",
    "rotateCertificates": "--rotate-certificates",
    "staticPodPath": "--pod-manifest-path",
}
"""The flag of each field that a check reads."""
OWN_FILES = (kubelet_service.CONFIG, kubelet_service.NODE_CONFIG, kubelet_service.FLAGS)
"""The files that kubeboot writes from its configuration."""
_NO_FILES: Mapping[str, bytes] = MappingProxyType({})


@dataclasses.dataclass(frozen=True)
class Kubelet:
    """A kubelet's unit, and the arguments of its process. `types`: the type of each flag's value."""

    unit: UnitSettings
    arguments: Sequence[str]
    types: Mapping[str, str]

    @property
    def pairs(self) -> list[tuple[str, str]]:
        """The name and the value of each flag, in their order."""
        return list(command_line.read_flags(self.arguments, self.types))

    @property
    def flags(self) -> dict[str, Any]:
        """The effective flag values. A repeated flag adds to a map or list, and replaces any other value."""
        flags: dict[str, Any] = {}
        for name, value in self.pairs:
            kind, items = self.types.get(name, ""), [item for item in value.split(",") if item]
            if kind.startswith("mapString"):
                entries = (item.replace("<", "=", 1).partition("=")[::2] for item in items)
                flags.setdefault(f"--{name}", {}).update(entries)
            elif kind == "stringSlice":
                flags[f"--{name}"] = list(dict.fromkeys((*flags.get(f"--{name}", ()), *items)))
            else:
                flags[f"--{name}"] = value
        return flags

    def after_restart(self) -> Kubelet:
        """Return the kubelet that the unit's files would start."""
        return dataclasses.replace(self, arguments=self.unit.command[1:])

    def origin(self, flag: str) -> str | None:
        """Return the last file that passes this flag to the kubelet."""
        words = self.unit.command_words()
        paths = [word.path for word in words if word.value.partition("=")[0].replace("_", "-") == flag]
        return paths[-1] if paths else None

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses in --node-ip, without those that tell the kubelet to choose one itself."""
        given = (part.strip() for part in self.flags.get("--node-ip", "").split(","))
        parsed = (ipaddress.ip_address(part) for part in given if addresses.is_ip(part))
        return tuple(str(address) for address in parsed if not address.is_unspecified)


@dataclasses.dataclass(frozen=True)
class Settings:
    """A kubelet, and its configuration files by path, in the order in which it merges them."""

    kubelet: Kubelet
    documents: Mapping[str, Mapping[str, Any]]
    flaws: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """What is malformed in each file, and therefore missing from its document."""

    @functools.cached_property
    def fields(self) -> Mapping[str, Any]:
        """The merged files, without the flags."""
        return functools.reduce(json_patch.merge, self.documents.values(), dict[str, Any]())

    def value(self, field: str) -> Any:  # noqa: ANN401 - the type depends on the field
        """Return the value of a field in FLAG_OF, or None if the kubelet uses its default."""
        flag = FLAG_OF[field]
        given, kind = self.kubelet.flags.get(flag), self.kubelet.types.get(flag.removeprefix("--"), "")
        if given is None:
            return derived.value_at(self.fields, field)
        if kind == "bool":
            return given.lower() in ("1", "t", "true")
        return int(given) if kind.startswith("int") and given.isdecimal() and len(given) < 20 else given

    def origin(self, field: str) -> str | None:
        """Return the file that decides a field. There is none for a flag that only the process still has."""
        if (flag := FLAG_OF.get(field, "")) in self.kubelet.flags:
            return self.kubelet.origin(flag)
        paths = [path for path, each in self.documents.items() if derived.value_at(each, field) is not None]
        return paths[-1] if paths else None


def read_planned(host: HostView, version: str, planned: Mapping[str, bytes] = _NO_FILES) -> Kubelet:
    """Return the kubelet that systemd will start once these files, or on a new machine the unit, exist."""
    unit = unit_files.read_unit(host, kubelet_service.UNIT, planned)
    if not unit.command:
        unit = unit_files.read_unit(host, kubelet_service.UNIT, {**planned, **_usual_unit()})
    return Kubelet(unit, unit.command[1:], _flag_types(version))


@functools.cache
def _usual_unit() -> Mapping[str, bytes]:
    values = {"kubelet": "kubelet", "config_dir": kubelet_service.CONFIG_DIR, "variables": ()}
    return {
        kubelet_service.KUBEADM_FILE: templating.template("kubelet/10-kubeadm.conf.j2", **values).encode()
    }


def _flag_types(version: str) -> Mapping[str, str]:
    return component_schema.for_version(version).flags["kubelet"]


def read_running(host: HostView, version: str = "") -> Kubelet:
    """Return the kubelet with the arguments of its process, or with those of its files if it is stopped."""
    service = read_service(host, kubelet_service.UNIT)
    if not service.pid:
        return read_planned(host, version)
    return Kubelet(service.unit, service.arguments, _flag_types(version))


def read_settings(host: HostView, version: str, planned: Mapping[str, bytes] | None = None) -> Settings:
    """Return the running kubelet's settings or, with `planned`, those after these files and a restart."""
    kubelet = read_running(host, version) if planned is None else read_planned(host, version, planned)
    new = planned or {}
    paths = find_files(host, kubelet, new)
    reads = [functools.partial(host.read, path) for path in paths]
    stored = batch_reads.fetch_and_read(host, lambda: batch_reads.read_together(reads))
    loaded = {path: _load(new.get(path, data), version) for path, data in zip(paths, stored, strict=True)}
    flaws = {path: flaw for path, (_, flaw) in loaded.items() if flaw}
    return Settings(kubelet, {path: fields for path, (fields, _) in loaded.items()}, flaws)


def read_next_value(
    host: HostView, spec: ClusterSpec, node: NodeSettings, field: str, *, is_managed: bool
) -> Any:  # noqa: ANN401
    """Return the value of a field in FLAG_OF once `spec` is applied and the kubelet has restarted."""
    given = " ".join(f"--{each.name}={each.value}" for each in spec.node.kubelet_extra_args)
    planned = {}
    if given or not is_managed:
        planned[kubelet_service.FLAGS] = f'{kubelet_service.FLAGS_VARIABLE}="{given}"'.encode()
    own = node.pools.kubelet
    if field in spec.kubelet or field in own or not is_managed:
        planned[kubelet_service.CONFIG] = yaml_text.dump(derived.kubelet_over(spec.kubelet, own)).encode()
    elif spec.pools or spec.placement.own.kubelet:  # The present value may be one that a pool has lost.
        patches = user_patches.for_target(spec, user_patches.KUBELET)
        fields = user_patches.apply(kubelet_config(spec), patches)
        planned[kubelet_service.CONFIG] = yaml_text.dump(fields).encode()
    return read_settings(host, spec.kubernetes_version, planned).value(field)


@functools.lru_cache(maxsize=32)
def _load(data: bytes | None, version: str) -> tuple[Mapping[str, Any], str]:
    """Return a file's fields of the right type, and its first flaw, with which the kubelet cannot start.

    The cache serves a fleet, whose machines mostly have the same files.
    """
    schema = component_schema.for_version(version)
    try:
        document = dict(yaml_text.load_untrusted(data or b"") or {})
        problems = field_types.check_type((), "KubeletConfiguration", document, schema)
        wrong = [each for each in problems if each.message != field_types.UNKNOWN]
    except malformed.SYMPTOMS as error:
        return {}, malformed.describe(error)
    names = {each.path[0] for each in wrong}
    return {k: v for k, v in document.items() if k not in names}, str(wrong[0]) if wrong else ""


def find_files(host: HostView, kubelet: Kubelet, planned: Iterable[str] = ()) -> list[str]:
    """Return the file that --config specifies, followed by the drop-ins under --config-dir in order."""
    flags = kubelet.flags
    directory = flags.get("--config-dir", "").rstrip("/")
    drop_ins = set()
    if directory:
        drop_ins = {*batch_reads.fetch_and_read(host, lambda: list(_walk(host, directory)))}
        drop_ins |= {path for path in planned if path.startswith(f"{directory}/")}
    return [flags.get("--config", "/dev/null"), *sorted(drop_ins, key=lambda path: path.split("/"))]


def _walk(host: HostView, directory: str) -> Iterator[str]:
    paths = [f"{directory}/{name}" for name in host.listdir(directory)]
    stats = batch_reads.read_together(functools.partial(host.stat, path) for path in paths)
    for path, stat in zip(paths, stats, strict=True):
        if stat and stat.kind == "dir":
            yield from _walk(host, path)
        elif path.endswith(".conf"):
            yield path
