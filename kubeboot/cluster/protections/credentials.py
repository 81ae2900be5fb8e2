"""Finds the tokens, kubeconfigs, machines and keys to which a restore may give access again.

What is known to have been withdrawn does not return at all; see `revocations.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.base.protobuf import field
from kubeboot.base.quoting import arg
from kubeboot.cluster.protections import revocations
from kubeboot.cluster.protections.state import Comparison, Loss, State
from kubeboot.kube.bootstrap import administrators
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM, LOAD_BALANCER, REVOKE_LOAD_BALANCERS
from kubeboot.kube.etcd import stored_objects
from kubeboot.kube.objects import member_names, personal_access
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.rotation_record import Rotation


def bootstrap_tokens(data: Comparison) -> Iterator[Loss]:
    """The newer data has these tokens, but may have missed their deletion. One may own uploaded CA keys."""

    def secrets(state: State) -> Iterable[tuple[str, str]]:
        return ((name, each.token.secret if each else "") for name, each in state.tokens.items())

    if data.current and (ids := sorted(name for name, _ in data.doubtful(secrets))):
        yield Loss(
            f"these bootstrap tokens stay valid, because the last known data has them: {shortened(ids, 10)}",
            (f"kubeboot token delete {arg(*ids)}",),
            "unless you still use them",
        )


def personal_kubeconfigs(data: Comparison) -> Iterator[Loss]:
    """Name each kubeconfig by its ID, because the same person may have another."""
    if holders := data.doubtful(lambda state: state.stored.holders):
        yield Loss(
            f"the restore may bring revoked access back: {personal_access.describe(holders)} get the rights "
            "that they had when the data was saved",
            (f"kubeboot access revoke {arg(*(each.id for each in sorted(holders)))}",),
            "for those that you have revoked since then",
        )


def admin_kubeconfigs(data: Comparison) -> Iterator[Loss]:
    """No data and no kubeconfig shows a revocation, but the latest data is missing."""
    is_bound = data.restored.value(revocations.ADMINISTRATORS)
    if is_bound and not data.is_complete and not revocations.replaces_administrators(data):
        yield Loss(
            "copies of admin.conf from when the data was saved are valid; once they are revoked, "
            "`kubeboot up` issues a new one",
            (administrators.REVOKE,),
            "if you have revoked them since then",
        )


def load_balancer_tokens(data: Comparison) -> Iterator[Loss]:
    """A token is valid while its ServiceAccount has the UID that the token names."""

    def uid(state: State) -> Iterable[bytes]:
        account = state.objects(f"serviceaccounts/{KUBE_SYSTEM}/").get(LOAD_BALANCER)
        return (field(account, 1, 5),) if account else ()

    if data.doubtful(uid):
        yield Loss(
            "after the restore, the load balancers' tokens from when the data was saved are valid; once "
            "they are revoked, wait 15 seconds, and run `kubeboot up` to give the load balancers new ones",
            (REVOKE_LOAD_BALANCERS,),
            "if you have revoked them since then",
        )


def removed_machines(data: Comparison) -> Iterator[Loss]:
    """Name the Nodes that return without a policy, unless the latest data has them too."""
    nodes = {name for names, _ in data.returning(lambda state: state.stored.nodes) for name in names}
    blocked = revocations.blocked(data.restored) | revocations.blocked(data.current)
    if names := sorted(nodes - blocked - data.kept_nodes):
        yield Loss(
            f"after the restore, no policy blocks the kubelets of these machines: {shortened(names, 10)}",
            tuple(f"sudo kubeboot node remove {arg(member_names.of_node(name))} --force" for name in names),
            "for those that you have removed since the data was saved",
        )


def retired_keys(data: Comparison) -> Iterator[Loss]:
    """An unfinished rotation comes first, because no other can start before its end."""
    rotation = Rotation.read(data.restored.api)
    unfinished = rotation.subject if rotation and not rotation.finished else ""
    subjects = sorted(data.keys, key=lambda subject: subject != unfinished)
    commands = {subject: f"kubeboot certs rotate-ca {arg(subject)}" for subject in subjects}
    for subject in filter(data.keys.get, subjects):
        text = f"the saved data precedes the rotation of {subject}, so its retired key returns"
        yield Loss(text, (commands.pop(subject),))
    if commands:
        yield Loss(
            f"the restore brings back these CAs and keys as they were saved: {', '.join(commands)}",
            tuple(commands.values()),
            "for those that you have rotated since then",
        )


def published_authorities(data: Comparison) -> Iterator[Loss]:
    """API servers only add their CAs to this ConfigMap, but they recreate it if it is missing."""
    published, trusted = (
        set(personal_access.parse_certificates(each.decode(errors="replace")))
        for each in (data.restored.stored.authorities, data.authorities)
    )
    if trusted and published - trusted:
        yield Loss(
            "the saved data precedes the rotation of a CA, so aggregated API servers trust the retired CA",
            (f"kubectl -n {KUBE_SYSTEM} delete configmap {stored_objects.TRUSTED_AUTHORITIES}",),
        )
