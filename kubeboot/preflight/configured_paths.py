"""Checks that the files and directories referenced by the configuration exist on the machine."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.components.node import machine_paths
from kubeboot.components.node.machine_paths import MachinePath
from kubeboot.components.runtime import containerd
from kubeboot.host.api import HostView
from kubeboot.preflight.model import Check, Finding, MissingPath, PreflightContext, on_member, read_each
from kubeboot.steps import files

_KINDS = {"file": "a file", "dir": "a directory", "other": "a socket or device"}
_FILE_OR_DIRECTORY = "--image-credential-provider-config"


@on_member("adapt")
def configured_paths(context: PreflightContext) -> Iterable[Finding]:
    """Check the paths. A component does not start without its files, which can take the API down."""
    paths = machine_paths.list_paths(context.spec, context.node)
    kinds = read_each(lambda path: _read_kind(context.host, path), (each.path for each in paths))
    for path in (path for path, kind in kinds.items() if kind is None):
        if any(new.startswith(f"{path}/") for new in context.coming_files):
            kinds[path] = "dir"
        elif path in context.coming_files:
            kinds[path] = "file"
    findings: dict[str, Finding] = {}
    for each in paths:
        if finding := _check(context, each, kinds[each.path]):
            findings.setdefault(finding.name, finding)
    return findings.values()


def _check(context: PreflightContext, needed: MachinePath, kind: str | None) -> Finding | None:
    name = f"ConfiguredPath-{'-'.join(needed.path.replace('/', ' ').split())}"
    subject = f"{needed.path}, which {needed.component} needs for {needed.setting},"
    if not needed.is_mounted:
        volume = f"{{name: NAME, hostPath: {needed.path}, mountPath: {needed.path}, pathType: File}}"
        hint = f"add `{volume}` to the component's extraVolumes, and copy the file to each of its machines"
        return Finding(name, f"{subject} is not mounted into its container", hint)
    hint = f"copy it to {needed.path} on the machine, or correct the configuration"
    if kind is None:
        is_credentials = needed.path == context.spec.registry_credentials_file
        if is_credentials and context.host.stat(containerd.KUBELET_CREDENTIALS):
            return None
        is_created = needed.kind == "any"  # containerd creates a volume that has no type
        return MissingPath(name, f"{subject} does not exist", hint, "warning" if is_created else "error")
    is_usable = (
        needed.kind in (kind, "any") or needed.setting == _FILE_OR_DIRECTORY or needed.path == "/dev/null"
    )
    return (
        None if is_usable else Finding(name, f"{subject} is {_KINDS[kind]}, not {_KINDS[needed.kind]}", hint)
    )


def _read_kind(host: HostView, path: str) -> str | None:
    """Return the file type, following symbolic links, or None if the path does not exist."""
    stat = host.stat(files.resolve_links(host, path))
    return stat.kind if stat and stat.kind != "link" else None


CHECKS: tuple[Check, ...] = (configured_paths,)
