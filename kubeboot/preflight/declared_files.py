"""Checks the files that a machine's pools declare."""

from __future__ import annotations

import fnmatch
import posixpath
from collections.abc import Iterable, Iterator

from kubeboot.base import malformed
from kubeboot.components.effective import containerd as effective
from kubeboot.components.node import declared_files
from kubeboot.config import containerd
from kubeboot.config.spec import MachineFile
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member

NO_SOURCE = "FileSource"
"""No repair, upgrade or restore stops for this finding."""


@on_member("same")
def sources(context: PreflightContext) -> Iterable[Finding]:
    """Refuse a file that neither the machine nor this run has."""
    unknown = {file.path: file for file in context.node.pools.files if file.data is None}
    for path, stat in context.stats(unknown).items():
        if stat is None and path not in context.new_files:
            yield without_source(unknown[path], "this machine")


def without_source(file: MachineFile, machines: str) -> Finding:
    why, hint = declared_files.explain_missing(file)
    return Finding(NO_SOURCE, f"{file.path} does not exist on {machines}, and {why}", hint)


@on_member("same")
def drop_ins(context: PreflightContext) -> Iterable[Finding]:
    """Refuse a file in conf.d that this machine's runtime would not read, or with which no pod starts."""
    for file in context.node.pools.files:
        if file.has_source and posixpath.dirname(file.path) == containerd.DROP_IN_DIR:
            yield from _drop_in(context, file)


def _drop_in(context: PreflightContext, file: MachineFile) -> Iterator[Finding]:
    name, node = "ContainerdDropIn", context.node
    if node.cri_socket:
        message = f"{file.path} would not be read, because the machine uses the runtime at {node.cri_socket}"
        yield Finding(name, message, "declare the file only for machines with kubeboot's containerd")
    elif (node.keeps_containerd or node.keeps_containerd_config) and not _is_imported(context, file.path):
        hint = f"add `imports = ['{containerd.DROP_IN_DIR}/*.toml']` at the top of {containerd.CONFIG}"
        yield Finding(name, f"{file.path} would not be read: your config.toml does not import it", hint)
    elif containerd.UNIT not in declared_files.units_of(file, node):
        message = f"{file.path} takes effect only after a restart of containerd, which is still yours"
        yield Finding(name, message, "give the file `restart: containerd`", "warning")
    runtime = effective.default_runtime(malformed.load_toml((file.data or b"").decode()))
    if runtime.uses_cgroupfs and runtime.name != "runc":
        message = f"no pod would start, because the default runtime in {file.path} uses cgroupfs"
        yield Finding(name, message, "set `SystemdCgroup = true` in the options of that runtime")


def _is_imported(context: PreflightContext, path: str) -> bool:
    try:
        patterns = effective.read_list(malformed.load_toml(context.text(containerd.CONFIG)), "imports")
    except ValueError:
        return False
    full = (posixpath.normpath(posixpath.join(containerd.CONFIG_DIR, each)) for each in patterns)
    return any(each.count("/") == path.count("/") and fnmatch.fnmatchcase(path, each) for each in full)


CHECKS: tuple[Check, ...] = (sources, drop_ins)
