"""Finds the tokens, kubeconfigs, machines and keys to which a restore gives access again."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.actions.protections.state import Comparison, Loss, State
from kubeboot.kube.bootstrap import removed_nodes, uploaded_certs
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM, LOAD_BALANCER, REVOKE_LOAD_BALANCERS
from kubeboot.kube.etcd import stored_objects
from kubeboot.kube.objects import personal_access
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.protobuf import field


def bootstrap_tokens(data: Comparison) -> Iterator[Loss]:
    """Compare the whole tokens, because a deleted token's ID can be used again."""

    def usable(state: State) -> Iterable[tuple[str, str]]:
        tokens = state.tokens.items()
        return ((name, each.token.secret if each else "") for name, each in tokens if not each or each.usages)

    def describe(name: str) -> str:
        token = data.restored.tokens[name]
        if token is None:
            return f"{name} (unless it has expired)"
        return f"{name} (until {token.expires:%Y-%m-%d %H:%M %Z})" if token.expires else f"{name} (no expiry)"

    for tokens, is_certain in data.returning(usable):
        ids = sorted(name for name, _ in tokens)
        yield Loss(
            f"after the restore, machines can join with these {'deleted ' if is_certain else ''}bootstrap "
            f"tokens: {shortened(map(describe, ids), 10)}",
            (f"kubeboot token delete {' '.join(ids)}",),
            "" if is_certain else "unless you still use them",
        )


def uploaded_certificates(data: Comparison) -> Iterator[Loss]:
    """The Secret ends with the token that owns it."""
    tokens = data.restored.tokens
    owners = sorted(name for name, each in tokens.items() if each and not each.usages)
    command = f"kubeboot token delete {' '.join(owners)}"
    if None in tokens.values():
        command = f"kubectl -n {KUBE_SYSTEM} delete secret {uploaded_certs.NAME} --ignore-not-found"
    elif not owners:
        return

    def upload(state: State) -> Iterable[bytes]:
        value = state.stored.protections.get(state.stored.prefix + stored_objects.UPLOAD)
        return (value,) if value else ()

    for _, is_certain in data.returning(upload):
        yield Loss(
            f"the restore brings back uploaded certificates (Secret {uploaded_certs.NAME}), so their "
            "certificate key reveals the CA keys until they expire",
            (command,),
            "" if is_certain else "unless you still use that key",
        )


def personal_kubeconfigs(data: Comparison) -> Iterator[Loss]:
    """Name each kubeconfig by its ID, because the same person may have another."""
    for holders, is_certain in data.returning(lambda state: state.stored.holders):
        yield Loss(
            f"the restore brings revoked access back: {personal_access.describe(holders)} get the rights "
            "that they had when the data was saved",
            (f"kubeboot access revoke {' '.join(each.id for each in sorted(holders))}",),
            "" if is_certain else "for those that you have revoked since then",
        )


def load_balancer_tokens(data: Comparison) -> Iterator[Loss]:
    """A token is valid while its ServiceAccount has the UID that the token names."""

    def uid(state: State) -> Iterable[bytes]:
        account = state.objects(f"serviceaccounts/{KUBE_SYSTEM}/").get(LOAD_BALANCER)
        return (field(account, 1, 5),) if account else ()

    for _, is_certain in data.returning(uid):
        yield Loss(
            "after the restore, the load balancers' tokens from when the data was saved are valid; once "
            "they are revoked, wait 15 seconds, and run `kubeboot up` to give the load balancers new ones",
            (REVOKE_LOAD_BALANCERS,),
            "" if is_certain else "if you have revoked them since then",
        )


def removed_machines(data: Comparison) -> Iterator[Loss]:
    """A machine that joined after the data was saved has no Node in it, but also loses its policy."""

    def blocked(state: State | None) -> set[str]:
        return set(state.objects(stored_objects.POLICIES + removed_nodes.PREFIX) if state else ())

    nodes = {is_certain: names for names, is_certain in data.returning(lambda state: state.stored.nodes)}
    removed = nodes.get(True, set()) | blocked(data.current)
    for found, is_certain in ((removed, True), (nodes.get(False, set()) - removed, False)):
        if names := sorted(found - blocked(data.restored) - data.kept_nodes):
            yield Loss(
                f"after the restore, no policy blocks the kubelets of these "
                f"{'removed ' if is_certain else ''}machines: {shortened(names, 10)}",
                tuple(f"sudo kubeboot node remove {name} --force" for name in names),
                "" if is_certain else "for those that you have removed since the data was saved",
            )


def retired_keys(data: Comparison) -> Iterator[Loss]:
    """An unfinished rotation comes first, because no other can start before its end."""
    rotation = Rotation.read(data.restored.api)
    unfinished = rotation.subject if rotation and not rotation.finished else ""
    subjects = sorted(data.keys, key=lambda subject: subject != unfinished)
    commands = {subject: f"kubeboot certs rotate-ca {subject}" for subject in subjects}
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
