"""Finds the changes that a restore reverts in the user's own RBAC objects and policies."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.base.protobuf import field, repeated_field
from kubeboot.base.quoting import arg
from kubeboot.cluster.protections.state import Comparison, Loss, State
from kubeboot.components.cluster import default_rbac
from kubeboot.kube.bootstrap.rbac import ADMINISTRATORS
from kubeboot.kube.objects import personal_access
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import addon_records

_ENFORCE = "pod-security.kubernetes.io/enforce"
_MANAGED_NAMES = ("kubeboot:", "kubeboot-", "system:", "kube-network-policies", ADMINISTRATORS)
_MANAGED_LABELS = frozenset({addon_records.LABEL, default_rbac.LABEL})


@dataclasses.dataclass(frozen=True)
class Objects:
    """The objects of one resource, which grant access, restrict it, or both.

    `fields` are the protobuf fields with their subjects, rules or spec.
    """

    resource: str
    grants: bool = False
    restricts: bool = False
    fields: tuple[int, ...] = (2,)

    def __call__(self, data: Comparison) -> Iterator[Loss]:
        if data.current is None:
            return
        # A namespace that returns or disappears as a whole takes its workloads with it.
        namespaces = data.restored.objects("namespaces/").keys() & data.current.objects("namespaces/")
        old, new = (self._read(state, namespaces | {""}) for state in (data.restored, data.current))
        if self.grants and (deleted := sorted(old.keys() - new.keys())):
            text = f"the restore brings back deleted {self.resource}: {shortened(deleted, 10)}"
            yield Loss(text, tuple(map(self._delete, deleted)), "for those that you deleted on purpose")
        reverted = [
            name
            for name, parts in sorted(new.items())
            if (old.get(name) != parts if self.restricts else old.get(name, set()) - parts)
        ]
        if reverted:
            yield Loss(
                f"the restore deletes or reverts these {self.resource}: {', '.join(reverted)}; afterwards, "
                "apply your manifests again with `kubectl apply -f FILE`"
            )

    def _read(self, state: State, namespaces: set[str]) -> dict[str, set[bytes]]:
        return {
            name: {
                part
                for number in self.fields
                for part in repeated_field(message, number)
                if not personal_access.USER.search(part.decode(errors="replace"))
            }
            for name, message in state.objects(f"{self.resource}/").items()
            if name.rpartition("/")[0] in namespaces
            and not name.rpartition("/")[2].startswith(_MANAGED_NAMES)
            and _MANAGED_LABELS.isdisjoint(_labels(message))
        }

    def _delete(self, full_name: str) -> str:
        namespace, _, name = full_name.rpartition("/")
        scope = f" -n {arg(namespace)}" if namespace else ""
        return f"kubectl{scope} delete {arg(self.resource + '/' + name)}"


def pod_security(data: Comparison) -> Iterator[Loss]:
    """Compare the enforced levels. Without a label, a namespace has its profile's level."""
    restored = data.restored.objects("namespaces/")
    order = ("privileged", None, "baseline", "restricted")
    labels = {}
    for name, message in sorted(data.current.objects("namespaces/").items() if data.current else ()):
        old, new = (_labels(each).get(_ENFORCE) for each in (restored.get(name, message), message))
        if old in order and new in order[order.index(old) + 1 :]:
            labels[name] = f"{_ENFORCE}={new}" if new else f"{_ENFORCE}-"
    if labels:
        yield Loss(
            f"the restore lowers the Pod Security level of these namespaces: {shortened(labels, 10)}",
            tuple(
                f"kubectl label --overwrite namespace {arg(name, label)}" for name, label in labels.items()
            ),
        )


def _labels(message: bytes) -> dict[str, str]:
    entries = repeated_field(field(message, 1), 11)
    return {field(each, 1).decode(): field(each, 2).decode() for each in entries}
