"""An nftables table that labels the connections which kube-network-policies has accepted.

The agent lets an established connection pass only if it has a conntrack label. Otherwise it judges each reply
as a new connection, which an ingress policy refuses. Its own labelling fails in two cases:

* A kernel without CONFIG_NETFILTER_NETLINK_GLUE_CT ignores the label in the agent's verdict.
* A connection has no room for a label if it starts while no rule uses labels, as while the agent restarts.

The service in packet_rules.py writes this table.
"""

from __future__ import annotations

from kubeboot.host.api import HostView

TABLE = ("inet", "kubeboot-policy-labels")
LABEL = 28
"""Internal to the agent, like the priorities of its chains. Check both whenever its pin changes."""
PRIORITIES = {"postrouting": 96, "input": 102}
"""Each chain runs directly after the agent's chain in the same hook, so it sees only accepted packets."""


def is_in_effect(host: HostView) -> bool:
    """Return whether the table exists with its rules. `nft flush table` leaves only its chains."""
    if TABLE not in host.nft_tables():
        return False
    chains = {chain.name for chain in host.nft_chains() if (chain.family, chain.table) == TABLE}
    return chains == {rule.chain for rule in host.nft_rules() if (rule.family, rule.table) == TABLE}


def rules() -> str:
    """Return one nft transaction that writes the table.

    It keeps existing chains, because deleting one drops all packets that wait for the agent's verdict.
    """
    table = " ".join(TABLE)
    commands = [f"add table {table}", f"flush table {table}"]
    for hook, priority in PRIORITIES.items():
        commands += (
            f"add chain {table} {hook} {{ type filter hook {hook} priority {priority}; }}",
            f"add rule {table} {hook} ct label set {LABEL}",
        )
    return "; ".join(commands)
