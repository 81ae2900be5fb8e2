"""Sends packets from a pod's network namespace, without a pod having to be scheduled."""

from __future__ import annotations

import base64

from kubeboot.base import installation
from kubeboot.host.command import NOT_FOUND_STATUS, Query
from kubeboot.host.pod_packets import PodProbe, PodReplies


def send(probe: PodProbe) -> Query[PodReplies]:
    """Run the probe. It needs bash, which is the only tool on every distribution that can send a datagram."""
    script = installation.read(installation.PACKAGE / "host/pod_probe.sh").decode()
    query = "".join(f"\\x{byte:02x}" for byte in probe.query)
    targets = (
        *(f"dns={address}" for address in probe.name_servers),
        *(f"kubelet={address}" for address in probe.kubelets),
        *(("neighbour",) if probe.neighbour else ()),
    )
    arguments = (probe.plugin, probe.config or probe.process, query, f"{probe.seconds:g}", *targets)
    return Query(
        ("sh", "-c", 'exec bash --norc -c "$(cat)" "$0" "$@"', "pod-probe", *arguments),
        _parse,
        if_absent=(PodReplies(obstacle="bash is not installed"),),
        absent_statuses=(NOT_FOUND_STATUS,),
        stdin=script.encode(),
        deadline=60.0 + 2 * probe.seconds,
    )


def _parse(output: bytes) -> PodReplies:
    lines = [line.split() for line in output.decode(errors="replace").splitlines()]

    def rows(kind: str) -> list[list[str]]:
        return [words[1:] for words in lines if words[:1] == [kind]]

    return PodReplies(
        sources=tuple(address for (address,) in rows("source")),
        answers={address: base64.b64decode(reply) for address, reply in rows("dns")},
        kubelets=tuple(address for (address,) in rows("kubelet")),
        neighbours=tuple(address for (address,) in rows("neighbour")),
        obstacle="".join(map(" ".join, rows("unable"))),
    )
