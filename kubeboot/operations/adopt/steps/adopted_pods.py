"""Custom flags, variables, volumes and resources that users added to kubeadm's static pods."""

from __future__ import annotations

import dataclasses
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import StaticPod
from kubeboot.config import own_address
from kubeboot.config.own_address import SECTIONS
from kubeboot.config.spec import Argument, ClusterSpec, Component, HostPathMount, Patch, Variable
from kubeboot.steps.files import digest

COMPONENTS = frozenset(SECTIONS)
_PER_MEMBER = frozenset({"initial-cluster", "initial-cluster-state", "initial-cluster-token", "data-dir"})
"""The etcd flags that apply only to the first start, and the one that has its own configuration field."""


@dataclasses.dataclass(frozen=True)
class PodSettings:
    """The settings of one component that the configuration does not already specify."""

    arguments: tuple[tuple[str, str], ...] = ()
    variables: tuple[tuple[str, str], ...] = ()
    volumes: tuple[HostPathMount, ...] = ()
    patch: str = ""
    """Everything else, as a strategic merge patch in JSON."""
    data_dir: str = ""
    """The etcd data directory on the machine."""

    def without_address(self, address: str) -> PodSettings:
        """Return the settings with a placeholder for the machine's address, so that they suit any machine."""
        flags = tuple((name, own_address.in_flag(name, value, (address,))) for name, value in self.arguments)
        return dataclasses.replace(self, arguments=flags, patch=own_address.in_patch(self.patch, (address,)))

    def describe(self) -> dict[str, str]:
        """Return each setting's value by its name, for comparing machines."""
        flags = {f"--{name}": " and ".join(values) for name, values in _by_name(self.arguments).items()}
        volumes = {f"volume {each.name}": each.host_path for each in self.volumes}
        variables = {name: f"a value with the checksum {digest(value)[:8]}" for name, value in self.variables}
        return {**flags, **variables, **volumes, **({"patch": self.patch} if self.patch else {})}


def read_settings(pod: StaticPod, manifest: bytes) -> PodSettings:
    """Return the manifest's flags, variables and volumes that `pod` lacks; raise ValueError if damaged."""
    try:
        spec = yaml_text.load_untrusted(manifest)["spec"]
        container = next(each for each in spec["containers"] if each["name"] == pod.name)
        flags = _by_name(static_pod.parse_flags((*container["command"][1:], *(container.get("args") or ()))))
        mounts = tuple(_mounts(spec, container))
        data, data_dir = _find_data(flags["data-dir"][-1], mounts) if pod.name == "etcd" else (None, "")
        variables = (each for each in container.get("env") or () if "valueFrom" not in each)
        return PodSettings(
            tuple(_arguments(flags, pod)),
            tuple((str(each["name"]), str(each.get("value", ""))) for each in variables),
            tuple(_volumes([mount for mount in mounts if mount is not data], pod)),
            data_dir=data_dir,
        )
    except (LookupError, TypeError, AttributeError, ValueError, StopIteration) as error:
        raise ValueError(f"{pod.path} is missing or damaged") from error


def _by_name(flags: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    grouped: dict[str, list[str]] = {}
    for name, value in flags:
        grouped.setdefault(name, []).append(value)
    return grouped


def _arguments(found: Mapping[str, Sequence[str]], pod: StaticPod) -> Iterator[tuple[str, str]]:
    """Yield the custom flags. A repeated flag keeps all values, because the first replaces kubeboot's."""
    wanted = _by_name(static_pod.parse_flags(pod.command[1:]))
    for name, values in found.items():
        if values != wanted.get(name) and not (pod.name == "etcd" and name in _PER_MEMBER):
            yield from ((name, value) for value in values)


def _mounts(spec: Mapping[str, Any], container: Mapping[str, Any]) -> Iterator[HostPathMount]:
    paths = {each["name"]: each.get("hostPath") for each in spec.get("volumes") or ()}
    for mount in container.get("volumeMounts") or ():
        if source := paths.get(mount["name"]):
            yield HostPathMount(
                name=mount["name"],
                host_path=posixpath.normpath(posixpath.join(source["path"], mount.get("subPath", ""))),
                mount_path=posixpath.normpath(mount["mountPath"]),
                read_only=bool(mount.get("readOnly")),
                path_type="" if "subPath" in mount else source.get("type") or "",
            )


def _find_data(path: str, mounts: Iterable[HostPathMount]) -> tuple[HostPathMount, str]:
    """Return the mount and host directory of the etcd data, which a restore has often changed."""
    directory = PurePosixPath(path)
    around = (mount for mount in mounts if directory.is_relative_to(mount.mount_path))
    mount = max(around, key=lambda each: len(each.mount_path))
    return mount, str(mount.host_path / directory.relative_to(mount.mount_path))


def _volumes(mounts: Iterable[HostPathMount], pod: StaticPod) -> Iterator[HostPathMount]:
    """Yield additional volumes, and volumes with a different source that replace kubeboot's."""
    own = {volume.mount_path: volume for volume in pod.volumes}
    for mount in mounts:
        known = own.get(mount.mount_path)
        if known is None:
            yield mount
        elif mount.host_path not in (known.path, known.mount_path):  # kubeadm mounts each path at itself
            yield mount.model_copy(update={"name": known.name})


def without_settings(spec: ClusterSpec) -> ClusterSpec:
    """Return the configuration without flags, variables and volumes, since kubeadm's record may be stale."""
    nothing: dict[str, object] = {"extra_args": (), "extra_envs": (), "extra_volumes": ()}
    sections = {name: getattr(spec, name).model_copy(update=nothing) for name in SECTIONS.values()}
    return spec.model_copy(update=sections)


def undecided(found: Mapping[str, PodSettings], spec: ClusterSpec) -> dict[str, PodSettings]:
    """Return the settings of each component, except those that the configuration sets explicitly."""
    return {name: _undecided(settings, getattr(spec, SECTIONS[name])) for name, settings in found.items()}


def _undecided(settings: PodSettings, section: Component) -> PodSettings:
    flags, variables, volumes = (
        {each.name for each in items}
        for items in (section.extra_args, section.extra_envs, section.extra_volumes)
    )
    return dataclasses.replace(
        settings,
        arguments=tuple(each for each in settings.arguments if each[0] not in flags),
        variables=tuple(each for each in settings.variables if each[0] not in variables),
        volumes=tuple(each for each in settings.volumes if each.name not in volumes),
    )


def with_settings(spec: ClusterSpec, found: Mapping[str, PodSettings]) -> ClusterSpec:
    """Return the configuration with the given settings, which are keyed by component name."""
    updates: dict[str, object] = {
        SECTIONS[name]: _add(getattr(spec, SECTIONS[name]), settings) for name, settings in found.items()
    }
    patches = tuple(
        Patch.model_validate({"target": name, "patch": settings.patch})
        for name, settings in found.items()
        if settings.patch
    )
    inline = (*patches, *spec.patches.inline)
    return spec.model_copy(update={**updates, "patches": spec.patches.model_copy(update={"inline": inline})})


def _add(section: Component, settings: PodSettings) -> Component:
    arguments = (Argument(name=name, value=value) for name, value in settings.arguments)
    variables = (Variable(name=name, value=value) for name, value in settings.variables)
    return section.model_copy(
        update={
            "extra_args": (*section.extra_args, *arguments),
            "extra_envs": (*section.extra_envs, *variables),
            "extra_volumes": (*section.extra_volumes, *settings.volumes),
            **({"data_dir": settings.data_dir} if settings.data_dir else {}),
        }
    )


def differences(by_machine: Mapping[str, Mapping[str, PodSettings]]) -> Iterator[str]:
    """Yield each difference between control planes: the component, the setting and each machine's value."""
    for component in sorted({name for pods in by_machine.values() for name in pods}):
        values = {machine: pods[component].describe() for machine, pods in by_machine.items()}
        for setting in sorted({name for each in values.values() for name in each}):
            found = {machine: each.get(setting) for machine, each in values.items()}
            if len(set(found.values())) > 1:
                shown = ", ".join(
                    f"{machine} {'lacks it' if value is None else f'has {value}'}"
                    for machine, value in found.items()
                )
                yield f"{component} {setting}: {shown}"
