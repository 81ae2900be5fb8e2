"""The steps that bind the administrators' group, and issue each control plane's admin.conf for it.

Either step replaces a revoked group, because a run may have only one of them.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Sequence

from kubeboot.base import clocks
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials import certificates
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap import administrators, rbac
from kubeboot.pki import build, inspect, kubeconfig, pem, profiles
from kubeboot.steps import files, objects

STEP = "control-plane/administrators"
BINDING_STEP = f"cluster/clusterrolebinding-{rbac.ADMINISTRATORS}"
_REVOKED = f"ClusterRoleBinding {rbac.ADMINISTRATORS} no longer binds the group of admin.conf"
_REPLACE = Drift(
    f"give ClusterRoleBinding {rbac.ADMINISTRATORS} a new group, because the former one was revoked",
    "change",
    warning=f"{_REVOKED}, so a new group replaces it, and all earlier copies of admin.conf stay invalid; "
    "`kubeboot up` renews it on all control planes and beside the Cluster file, and `kubeboot kubeconfig` "
    "prints it",
    no_impact=True,
)


def issued_group(host: HostView) -> str:
    """Return the group of this machine's admin.conf; empty if it has none, or the user has made their own."""
    config = kubeconfig.decode_or_none(host.read(ADMIN_CONF))
    return administrators.group_of(config.certificate) if config else ""


def _read(view: View) -> tuple[administrators.Record, str]:
    reads = (
        functools.partial(view.api.get, *key) for key in (administrators.BINDING, administrators.SETTINGS)
    )
    return administrators.from_objects(view.api, *batch_reads.read_together(reads)), issued_group(view.host)


def _signer(host: HostView) -> build.KeyPair:
    return build.KeyPair(*(host.read(f"{PKI_DIR}/{name}") or b"" for name in ("ca.crt", "ca.key")))


def _if_signable(host: HostView, cause: str, drift: Drift) -> Check:
    signer = _signer(host)
    if not inspect.authority_problems(signer.certificate, signer.key, at=clocks.utc_now()):
        return drift
    return Blocked(
        f"{cause}, and another admin.conf cannot be issued without the key of the cluster CA",
        f"copy the key to {PKI_DIR}/ca.key, and run `sudo kubeboot init` on this machine",
        "KB_CA_KEY_MISSING",
    )


class EnsureBinding(objects.EnsureObject):
    """The ClusterRoleBinding has the current group as its subject. For `kept`, see `Record.choose`."""

    kept: str = ""

    def check(self, view: View, values: Values) -> Check:
        return objects.check_api(view, lambda: self._check(view))

    def _check(self, view: View) -> Check:
        record, issued = _read(view)
        if (group := record.choose(issued, self.kept)) is None:
            return _if_signable(view.host, _REVOKED, _REPLACE)
        return _bind(group) if record.lacks(group) else self._compare(view, administrators.binding(group))

    def apply(self, target: Target, values: Values) -> None:
        administrators.establish(target.api, issued_group(target.host), self.kept)


def _bind(group: str) -> Drift:
    return Drift(f"bind and store the administrators' group {group}", "change", no_impact=True)


class EnsureAdminGroup(objects.ApiStep):
    """admin.conf has the current group. Until the API responds, other steps keep the file's own group."""

    kept: str = ""

    def _check(self, view: View) -> Check:
        record, issued = _read(view)
        group = record.choose(issued, self.kept)
        if not issued:
            return Ok()
        if group is None:
            return _if_signable(view.host, _REVOKED, _REPLACE)
        if group != issued:
            drift = Drift(f"issue {ADMIN_CONF} for the group {group}", "change", no_impact=True)
            return _if_signable(view.host, f"{ADMIN_CONF} has a revoked group", drift)
        return _bind(group) if record.lacks(group) else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, ADMIN_CONF)

    def apply(self, target: Target, values: Values) -> None:
        """The key is new too, because the former one has leaked with its certificate."""
        host, issued = target.host, issued_group(target.host)
        if (group := administrators.establish(target.api, issued, self.kept)) == issued:
            return
        settings = (cluster_description.read_description(host) or ClusterSpec()).certificates
        key, profile = build.new_key(settings.algorithm), profiles.administrator(group).profile
        certificate = build.certificate(
            profile, key.public_key(), _signer(host), days=settings.validity_days, at=clocks.utc_now()
        )
        config = kubeconfig.decode(host.read(ADMIN_CONF) or b"")
        renewed = dataclasses.replace(config, certificate=certificate, key=pem.encode_key(key))
        host.write(ADMIN_CONF, kubeconfig.encode(renewed), certificates.KEY_MODE)


def step(host: str, requires: Iterable[StepRef], kept: str = "") -> Step:
    """Return the step for one control plane. Its API server must be ready after `requires`."""
    title = "Check the group of admin.conf"
    return EnsureAdminGroup(id=STEP, title=title, on=host, requires=frozenset(requires), kept=kept)


def keeping(plan: Plan, group: str) -> Plan:
    """Return the plan for restored data that may precede this group."""
    steps = (
        dataclasses.replace(each, kept=group) if isinstance(each, EnsureBinding | EnsureAdminGroup) else each
        for each in plan.steps
    )
    return dataclasses.replace(plan, steps=tuple(steps))
