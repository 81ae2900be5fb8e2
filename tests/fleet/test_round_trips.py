"""Limits the sequential round trips of the commands that read a cluster from a workstation.

The numbers include the SSH login, which takes seven. A failure lists each exchange with its caller:
`batch_reads.prefetch` and `read_only.ahead` let independent reads share a round trip.
"""

from __future__ import annotations

import functools

import pytest

from tests.fakes.datacentre import distance
from tests.fakes.datacentre.centre import DataCentre

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SMALL = "cp-1 w-1"
MORE_WORKERS = "cp-1 w-1 w-2 w-3 w-4"
COMMANDS = {
    "status": (19, "kube-apiserver-cp-1"),
    "plan": (34, "cp-1  unchanged"),
    "doctor": (39, "examined over SSH: cp-1"),
    "verify": (46, "removing the namespace"),
    "upgrade plan": (27, "nothing to do"),
    "token list": (12, "using the control plane"),
    "addon list": (12, "metrics"),
    "access list": (14, "no personal kubeconfigs"),
}
"""The limit of each command, and a part of its output that shows that it has done its work."""
STORED_INVENTORY = 14
"""With --from, a command that needs all machines first logs in to one, and reads their list."""


@functools.cache
def _cluster(machines: str) -> tuple[DataCentre, dict[str, str]]:
    centre = DataCentre()
    file = centre.config(machines, clusterName="shop")
    centre.run(f"up --config {file}").require_success()
    centre.run_timers()
    return centre, {"--config": file, "-i": centre.inventory(machines), "--from": centre["cp-1"].address}


@functools.cache
def measure(command: str, machines: str, option: str = "--config") -> distance.Trips:
    centre, values = _cluster(machines)
    trips = distance.measure(centre.fork(), f"{command} {option} {values[option]}")
    assert COMMANDS[command][1] in trips.output
    return trips


def require_no_growth(command: str, fewer: str, more: str) -> None:
    """Two round trips are tolerated, because more concurrent work may open another shell or connection."""
    assert measure(command, more).sequential <= measure(command, fewer).sequential + 2, str(
        measure(command, more)
    )


def test_round_trips_are_limited_and_do_not_grow_with_the_workers() -> None:
    for command, (limit, _) in COMMANDS.items():
        assert distance.LOGIN < measure(command, SMALL).sequential <= limit, str(measure(command, SMALL))
        require_no_growth(command, SMALL, MORE_WORKERS)
    readers = [name for name, argv in measure("doctor", SMALL).commands if "ruleset" in argv]
    assert sorted(readers) == SMALL.split(), "doctor reads each machine's nftables rules once"


@pytest.mark.long
@pytest.mark.parametrize("option", ["-i", "--from"])
@pytest.mark.parametrize("command", COMMANDS)
def test_the_limits_hold_for_other_lists_of_machines(command: str, option: str) -> None:
    reads_list = option == "--from" and command in ("plan", "doctor", "upgrade plan")
    trips = measure(command, SMALL, option)
    assert trips.sequential <= COMMANDS[command][0] + reads_list * STORED_INVENTORY, str(trips)


@pytest.mark.long
@pytest.mark.parametrize("command", COMMANDS)
def test_round_trips_do_not_grow_with_the_control_planes(command: str) -> None:
    require_no_growth(command, "cp-1 cp-2 cp-3 w-1", "cp-1 cp-2 cp-3 cp-4 cp-5 cp-6 w-1")
