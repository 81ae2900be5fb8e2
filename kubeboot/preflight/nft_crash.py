"""Checks that the machine's nft can read the kernel's rules. Otherwise it cannot change them either."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.components.network.restricted_ports import TABLE
from kubeboot.host.command import NFT_CRASH_FIX, NftCrashed
from kubeboot.preflight.model import Check, Finding, PreflightContext, on_member


@on_member("report")
def nft(context: PreflightContext) -> Iterable[Finding]:
    if not context.node.is_node:
        return
    try:
        context.host.nft_blocking_rules()
    except NftCrashed as crash:
        effect = (
            f"the table {' '.join(TABLE)} is stale, and blocks Nodes that join or move"
            if TABLE in context.host.nft_tables()
            else "kubeboot cannot maintain this machine's packet rules"
        )
        yield Finding("NftCrash", f"{crash.message}; {effect}", NFT_CRASH_FIX)


CHECKS: tuple[Check, ...] = (nft,)
