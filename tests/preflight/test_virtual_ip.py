"""Only a fresh reply proves that the virtual IP is in use."""

from __future__ import annotations

import subprocess
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.config.spec import ClusterSpec, LoadBalancer, VirtualIp
from kubeboot.host import neighbours
from kubeboot.plans import node_settings
from kubeboot.preflight import load_balancer
from kubeboot.preflight.model import PreflightContext
from tests.preflight.seeds import FIT, fit

ADDRESS, MAC = "192.0.2.100", "02:00:00:00:00:09"


@pytest.mark.parametrize(
    ("replies", "levels"),
    [
        ([False], []),
        ([None, False], []),
        ([True], ["error"]),
        ([None, True], ["error"]),
        ([None, None], ["warning"]),
    ],
)
def test_an_entry_in_the_arp_table_is_probed(replies: list[bool | None], levels: list[str]) -> None:
    host, spec = fit(), ClusterSpec(load_balancer=LoadBalancer(virtual_ip=VirtualIp(address=ADDRESS)))
    host.write("/proc/net/arp", f"IP\n{ADDRESS} 0x1 0x2 {MAC} * eth0\n".encode())
    context = PreflightContext(spec, node_settings.derive(spec, FIT, "control_plane"), FIT, host)
    with (
        mock.patch.object(host, "dial", side_effect=TimeoutError),
        mock.patch.object(host, "neighbour_replies", side_effect=replies),
    ):
        assert [finding.level for finding in load_balancer.virtual_taken(context)] == levels


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    ("states", "result"),
    [
        (["1/70/1 probes 1 DELAY", "6/75/1 probes 1 PROBE", ""], False),
        (["1/70/1 probes 1 DELAY", "5/0/0 probes 1 REACHABLE"], True),
        (["1/20/20 probes 1 REACHABLE", "11/31/0 probes 1 STALE"], None),
        (["0/10/0 probes 1 REACHABLE"] * 3, None),
        (["0/0/0 probes 0 PERMANENT"], None),
    ],
)
def test_the_query_waits_for_the_kernels_probes(
    tmp_path: Path, states: list[str], result: bool | None
) -> None:
    entries = (
        f"lladdr {MAC} ref 1 used {state}" if state else "used 9/79/0 probes 6 FAILED" for state in states
    )
    (tmp_path / "entries").write_text("".join(f"{ADDRESS} dev eth0 {entry}\n" for entry in entries))
    query = neighbours.replies(ADDRESS, 3)
    script = b"ip() { head -n 1 entries; sed -i 1d entries; }; sleep() { :; }\n" + query.stdin
    assert query.parse(subprocess.check_output(query.argv, input=script, cwd=tmp_path)) is result
