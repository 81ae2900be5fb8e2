"""Checks for commands, kernel modules and the SELinux policy that distribution packages provide."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.preflight.model import Check, Finding, Level, Missing, PreflightContext, on_member
from kubeboot.steps.packages import CONTAINER_POLICY, Requirement

COMMANDS = (
    "sh", "systemctl", "journalctl", "modprobe", "ip", "nft", "mount", "umount", "flock", "sha256sum", "awk",
    "find", "cmp", "findmnt",
)  # fmt: skip
"""The commands that kubeboot and the scripts of its units run."""


def missing(
    context: PreflightContext, requirement: Requirement, name: str, message: str, level: Level = "error"
) -> Finding:
    """Return the finding for an unmet requirement, with the command that installs it."""
    hint, is_installable = requirement.hint(context.facts), requirement.is_installable(context.facts)
    return Missing(name, message, hint, level, requirement=requirement, is_installable=is_installable)


def _command(
    context: PreflightContext, command: str, consequence: str = "", level: Level = "error", name: str = ""
) -> Iterable[Finding]:
    if command not in context.facts.commands:
        message = ", ".join(filter(None, (f"{command} is not on the PATH", consequence)))
        yield missing(context, Requirement(command), name or f"FileExisting-{command}", message, level)


@on_member("same")
def commands(context: PreflightContext) -> Iterable[Finding]:
    for command in COMMANDS:
        yield from _command(context, command)


@on_member("same")
def openssl(context: PreflightContext) -> Iterable[Finding]:
    """Check for openssl, which renews certificates and, on control planes, parses the kubelets' CSRs."""
    if context.node.role == "control_plane":
        consequence = "so kubelets cannot get their certificates from this control plane"
        yield from _command(context, "openssl", consequence, name="OpenSSL")
    if context.node.role == "etcd":
        consequence = "so only `kubeboot up` and `kubeboot certs renew` renew this machine's certificates"
        yield from _command(context, "openssl", consequence, "warning", "OpenSSL")


@on_member("same")
def archives(context: PreflightContext) -> Iterable[Finding]:
    """Check for tar and gzip, which unpack downloads and compare unpacked images with their layers."""
    if _writes_backups(context):
        yield from _command(context, "age", "so scheduled backups cannot be encrypted")
    for command in ("tar", "gzip"):
        if context.downloads_artifacts:
            yield from _command(context, command, "and `artifacts.delivery: fetch` needs it")
        elif command == "tar" and _writes_backups(context):
            yield from _command(context, command, "so scheduled backups cannot be written")
        else:
            consequence = "so images damaged by a power loss cannot be detected or repaired"
            yield from _command(context, command, consequence, "warning")


def _writes_backups(context: PreflightContext) -> bool:
    snapshots = context.spec.etcd.snapshots
    return context.runs_etcd and snapshots.enabled and bool(snapshots.recipients)


@on_member("same")
def downloads(context: PreflightContext) -> Iterable[Finding]:
    snapshots = context.spec.etcd.snapshots
    if context.runs_etcd and snapshots.enabled and snapshots.s3 is not None:
        yield from _command(context, "curl", "so etcd snapshots cannot be copied to S3")
    elif context.node.cri_socket:
        yield from _command(context, "curl", "and kubeboot needs it to talk to the container runtime")
    elif context.downloads_artifacts and "wget" not in context.facts.commands:
        yield from _command(context, "curl", "nor is wget, and `artifacts.delivery: fetch` needs one of them")


@on_member("same")
def selinux(context: PreflightContext) -> Iterable[Finding]:
    """Check SELinux. Pods are unlabelled, as containerd's `enable_selinux` is off, but services are not."""
    if context.facts.selinux == "disabled":
        return
    is_enforcing = context.facts.selinux == "enforcing"
    consequence = "so kubeboot cannot apply SELinux labels to its files"
    yield from _command(context, "restorecon", consequence, "error" if is_enforcing else "warning")
    if is_enforcing and not CONTAINER_POLICY.is_met(context.host, context.facts):
        message = (
            "SELinux is enforcing and has no policy for containerd, the kubelet and their files, so systemd "
            "may not be allowed to read the kubelet's flags"
        )
        yield missing(context, CONTAINER_POLICY, "SELinux", message)


CHECKS: tuple[Check, ...] = (
    commands, openssl, archives, downloads, selinux,
)  # fmt: skip
