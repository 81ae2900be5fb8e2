"""Reports the protections against workers, pods and local users that a cluster or machine lacks.

They are warnings, because nothing is broken. A script or rule that differs on a machine is reported as drift.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.base.quoting import arg
from kubeboot.components.network import flannel
from kubeboot.components.optional_addons import controller_move, protections
from kubeboot.config import addons
from kubeboot.config.addon_stores import STORES
from kubeboot.engine import journal
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import addon_records
from kubeboot.operations.doctor.context import RERUN_COMMANDS, DoctorContext
from kubeboot.preflight.model import Finding

_UPDATE = RERUN_COMMANDS["init"]
_OPEN_STORE = "the pods of all namespaces can read and write the data of {}"
_OPEN_ISSUER = "whoever may edit a namespace can have the issuer `cluster` sign any name, or a further CA"


def machine_lock(context: DoctorContext) -> Iterable[Finding]:
    """Report a lock file that other users can read."""
    stat = context.host.stat(journal.LOCK)
    if stat is not None and stat.mode & 0o077:
        message = f"every local user can lock {journal.LOCK}, and so keep kubeboot from changing this machine"
        yield _unprotected("lock", message, context.rerun_command)


def cluster_rights(context: DoctorContext) -> Iterable[Finding]:
    """Report what workers and pods can do to the cluster. A worker's own credentials cannot see this."""
    try:
        if context.api_ready:
            yield from _flannel(context)
            yield from _addons(context)
    except ApiAccessDenied as error:
        if error.is_personal:
            raise


def _flannel(context: DoctorContext) -> Iterator[Finding]:
    if flannel.lacks_policy(context.api, context.spec):
        message = "flannel's admission policy is missing, so every worker can change the labels of all Nodes"
        yield _unprotected("flannel", message, _UPDATE)


def _addons(context: DoctorContext) -> Iterator[Finding]:
    spec = addon_records.with_enabled(context.spec, context.api)
    for name, addon in addons.shipped().items():
        if not (addons.is_enabled(spec, name) and addons.is_managed(spec, name)):
            continue
        if exposed := controller_move.exposures(context.api, addon):
            message = f"a worker can obtain the token of {name}'s controller through {shortened(exposed)}"
            hint = f"{_UPDATE}; if it says that no control plane has room, uncordon one or make room on it"
            yield _unprotected(name, message, hint)
        elif name == "metallb" and protections.speaker_changes_services(context.api):
            message = "every worker can change the addresses of all Services with a speaker's token"
            yield _unprotected(name, message, _UPDATE)
        elif protections.lacks_guard(context.api, spec, name):
            yield _unprotected(name, _OPEN_STORE.format(name) if name in STORES else _OPEN_ISSUER, _UPDATE)
    for name in (each for each in protections.open_stores(spec) if addons.is_managed(spec, each)):
        hint = (
            f"once no other namespace needs it, run `kubeboot addon enable {arg(name)} --set restricted=true`"
        )
        yield _unprotected(name, _OPEN_STORE.format(name), hint)


def _unprotected(subject: str, message: str, hint: str) -> Finding:
    return Finding(f"Unprotected-{subject}", message, hint, "warning")
