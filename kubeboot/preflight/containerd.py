"""Checks an existing container runtime: versions, configuration, running containers."""

from __future__ import annotations

import fnmatch
import re
import tomllib
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kubeboot.components.runtime.containerd import CERTS
from kubeboot.config import containerd
from kubeboot.config.versions import OLDEST_CONTAINERD
from kubeboot.host import distributions
from kubeboot.preflight.model import Finding, PreflightContext

MIN_RUNC = (1, 1)
REQUIRED_PLUGINS = (
    "cri",
    "io.containerd.grpc.v1.cri",
    "io.containerd.cri.v1.runtime",
    "io.containerd.cri.v1.images",
    "io.containerd.snapshotter.v1.overlayfs",
    "io.containerd.runtime.v2.task",
)
"""By their names in containerd 1 and 2."""
_REPLACED = "kubeboot installs its own containerd and restarts it; running containers are not affected"


def versions(context: PreflightContext) -> Iterable[Finding]:
    """Only a warning: kubeboot installs newer ones, which other software on the machine may notice."""
    if context.node.cri_socket:
        return
    installed = context.host.installed_versions()
    for name, minimum in (("containerd", OLDEST_CONTAINERD), ("runc", MIN_RUNC)):
        version = tuple(int(part) for part in re.findall(r"\d+", installed.get(name, ""))[:2])
        if version and version < minimum and not context.is_managed:
            yield Finding(
                f"Old-{name}",
                f"{name} {installed[name]} is installed; Kubernetes {context.spec.kubernetes_version} needs "
                f"{'.'.join(map(str, minimum))} or newer: {_REPLACED}",
                f"if nothing else needs it: {distributions.remove_command(context.facts, name)}",
                "warning",
            )


def config(context: PreflightContext) -> Iterable[Finding]:
    if context.node.cri_socket:
        return
    settings = _effective_config(context)
    if settings is None:
        yield Finding(
            "ContainerdConfig",
            f"{containerd.CONFIG} is not valid TOML, so containerd does not start: {_REPLACED}",
            f"fix it, or move it away: mv {containerd.CONFIG} {containerd.CONFIG}.old",
            "warning",
        )
        return
    disabled = [name for name in _read_list(settings, "disabled_plugins") if name in REQUIRED_PLUGINS]
    if disabled:
        yield Finding(
            "CRIDisabled",
            f"containerd's configuration disables {', '.join(disabled)}, which the kubelet needs: "
            f"{_REPLACED}",
            f"remove it from disabled_plugins in {containerd.CONFIG}",
            "warning",
        )
    uses_systemd = set(_find_values(settings, "SystemdCgroup"))
    if False in uses_systemd and True not in uses_systemd:
        yield Finding(
            "CgroupDriver",
            f"containerd uses the cgroup driver cgroupfs, and the kubelet uses systemd: {_REPLACED}",
            f"set SystemdCgroup = true for runc in {containerd.CONFIG}",
            "warning",
        )


def kept_config(context: PreflightContext) -> Iterable[Finding]:
    """On an adopted machine config.toml is its owner's, and may not lead to kubeboot's registries."""
    if not (context.node.keeps_containerd_config and context.spec.registries):
        return
    paths = ":".join(map(str, _find_values(_effective_config(context), "config_path"))).split(":")
    if CERTS not in paths:
        yield Finding(
            "ContainerdRegistries",
            f"`registries` has no effect: {containerd.CONFIG}, which is yours, does not name {CERTS}",
            f'set config_path = "{CERTS}" in its section `registry`, then: systemctl restart containerd',
            "warning",
        )


def _effective_config(context: PreflightContext) -> Mapping[str, Any] | None:
    """As `containerd config dump` prints it, else from the files; None if they are not valid.

    kubeboot's own file is not checked: a step corrects it.
    """
    if context.is_managed and "containerd" not in context.facts.commands:
        return {}
    try:
        dumped = context.host.runtime_config() if "containerd" in context.facts.commands else ""
        return tomllib.loads(dumped) if dumped else _merged_files(context)
    except tomllib.TOMLDecodeError:
        return None


def _merged_files(context: PreflightContext) -> Mapping[str, Any]:
    main = tomllib.loads(context.text(containerd.CONFIG))
    merged = dict(main)
    for pattern in _read_list(main, "imports"):
        directory, _, names = pattern.rpartition("/")
        for name in fnmatch.filter(context.host.listdir(directory), names):
            imported = tomllib.loads(context.text(f"{directory}/{name}"))
            disabled = [*_read_list(merged, "disabled_plugins"), *_read_list(imported, "disabled_plugins")]
            merged |= {**imported, "plugins": [merged.get("plugins"), imported.get("plugins")]}
            merged["disabled_plugins"] = disabled
    return merged


def _read_list(settings: Mapping[str, Any], key: str) -> list[str]:
    """Empty if the value is not a list: containerd reports that itself."""
    value = settings.get(key)
    return [str(item) for item in value] if isinstance(value, list) else []


def _find_values(settings: object, key: str) -> Iterable[object]:
    """The values of a key at any depth."""
    if isinstance(settings, dict):
        for name, value in settings.items():
            if name == key:
                yield value
            yield from _find_values(value, key)
    elif isinstance(settings, list):
        for value in settings:
            yield from _find_values(value, key)


def running_cgroups(context: PreflightContext) -> Iterable[Finding]:
    """Pods that were started with the cgroup driver cgroupfs, whatever the configuration is now."""
    pods = [process for process in context.host.processes() if process.cgroup.startswith("/kubepods/")]
    if pods:
        yield Finding(
            "CgroupDriverRunning",
            f"pods run in cgroups of the driver cgroupfs, such as {pods[0].name} in {pods[0].cgroup}",
            "if nobody needs them, disable what starts them, and reboot",
        )


def containers(context: PreflightContext) -> Iterable[Finding]:
    if context.is_managed or containerd.UNIT not in context.host.active_units():
        return
    running = [container for container in context.host.containers() if container.pid and container.pod]
    if running:
        yield Finding(
            "Containers",
            f"{len(running)} containers of another cluster run on this machine, such as {running[0].pod}",
            "if nobody needs them, disable what starts them, and reboot",
        )


CHECKS: tuple[Callable[[PreflightContext], Iterable[Finding]], ...] = (
    versions, config, kept_config, running_cgroups, containers,
)  # fmt: skip
