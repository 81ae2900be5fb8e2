"""Finds the access that a restore must not bring back, and the changes of etcd that withdraw it again.

That is what `access revoke`, `node remove`, and the deletion of a token or of the administrators' binding
have withdrawn. The newer data is the only record of these, so the absence of an object there counts as one.
"""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.base.protobuf import field, repeated_field
from kubeboot.cluster.protections.state import Comparison, State
from kubeboot.components.etcd.withdrawals import Withdrawals
from kubeboot.engine.events import Notice
from kubeboot.kube.bootstrap import administrators, rbac, removed_nodes
from kubeboot.kube.etcd import stored_objects
from kubeboot.kube.objects import personal_access
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.personal_access import Holder

_Changes = Iterator[tuple[str, bytes | None]]
"""The keys, without the prefix, and their wanted values. None deletes a key."""

ADMINISTRATORS = f"clusterrolebindings/{rbac.ADMINISTRATORS}"
_POLICY_BINDINGS = "validatingadmissionpolicybindings/"


def find(data: Comparison) -> Withdrawals:
    """Return the changes for the restored data."""
    restored, current = data.restored, data.current
    wanted = dict((*_tokens(data), *_administrators(data)))
    if current is not None:
        wanted |= (
            *_personal_access(restored, current),
            *_policies(data, current),
            *_load_balancers(restored, current),
        )
    prefix = restored.stored.prefix
    values = {prefix + key: (restored.value(key), value) for key, value in wanted.items()}
    return Withdrawals(
        prefix,
        {key: (saved, value) for key, (saved, value) in values.items() if saved != value},
        frozenset(removed_machines(data) - (current.stored.nodes.keys() if current else set())),
        _kept_group(data) or "",
    )


def notices(data: Comparison) -> Iterator[Notice]:
    """Say what stays withdrawn, and what the user may have to create again."""
    tokens = sorted(name for name, token in data.restored.tokens.items() if not token or token.usages)
    if data.current is None and tokens:
        yield Notice(
            "warning",
            f"the restore deletes these bootstrap tokens, because they may have been deleted since the data "
            f"was saved: {shortened(tokens, 10)}; `kubeboot token create` creates those that you still need",
        )
    changed = {key.removeprefix(stored_objects.TOKENS) for key, value in _tokens(data) if value is None}
    deleted = [name for name in tokens if data.current and name in changed]
    holders = _revoked(data.restored, data.current) if data.current else ()
    nodes = sorted(removed_machines(data))
    withdrawn = (
        personal_access.describe(holders) if holders else "",
        f"the bootstrap tokens {shortened(deleted, 10)}" if deleted else "",
        f"the removed machines {shortened(nodes, 10)}" if nodes else "",
        "earlier copies of admin.conf" if replaces_administrators(data) else "",
    )
    for each in filter(None, withdrawn):
        yield Notice("info", f"{each} have lost their access since the data was saved, and do not regain it")


def _tokens(data: Comparison) -> _Changes:
    """Only what the newer data has stays. Its copy replaces a token that cannot be compared."""
    restored, current = data.restored, data.current or State(stored_objects.StoredCluster())
    for name in restored.objects(stored_objects.TOKENS):
        key, old, new = stored_objects.TOKENS + name, restored.tokens.get(name), current.tokens.get(name)
        if not (old and new):
            yield key, current.value(key)
        elif old.token != new.token:
            yield key, None
    uploads = {
        each.message(stored_objects.UPLOAD) or each.value(stored_objects.UPLOAD)
        for each in (restored, current)
    }
    if len(uploads) > 1:
        yield stored_objects.UPLOAD, None


def _revoked(restored: State, current: State) -> frozenset[Holder]:
    return restored.stored.holders - current.stored.holders


def _personal_access(restored: State, current: State) -> _Changes:
    """Do what `personal_access.revoke` does. The newer binding replaces one that is encrypted."""
    revoked = {holder.user.encode() for holder in _revoked(restored, current)}
    for resource in ("clusterrolebindings/", "rolebindings/") if revoked else ():
        for name, binding in restored.objects(resource).items():
            key, subjects = resource + name, list(repeated_field(binding, 2))
            others = [each for each in subjects if field(each, 3) not in revoked]
            is_own, newer = name.rpartition("/")[2].encode() in revoked, current.message(key)
            saved = restored.value(key) or b""
            if is_own and binding and not others:
                yield key, None
            elif not binding:
                yield key, current.value(key) or (None if is_own else saved)
            elif others != subjects:
                is_same = list(repeated_field(newer, 2)) == others and field(newer, 3) == field(binding, 3)
                is_copied = stored_objects.encryption_key(saved) or (newer and is_same)
                yield key, current.value(key) if is_copied else stored_objects.with_subjects(saved, others)


def blocked(state: State | None) -> set[str]:
    """Return the Nodes whose kubelets an enforced policy refuses."""
    starts = (each + removed_nodes.PREFIX for each in (stored_objects.POLICIES, _POLICY_BINDINGS))
    return set.intersection(*(set(state.objects(start)) for start in starts)) if state else set()


def removed_machines(data: Comparison) -> set[str]:
    """Return the Nodes that were removed since the data was saved, also if they joined after that."""
    return blocked(data.current) - blocked(data.restored) - data.kept_nodes


def _policies(data: Comparison, current: State) -> _Changes:
    """The policy comes first, because the garbage collector deletes objects without their owner."""
    for node in sorted(removed_machines(data)):
        for resource in (stored_objects.POLICIES, _POLICY_BINDINGS, "clusterroles/", "clusterrolebindings/"):
            key = f"{resource}{removed_nodes.PREFIX}{node}"
            yield key, current.value(key)


def _load_balancers(restored: State, current: State) -> _Changes:
    """Valid tokens name the UID of the ServiceAccount, and the ConfigMap records removals."""
    account = f"serviceaccounts/{rbac.KUBE_SYSTEM}/{rbac.LOAD_BALANCER}"
    record = f"configmaps/{rbac.KUBE_SYSTEM}/{rbac.LOAD_BALANCERS}"
    if restored.value(account):
        yield account, current.value(account)
    if newer := current.value(record):
        yield record, newer


def _record(state: State) -> administrators.Record:
    subjects = repeated_field(state.message(ADMINISTRATORS), 2)
    bound = tuple(field(each, 3).decode() for each in subjects if field(each, 1) == b"Group")
    return administrators.Record(bound, state.stored.annotations.get(administrators.ANNOTATION, ""))


def _kept_group(data: Comparison) -> str | None:
    return _record(data.current or data.restored).choose(data.administrators)


def _administrators(data: Comparison) -> _Changes:
    """Without a copy of the right binding, there is none until the API server accepts a new one."""
    latest, group = data.current or data.restored, _kept_group(data)
    is_unreadable = latest.value(ADMINISTRATORS) and not latest.message(ADMINISTRATORS)
    if group not in _record(data.restored).bound:
        is_right = is_unreadable or group in _record(latest).bound
        yield ADMINISTRATORS, latest.value(ADMINISTRATORS) if is_right else None


def replaces_administrators(data: Comparison) -> bool:
    """Return whether the restored data binds a group that has been revoked."""
    bound = _record(data.restored).bound
    return bool(bound) and _kept_group(data) not in bound
