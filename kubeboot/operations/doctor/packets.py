"""Sends packets of the pod network's full MTU to every other Node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from kubeboot.components.kubelet import serving
from kubeboot.config.rules.networking import MIN_IPV6_MTU
from kubeboot.host.api import HostView
from kubeboot.host.datagrams import SendsDatagrams
from kubeboot.operations.doctor import network, probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.doctor.peers import Peer, find_peers, names, unreachable
from kubeboot.preflight.model import Finding

_SMALL = 100
_PARALLEL = 64
_SIZES_PER_ROUND = 32


def full_size_packets(context: DoctorContext) -> Iterable[Finding]:
    """Report Nodes that receive no packets through the pod network, or only small ones."""
    host = context.host
    if network.backend(context) is None or not isinstance(host, SendsDatagrams):
        return
    peers = tuple(find_peers(context))
    try:
        failed = _without_reply(host, peers)
    except PermissionError:
        yield _unchecked("this user may not send ICMP echo requests", "sudo kubeboot doctor")
        return
    silent = _without_reply(host, failed, _SMALL)
    if limited := [peer for peer in failed if peer not in silent]:
        yield from _too_large(host, limited)
    with ThreadPoolExecutor(_PARALLEL) as pool:
        connects = dict(zip(silent, pool.map(lambda peer: _connects(host, peer), silent), strict=True))
    if lost := [peer for peer in silent if not connects[peer]]:
        yield unreachable(context, lost)
    if filtered := [peer for peer in silent if connects[peer]]:
        reason = f"ICMP echo requests get no reply from {names(filtered)}"
        yield _unchecked(reason, f"allow ICMP echo requests there from {context.spec.networking.pod_subnet}")


def _unchecked(reason: str, hint: str) -> Finding:
    return Finding("PacketSize", f"full-size packets cannot be tested: {reason}", hint, "warning")


def _without_reply(host: SendsDatagrams, peers: Sequence[Peer], size: int = 0) -> list[Peer]:
    with ThreadPoolExecutor(_PARALLEL) as pool:
        replies = pool.map(lambda peer: host.ping(peer.address, size or peer.mtu), peers)
        return [peer for peer, has_replied in zip(peers, replies, strict=True) if not has_replied]


def _connects(host: HostView, peer: Peer) -> bool:
    """Return whether TCP packets reach the peer. A refused connection also proves that they do."""
    error = probes.connection_error(host, peer.address, serving.PORT)
    return error is None or isinstance(error, ConnectionRefusedError)


def _too_large(host: SendsDatagrams, peers: Sequence[Peer]) -> Iterator[Finding]:
    size, remaining = peers[0].mtu, peers
    while remaining:
        size = _largest_size(host, remaining[0].address, size)
        remaining = _without_reply(host, remaining[1:], size)
    if size == peers[0].mtu:
        return  # the first packets were lost for another reason
    hint = "correct the MTU of the network between the machines"
    if size >= MIN_IPV6_MTU or not any(":" in peer.address for peer in peers):
        setting = f"networking: {{mtu: {size}}}"
        hint = f"set `{setting}` in FILE and run kubeboot up (or init) --config FILE; or {hint}"
    yield Finding(
        "PacketSize",
        f"packets of the pod network's MTU, {peers[0].mtu} bytes, are lost between this machine and "
        f"{names(peers)}, so large transfers hang; packets of {size} bytes arrive",
        hint,
    )


def _largest_size(host: SendsDatagrams, address: str, limit: int) -> int:
    """Each round tries many sizes at once, because a lost packet takes a timeout to notice."""
    largest = _SMALL
    with ThreadPoolExecutor(_PARALLEL) as pool:
        while largest < limit:
            step = (limit - largest) // _SIZES_PER_ROUND + 1
            sizes = range(largest + step, limit + 1, step)
            largest = max(largest, *pool.map(lambda size: size if host.ping(address, size) else 0, sizes))
            limit = min(limit, largest + step - 1)
    return largest
