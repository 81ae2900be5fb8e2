"""Keeps a run from using or spreading a shared key that is not the cluster's."""

from __future__ import annotations

from kubeboot.cluster.state import advice, key_advice
from kubeboot.cluster.state.verdict import Verdict
from kubeboot.fleet.discovery.discover import Cluster


def require_usable(found: Verdict, cluster: Cluster | None, *, repairs: bool, rotates: bool) -> None:
    """Raise unless every shared key has a valid copy, which the machines have or the command `repairs`."""
    keys, unread = found.keys, [each.name for each in found.evidence.unread]
    outsiders = {each.name for each, _ in advice.unread_outsiders(found)}
    error = key_advice.refusal(keys, [name for name in unread if name not in outsiders], rotates=rotates)
    if cluster and not error:
        lead = cluster.lead.name
        files = {**cluster.shared_files, **keys.copies.get(lead, {})}
        error = key_advice.retired(cluster.facts.rotation, files, lead, rotates=rotates)
    if error := error or (None if repairs else key_advice.unrepaired(keys)):
        raise error
