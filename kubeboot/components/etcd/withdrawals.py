"""The step that withdraws access in restored data again. `cluster/protections/revocations.py` finds what."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import ClassVar

from kubeboot.engine.step import Check, Drift, Later, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.etcd import stored_objects
from kubeboot.kube.etcd.etcd_api import EtcdView, NoEtcdMember

STEP = "restore/withdrawals"


@dataclasses.dataclass(frozen=True)
class Withdrawals:
    """The changes that keep access withdrawn after a restore."""

    prefix: str = ""
    values: Mapping[str, tuple[bytes | None, bytes | None]] = dataclasses.field(
        default_factory=dict, repr=False
    )
    """The saved and the wanted value by etcd key. None stands for no value."""
    nodes: frozenset[str] = frozenset()
    """The removed Nodes. Their pods go too, because a kubelet may read the Secrets of its pods."""
    administrators: str = ""
    """The administrators' group that stays in force, if it is known and was not revoked."""

    def pending(self, etcd: EtcdView) -> dict[str, bytes | None]:
        """Return the values to write. One that was written since the restore is newer than the withdrawal."""
        values = {
            key: wanted
            for key, (saved, wanted) in self.values.items()
            if etcd.read_values(key).get(key) == saved
        }
        if self.nodes:
            nodes, pods = (etcd.read_values(self.prefix + each) for each in (stored_objects.NODES, "pods/"))
            values |= {key: None for key in nodes if key.rpartition("/")[2] in self.nodes}
            values |= {key: None for key, pod in pods.items() if stored_objects.node_of(pod) in self.nodes}
        return values


class RepeatWithdrawals(Step):
    """etcd has the changes. They are written directly, so that they can precede the API server's start."""

    converges: ClassVar[bool] = False  # With a dedicated etcd, the scheduler may still use a removed Node.
    withdrawals: Withdrawals
    sign: str = ""
    """A path that exists only during the restore, if etcd also responds before it."""

    def check(self, view: View, values: Values) -> Check:
        if self.sign and view.host.stat(self.sign) is None:
            return Later("the restored data")
        try:
            count = len(self.withdrawals.pending(view.etcd))
        except NoEtcdMember:
            return Later("etcd")
        return Drift(f"change {count} restored objects that grant access", "change") if count else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.etcd.write_values(self.withdrawals.pending(target.etcd))


def steps(
    host: str, withdrawals: Withdrawals, requires: Iterable[StepRef], sign: str = ""
) -> tuple[Step, ...]:
    """Return the step, if it has something to do. etcd must serve the restored data after `requires`."""
    step = RepeatWithdrawals(
        id=STEP,
        title="Withdraw the access that must not return",
        on=host,
        requires=frozenset(requires),
        withdrawals=withdrawals,
        sign=sign,
    )
    return (step,) if withdrawals.values or withdrawals.nodes else ()
