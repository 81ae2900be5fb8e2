"""Checks an existing container runtime: versions, configuration, running containers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.artifacts.releases import pinned_versions
from kubeboot.components.effective.containerd import (
    cri_section,
    default_runtime,
    file_of_runtime,
    read_config,
    read_list,
)
from kubeboot.components.runtime.containerd import CERTS
from kubeboot.config import containerd
from kubeboot.config.versions import OLDEST_CONTAINERD, numbers
from kubeboot.host import distributions
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

MIN_RUNC = (1, 1)
REQUIRED_PLUGINS = (
    "cri",
    "io.containerd.grpc.v1.cri",
    "io.containerd.cri.v1.runtime",
    "io.containerd.cri.v1.images",
    "io.containerd.snapshotter.v1.overlayfs",
    "io.containerd.runtime.v2.task",
)
"""The required plugins, under their names in both containerd 1 and 2."""
_REPLACED = "kubeboot installs its own containerd and restarts it"


@on_member("skip")
def versions(context: PreflightContext) -> Iterable[Finding]:
    """Warn if kubeboot replaces an old version or a newer minor, which may affect other software."""
    if context.node.cri_socket:
        return
    installed = context.host.installed_versions()
    wanted = {**pinned_versions(context.spec.kubernetes_version), **context.spec.artifacts.versions}
    for name, minimum in (("containerd", OLDEST_CONTAINERD), ("runc", MIN_RUNC)):
        version, own = numbers(installed.get(name, ""))[:2], wanted[name]
        if version and version < minimum:
            yield Finding(
                f"Old-{name}",
                f"{name} {installed[name]} is installed; Kubernetes {context.spec.kubernetes_version} needs "
                f"{'.'.join(map(str, minimum))} or newer: {_REPLACED}",
                f"if nothing else needs it: {distributions.remove_command(context.facts, name)}",
                "warning",
            )
        elif version > numbers(own)[:2]:
            yield Finding(
                f"Newer-{name}",
                f"{name} {installed[name]} is installed, and kubeboot's older {own.lstrip('v')} takes its "
                "place, which may be unable to manage the containers that already run",
                "if Docker or other software runs containers here, reboot after the installation",
                "warning",
            )


@on_member("adapt")
def config(context: PreflightContext) -> Iterable[Finding]:
    if context.node.cri_socket:
        return
    settings = _effective_config(context)
    replaced = "" if context.is_member else f": {_REPLACED}"
    if settings is None:
        yield Finding(
            "ContainerdConfig",
            f"{containerd.CONFIG} is not valid TOML, so containerd does not start{replaced}",
            f"fix the file, or rename it: mv {containerd.CONFIG} {containerd.CONFIG}.old",
            "warning",
            member_hint="correct the error that `containerd config dump` shows",
        )
        return
    disabled = [name for name in read_list(settings, "disabled_plugins") if name in REQUIRED_PLUGINS]
    if disabled:
        yield Finding(
            "CRIDisabled",
            f"containerd's configuration disables {', '.join(disabled)}, which the kubelet needs{replaced}",
            f"remove the plugin from disabled_plugins in {containerd.CONFIG}",
            "warning",
        )
    if (runtime := default_runtime(settings)).uses_cgroupfs:
        path = file_of_runtime(context.host, runtime.name)
        fix = f"set SystemdCgroup = true in the options of the runtime {runtime.name} in {path}"
        yield Finding(
            "CgroupDriver",
            f"containerd's default runtime, {runtime.name}, uses the cgroupfs cgroup driver, but the kubelet "
            f"needs systemd{replaced if path == containerd.CONFIG else ''}",
            fix,
            "error" if context.is_member and context.is_diagnosis else "warning",
            member_hint=f"{fix}; then: systemctl restart containerd kubelet",
        )


@on_member("same")
def kept_config(context: PreflightContext) -> Iterable[Finding]:
    """Check that an adopted machine's user-managed config.toml refers to kubeboot's registry settings."""
    if not (context.node.keeps_containerd_config and context.spec.registries):
        return
    paths = str(cri_section(_effective_config(context) or {}, "registry").get("config_path")).split(":")
    if CERTS not in paths:
        yield Finding(
            "ContainerdRegistries",
            f"`registries` has no effect, because the user-managed file {containerd.CONFIG} does not "
            f"refer to {CERTS}",
            f'set config_path = "{CERTS}" in its `registry` section, then run: systemctl restart containerd',
            "warning",
        )


def _effective_config(context: PreflightContext) -> Mapping[str, Any] | None:
    """Return containerd's configuration, or None if it is invalid.

    Only a diagnosis checks kubeboot's own file: otherwise, a step corrects it.
    """
    if context.is_managed and not context.is_diagnosis and "containerd" not in context.facts.commands:
        return {}
    return read_config(context.host, is_installed="containerd" in context.facts.commands)


@on_member("adapt")
def running_cgroups(context: PreflightContext) -> Iterable[Finding]:
    """Check for pods that were started with the cgroupfs driver, regardless of the current configuration."""
    pods = [process for process in context.host.processes() if process.cgroup.startswith("/kubepods/")]
    if pods:
        yield Finding(
            "CgroupDriverRunning",
            f"running pods use the cgroupfs cgroup driver, such as {pods[0].name} in {pods[0].cgroup}",
            "if these pods are not needed, disable the service that starts them, and reboot",
            member_hint="set the systemd cgroup driver for the kubelet and the container runtime, and reboot",
        )


@on_member("skip")
def containers(context: PreflightContext) -> Iterable[Finding]:
    if containerd.UNIT not in context.host.active_units():
        return
    running = [container for container in context.host.containers() if container.pid and container.pod]
    if running:
        yield Finding(
            "Containers",
            f"{len(running)} containers of another cluster run on this machine, such as {running[0].pod}",
            "if these containers are not needed, disable the service that starts them, and reboot",
        )


CHECKS: tuple[Check, ...] = (
    versions, config, kept_config, running_cgroups, containers,
)  # fmt: skip
