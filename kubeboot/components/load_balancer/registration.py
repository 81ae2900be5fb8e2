"""The steps by which a dedicated load balancer, which has no Node, becomes and ceases to be a member."""

from __future__ import annotations

import dataclasses

from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import REVOKE_LOAD_BALANCERS
from kubeboot.kube.records import load_balancers
from kubeboot.kube.records.load_balancers import Entry
from kubeboot.migrations.load_balancers import read_if_permitted
from kubeboot.steps import objects

_VALID_COPIES = (
    "copies of a removed load balancer's token stay valid; if someone else may have one, run "
    f"`{REVOKE_LOAD_BALANCERS}`, wait 15 seconds, and run `kubeboot up`"
)


class Register(objects.ApiStep):
    """The cluster lists this machine at its address. Like a Node, it keeps the name that it joined with."""

    address: str

    def _check(self, view: View) -> Check:
        entries, own = read_if_permitted(view.api), self._entry(view.host)
        if entries is None or any(dataclasses.replace(each, name=own.name) == own for each in entries):
            return Ok()
        return Drift(f"add {own.name} ({own.address}) to the cluster's load balancers")

    def apply(self, target: Target, values: Values) -> None:
        own = self._entry(target.host)
        namesakes = (each for each in load_balancers.read(target.api) if each.name == own.name)
        former = [each for each in namesakes if each.is_removed or each.machine_id == own.machine_id]
        load_balancers.write(target.api, own, former)

    def _entry(self, host: HostView) -> Entry:
        machine_id = (host.read("/etc/machine-id") or b"").decode(errors="replace").strip()
        return Entry(self.on, self.address, machine_id)


class Deregister(Step):
    """The cluster has recorded the removal of a load balancer."""

    entry: Entry

    def check(self, view: View, values: Values) -> Check:
        if any(each.is_removed and each.key == self.entry.key for each in load_balancers.read(view.api)):
            return Ok()
        summary = f"record that {self.entry.name} is not a load balancer of the cluster"
        return Drift(summary, "remove", warning=_VALID_COPIES)

    def apply(self, target: Target, values: Values) -> None:
        load_balancers.write(target.api, dataclasses.replace(self.entry, is_removed=True))


def register_step(node: NodeSettings) -> Step:
    """Return the step that registers the machine. The Role that grants its token also permits this."""
    return Register(
        id="load-balancer/member",
        title=f"Register {node.name} with the cluster",
        on=node.name,
        requires=frozenset({"kubeconfig/load-balancer-token"}),
        address=node.address,
    )


def deregister_step(prefix: str, entry: Entry) -> Step:
    """Return the step that ends a load balancer's membership."""
    title = f"Remove {entry.name} from the cluster's load balancers"
    return Deregister(id=f"{prefix}/load-balancer", title=title, on=CLUSTER, entry=entry)
