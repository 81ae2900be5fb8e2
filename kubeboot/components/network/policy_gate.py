"""The gate that keeps pods with a NetworkPolicy closed while kube-network-policies has no rules for them.

The enforcer judges only addresses that it has read from a pod's status, even with NRI, and deletes its table
when it is terminated. The gate is a script with a table of its own:

* As the IPAM plugin, it holds the address of each selected pod until the enforcer lists it. This also covers
  a boot, after which all pods get new addresses. Other pods do not wait for the enforcer.
* Run by the service in packet_rules.py, it queues the packets of the listed addresses too, so they are
  dropped while no enforcer runs.
"""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import templating
from kubeboot.base.paths import KUBELET_CONF
from kubeboot.components.network import cni_config, network_policies, policy_labels
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, Undecided, View
from kubeboot.engine.undo import RemovePath, RemoveTree, Undo
from kubeboot.engine.values import Values
from kubeboot.host import distributions
from kubeboot.host.api import HostView
from kubeboot.steps import files

NAME = cni_config.GATE
TABLE = ("inet", NAME)
PLUGIN = f"/opt/cni/bin/{NAME}"
"""It stays when the gate is turned off, because the removal of a sandbox runs the plugins that created it."""
STEP = f"{network_policies.PHASE}/gate"
_PLUGIN_STEP = f"{STEP}-plugin"
STATE = f"/run/{NAME}"
UNSETTLED = f"{STATE}/unsettled"
_CONFIG_DIR = "/etc/cni/net.d"
_DISABLE = "set `networkPolicies: {enforced: false}`"


def is_used(spec: ClusterSpec) -> bool:
    """Return whether the cluster's Nodes have the gate."""
    return network_policies.is_used(spec) and spec.network_policies.when_down == "refuse"


def is_closed(host: HostView) -> bool:
    """Return whether the gate stops any pod's new connections while no enforcer runs."""
    if TABLE not in host.nft_tables():
        return False
    return bool((host.read(f"{STATE}/isolated") or b"").strip() or host.listdir(f"{STATE}/held"))


def script(node: str, state: str = STATE) -> str:
    """Return the script for a Node."""
    return templating.template(
        "network-policies/gate.sh.j2",
        node=node,
        kubeconfig=KUBELET_CONF,
        table=TABLE,
        enforcer=network_policies.TABLE,
        queue=network_policies.QUEUE,
        label=policy_labels.LABEL,
        state=state,
    )


class InstallPlugin(files.EnsureFile):
    """The script. Its undo also removes what the script keeps in /run."""

    def undo(self, view: View) -> Sequence[Undo]:
        return (*super().undo(view), RemoveTree(STATE))


def without_plugin(undo_list: tuple[tuple[str, Undo], ...]) -> tuple[tuple[str, Undo], ...]:
    """Return the undos for a machine whose pods keep running, and therefore need the plugin to stop."""
    return tuple((step, undo) for step, undo in undo_list if undo != RemovePath(PLUGIN))


class EnsureGate(Step):
    """The pod network gets its addresses from the plugin exactly if the gate is wanted.

    It is not added on a machine without an enforcer's module, where it would hold the pods for ever.
    """

    kernel_release: str
    is_enforced: bool
    is_wanted: bool
    owns_config: bool
    """The CNI configuration is that of kubeboot's flannel."""

    def check(self, view: View, values: Values) -> Check:
        host = view.host
        has_gate = cni_config.has_gate(host)
        if self.owns_config and has_gate and not self.is_wanted:
            return Drift(f"remove {NAME} from flannel's CNI configuration", "change", no_impact=True)
        if self.is_enforced and network_policies.lacks_module(host, self.kernel_release):
            return Undecided(
                message=f"the kernel has no module {network_policies.MODULE}, so no NetworkPolicy is "
                "enforced for the pods on this machine",
                hint=f"{distributions.modules_hint(host.facts())}; or {_DISABLE}",
            )
        if has_gate or not self.is_wanted:
            return Ok()
        if self.owns_config:
            return Drift(f"add {NAME} to flannel's CNI configuration", "change", no_impact=True)
        return _check_other_network(host)

    def undo(self, view: View) -> Sequence[Undo]:
        """The file in /etc needs none, because a reset removes it."""
        return () if view.host.stat(cni_config.PATH) else files.undo_path(view, cni_config.SAVED)

    def apply(self, target: Target, values: Values) -> None:
        cni_config.write_gate(target.host, self.is_wanted)


def _check_other_network(host: HostView) -> Check:
    """The user's CNI configuration is left alone. Without one, no pod can start."""
    names = (name for name in host.listdir(_CONFIG_DIR) if name.endswith((".conf", ".conflist", ".json")))
    configs = [host.read(f"{_CONFIG_DIR}/{name}") or b"" for name in names]
    if not configs or any(NAME.encode() in config for config in configs):
        return Ok()
    return Undecided(
        message="with this pod network, a NetworkPolicy isolates a new pod only some time after its start",
        hint=f'if it uses host-local, as flannel does, set "ipam": {{"type": "{NAME}"}} in its CNI '
        "configuration; or accept the gap with `networkPolicies: {whenDown: allow}`; "
        f"or, if it enforces policies itself, {_DISABLE}",
    )


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps that install the gate or take it out of use, on machines that run pods."""
    if not node.is_node:
        return ()
    gate = EnsureGate(
        id=STEP,
        title="Make new pods wait for their NetworkPolicies",
        on=node.name,
        requires=frozenset({_PLUGIN_STEP} if is_used(spec) else ()),
        semaphores=cni_config.SEMAPHORES,
        kernel_release=node.kernel_release,
        is_enforced=network_policies.is_used(spec),
        is_wanted=is_used(spec),
        owns_config=spec.networking.traits.uses_bridge,
    )
    if not is_used(spec):
        return (gate,) if gate.is_enforced or gate.owns_config else ()
    plugin = InstallPlugin(
        id=_PLUGIN_STEP,
        title="Install the plugin that holds new pods for their NetworkPolicies",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=PLUGIN,
        data=script(node.name).encode(),
        mode=0o755,
    )
    return (plugin, gate)
