"""The plans for etcd members whose addresses have changed at the same time. `up` corrects the rest later."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.credentials import certificates
from kubeboot.components.etcd import external_etcd, member_wait, moved_members
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.components.etcd.moved_members import Translation
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.pki import profiles
from kubeboot.plans.pause import kubelet_start
from kubeboot.steps import waits

_COMMAND = "up"
_CERTIFICATES = ("etcd-server", "etcd-peer")


def plan_start(
    host: str, member: LocalMember, address: str, translations: Iterable[Translation], link: str = ""
) -> Plan:
    """Start a member at its machine's current address, and wait until it has found a quorum.

    `link`: see `moved_members.translation_steps`.
    """
    signer = certificates.pair_files(certificates.ETCD_AUTHORITY.file)
    manifest = moved_members.EnsureManifestAddress(
        id="moved/manifest",
        title="Configure etcd to listen on this machine's current address",
        on=host,
        requires=frozenset(
            {"moved/stopped", "moved/translation", *(f"moved/{name}" for name in _CERTIFICATES)}
        ),
        former=member.address,
        current=address,
    )
    kubelet = kubelet_start("moved", host, manifest.id)
    steps: tuple[Step, ...] = (
        *(
            moved_members.EnsureAddresses(
                id=f"moved/{row.name}",
                title=f"Add this machine's current address to the certificate {row.name}",
                on=host,
                pair=certificates.pair_files(row.file),
                signer=signer,
                addresses=tuple(dict.fromkeys((member.address, address))),
            )
            for row in profiles.CERTIFICATES
            if row.name in _CERTIFICATES
        ),
        *moved_members.translation_steps(host, address, translations, link),
        moved_members.StopStaticPod(
            id="moved/stopped",
            title="Stop the kubelet and etcd",
            on=host,
            replaced=manifest,
            names=api_server_pause.ETCD,
        ),
        manifest,
        kubelet,
        waits.Await(
            id="moved/quorum",
            title="Wait for the etcd members to reach each other",
            on=host,
            requires=frozenset({manifest.id, kubelet.id}),
            condition=member_wait.MemberReady(member.name, address),
            cost=10.0,
        ),
    )
    return _plan(host, steps)


def plan_record(host: str, urls: Mapping[str, str]) -> Plan:
    """Record the members' peer URLs, given by ID in `urls`. This runs on any machine with a member."""
    step = moved_members.SetPeerUrls(
        id="moved/members", title="Update the etcd member addresses", on=host, urls=tuple(urls.items())
    )
    return _plan(host, (step,))


def plan_translation(host: str, own: str, translations: Iterable[Translation], link: str = "") -> Plan:
    """Replace the address translations with new ones."""
    return _plan(host, moved_members.translation_steps(host, own, translations, link))


def plan_client(host: str, urls: Iterable[str]) -> Plan:
    """Point a control plane's API server to etcd at these URLs."""
    manifest = external_etcd.EnsureEtcdServers(
        id="moved/etcd-servers",
        title="Point the API server to the current etcd addresses",
        on=host,
        requires=frozenset({"moved/stopped"}),
        urls=tuple(urls),
    )
    stopped = moved_members.StopStaticPod(
        id="moved/stopped",
        title="Stop the kubelet and the API server",
        on=host,
        replaced=manifest,
        names=frozenset({api_server_pause.NAME}),
    )
    kubelet = kubelet_start("moved", host, manifest.id)
    return _plan(host, (stopped, manifest, kubelet))


def plan_end(host: str) -> Plan:
    """Remove all address translations."""
    step = moved_members.RemoveTranslation(
        id="moved/end", title="Remove the translation of etcd's former addresses", on=host
    )
    return _plan(host, (step,))


def _plan(host: str, steps: tuple[Step, ...]) -> Plan:
    return Plan(
        _COMMAND, f"{host}: move the etcd members to their current addresses", steps, {host: "control_plane"}
    )
