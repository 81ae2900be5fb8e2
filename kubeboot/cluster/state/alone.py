"""The verdict as far as one machine can know the facts. The other members are unread, and may be running."""

from __future__ import annotations

import contextlib
import dataclasses
import functools

from kubeboot.base import errors, unknown, waiting
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.state import advice, holding, key_advice, own_keys
from kubeboot.cluster.state import verdict as verdicts
from kubeboot.cluster.state.holding import ETCD, Holding, Listed, Past, Program
from kubeboot.cluster.state.key_usage import Usage
from kubeboot.cluster.state.verdict import Evidence, State, Verdict
from kubeboot.components.etcd.data import MissingData
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.node import Role
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts
from kubeboot.kube.etcd import etcd_api, etcd_client


def decide(host: HostView, facts: Facts, role: Role = "control_plane") -> Verdict:
    """Read this machine. Raise if starting it would bring back a dropped member, or need a new shared key."""
    own = holding.read(host, facts, Listed(name=host.name, role=role))
    verdict = judge(own, own_keys.read_usage(host, own))
    if own.data and own.programs[ETCD] is not Program.RUNNING:
        if verdict.dropped:
            raise _dropped("the data on this machine shows that its etcd member was removed")
        for address in sorted(own.data.others):
            if unknown.attempt(functools.partial(_has_dropped, host, address, own.data.id)) is True:
                raise _dropped(f"the etcd cluster at {address} no longer has this machine's member")
    if refusal := key_advice.on_one_machine(verdict.keys):
        raise refusal
    if verdict.keys.missing:
        error = advice.missing_keys(verdict.keys.missing)
        error.hint = f"`kubeboot up` copies them from another machine; without one, {error.hint}"
        raise error
    return verdict


def judge(own: Holding, usage: Usage | None = None) -> Verdict:
    """Return the verdict on one machine. Nobody has tried to read the others, so no quorum is lost."""
    verdict = verdicts.decide(Evidence((own,), usage=usage or Usage()))
    return dataclasses.replace(verdict, state=State.STOPPED) if verdict.state is State.NO_QUORUM else verdict


def _has_dropped(host: HostView, address: str, member_id: str) -> bool:
    """Return whether the member at this address leads or follows a cluster without the given one."""
    etcd = cluster_access.connect_etcd(cluster_access.read_etcd_credentials(host), (address,))
    with contextlib.closing(etcd), waiting.probing():
        is_current = etcd_api.knows_leader(etcd.status(*etcd_client.client_urls((address,))))
        return is_current and all(each.id != member_id for each in etcd.stored_members())


def _dropped(cause: str) -> errors.Occupied:
    """Only a comparison with the other machines shows whether the data may be discarded."""
    return errors.Occupied(
        f"{cause}, so that is not started{advice.UNCHANGED}",
        hint="`kubeboot up --config FILE` compares all machines' data, and says how to continue",
        reason="KB_ETCD_REMOVED",
    )


def find_lost_data(own: Holding) -> MissingData | None:
    """Describe the data that this machine's member has lost. It must never found another cluster."""
    is_lost = own.past is Past.SERVED and not (own.external or own.data)
    return own.missing or (MissingData(own.data_dir) if is_lost else None)


def explain_loss(verdict: Verdict, host: HostView, lost: MissingData) -> errors.KubebootError:
    """Return the error for lost data. It has the advice of `up` if no other machine can have the data."""
    (own,) = verdict.evidence.read
    servers = {address for address, _ in haproxy.read_api_servers(host)}
    is_only = bool(own.settings and own.settings.single) or bool(servers and servers <= {*own.addresses})
    named = dataclasses.replace(own, name=own.node_name or own.name)  # It may differ from the host name.
    refusal = advice.refusal(judge(named)) if is_only and lost.is_replaceable else None
    return errors.PreflightFailed(
        lost.message, hint=refusal.hint if refusal else lost.hint, reason=lost.reason
    )
