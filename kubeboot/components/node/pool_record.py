"""The file in which a machine remembers its pools. A machine that pools do not affect has none."""

from __future__ import annotations

import dataclasses

from kubeboot.base.paths import POOL_RECORD
from kubeboot.components.control_plane.static_pod import RUNS
from kubeboot.config import pools, stored_pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, CheckOnly, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.steps import files

STEP_ID = "pool/record"


class RemoveRecord(Step):
    """The machine has no record."""

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"remove {POOL_RECORD}", "remove") if view.host.stat(POOL_RECORD) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.remove(POOL_RECORD)


class ReportWithheld(CheckOnly):
    """Names the files and labels that a machine does not get, because it only claims their pools."""

    names: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        return Ok(
            f"left out {', '.join(self.names)}: only a listed machine gets these from its pools; add it with "
            "its pools to `hosts` or your inventory, and run `kubeboot up`"
        )


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps that record the machine's pools, and say what it does not get from them."""
    title = "Look for files and labels that are left out"
    names = (*node.pools.withheld, *(f"the label {key}" for key in node.pools.withheld_labels))
    report = ReportWithheld(id="pool/withheld", title=title, on=node.name, names=names)
    return (*_record_steps(spec, node), *((report,) if names else ()))


def _record_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step that writes or removes the file, if the machine needs or has one."""
    own = {name: spec.pools[name] for name in node.pools.names if name in spec.pools}
    copied = {"control_plane": spec.pools, "etcd": own, "load_balancer": own}.get(node.role, {})
    paths = tuple(file.path for file in node.pools.files)
    placement = pools.as_recorded(dataclasses.replace(spec.placement, kept=paths), node.role)
    has_undo = node.pools.sysctls or node.pools.modules  # Only a record shows that the pools are known.
    if copied or paths or has_undo or placement.claimed or stored_pools.entry(placement):
        step: Step = files.EnsureFile(
            id=STEP_ID,
            title="Record the machine's pools",
            on=node.name,
            path=POOL_RECORD,
            data=stored_pools.Record(placement, copied).encode(),
            mode=0o600,
            secret=True,
            configures=RUNS,
        )
        return (step,)
    step = RemoveRecord(id=STEP_ID, title="Remove the record of the machine's pools", on=node.name)
    return (step,) if node.has_pool_record else ()
