"""Checks an external container runtime: its socket, CRI version, cgroup driver and sandbox image."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.artifacts import releases, sources
from kubeboot.base import unknown
from kubeboot.components.runtime.external_runtime import advice
from kubeboot.config import cri, node_cidrs
from kubeboot.host.model import RuntimeStatus
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

_DUAL_STACK = "--ipv6-dual-stack"


@on_member("adapt")
def runtime(context: PreflightContext) -> Iterable[Finding]:
    """Check the runtime. Other checks report a missing curl and a user other than root."""
    endpoint = context.node.cri_socket
    if not endpoint or "curl" not in context.facts.commands or context.facts.uid:
        return
    status = context.host.runtime_status(endpoint)
    if status.lacks_v1:
        yield Finding(
            "CRIVersion",
            f"the server at {endpoint} does not offer version v1 of the CRI, which the kubelet needs",
            "use cri-dockerd 0.3, CRI-O 1.26 or containerd 1.6 with its CRI plugin enabled, or later",
        )
    elif status.problem:
        exists = context.host.stat(cri.socket_path(endpoint)) is not None
        problem = status.problem if exists else "the socket does not exist"
        yield Finding("CRI", advice.describe_problem(endpoint, problem), advice.start_hint(endpoint))
    else:
        for check in (_cgroup_driver, _sandbox_image, _image_source, _dual_stack, _unused_settings):
            yield from check(context, status)


def _cgroup_driver(context: PreflightContext, status: RuntimeStatus) -> Iterable[Finding]:
    fix = advice.for_runtime(status.name).cgroup_driver
    if status.cgroup_driver == "cgroupfs":
        message = f"{status} uses the cgroupfs cgroup driver, but the cluster's kubelets use systemd"
        yield Finding("CgroupDriver", message, fix)
    elif not status.cgroup_driver:
        message = f"{status} does not report its cgroup driver, which must be systemd"
        yield Finding("CgroupDriver", message, f"upgrade the runtime; if it uses cgroupfs, {fix}", "warning")


def _sandbox_image(context: PreflightContext, status: RuntimeStatus) -> Iterable[Finding]:
    """Check the sandbox image. Any version of the pause image works if the runtime has it or can pull it."""
    spec = context.spec
    present = (image.name for image in context.host.images(context.node.cri_socket))
    if status.sandbox_image not in ("", *present) and status.sandbox_image != (
        wanted := _pause_image(context)
    ):
        yield Finding(
            "SandboxImage",
            f"{status} cannot start any pod until it has pulled its sandbox image {status.sandbox_image}; "
            f"the cluster's image is {wanted}",
            advice.for_runtime(status.name).sandbox_image.format(image=wanted),
            "error" if spec.artifacts.is_offline and status.is_docker else "warning",
        )


def _pause_image(context: PreflightContext) -> str:
    """Return the pause image. A bundle may contain another version than this kubeboot release pins."""
    spec = context.spec
    image = unknown.attempt(
        lambda: sources.select_source(spec, context.facts.arch, offline=True).catalog().image("pause")
    )
    if not isinstance(image, unknown.Unknown):  # the command itself reports a source that it cannot use
        return image.name
    release = releases.find_release(spec.kubernetes_version, "amd64", spec.artifacts.image_repository)
    return next(image.name for image in release.images if image.component == "pause")


def _image_source(context: PreflightContext, status: RuntimeStatus) -> Iterable[Finding]:
    if context.is_managed or not context.spec.artifacts.is_offline:
        return
    if not status.is_docker:
        yield Finding(
            "RuntimeImages",
            f"images cannot be loaded through the CRI, so {status} has to pull any missing images",
            "give the runtime access to a registry with the cluster's images, or import them with its tools",
            "warning",
        )
    elif "docker" not in context.facts.commands:
        message = "docker is not on the PATH, so the cluster's images cannot be loaded"
        yield Finding("FileExisting-docker", message, "install Docker's client: docker-cli or docker-ce-cli")


def _dual_stack(context: PreflightContext, status: RuntimeStatus) -> Iterable[Finding]:
    if not (status.is_docker and node_cidrs.is_dual_stack(context.spec)):
        return
    commands = (process.cmdline for process in context.host.processes() if process.name == "cri-dockerd")
    if any({_DUAL_STACK, f"{_DUAL_STACK}=true"}.isdisjoint(words) for words in commands):
        message = "cri-dockerd reports only one address per pod, but the cluster is dual-stack"
        yield Finding(
            "RuntimeDualStack", message, advice.CRI_DOCKERD_FLAG.format(flag=_DUAL_STACK), "warning"
        )


def _unused_settings(context: PreflightContext, status: RuntimeStatus) -> Iterable[Finding]:
    settings = {"`registries`": context.spec.registries, "`containerd`": context.node.proxy_variables}
    if not context.is_managed and (names := [name for name, value in settings.items() if value]):
        yield Finding(
            "RuntimeSettings",
            f"the settings in {' and '.join(names)} have no effect on {status}",
            "set mirrors and proxies in the runtime's own configuration",
            "warning",
        )


CHECKS: tuple[Check, ...] = (runtime,)
