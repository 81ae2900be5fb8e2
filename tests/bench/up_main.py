"""Time the setup of three control planes and two workers: `kubeboot up` against local commands."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.bench import failover_cluster, fleet_lab, machines, observe, versus
from tests.bench.machines import Machine
from tests.bench.versus import Contest, Sample

PLANES, WORKERS = 3, 2


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if `up` meets the limit."""
    return versus.main(CONTEST, argv)


def sample(name: str) -> Sample:
    """Time the setup of a cluster on freshly booted, unprepared machines."""
    with machines.booted(WORKERS, f"up-{name}", control_planes=PLANES) as lab:
        return versus.timed(lambda: WAYS[name](lab), lambda: lacking(lab), "every Node")


def up(lab: Mapping[str, Machine]) -> None:
    """Create the cluster with `kubeboot up` from only an inventory."""
    fleet_lab.kubeboot(lab["cp-1"].lab, "up", *failover_cluster.SHARED_DISK)


def local(lab: Mapping[str, Machine]) -> None:
    """Run init on the first machine, then join all other machines in parallel."""
    _, result = failover_cluster.ran(lab["cp-1"], ["kubeboot", "init", "--upload-certs"])
    joins = {
        machine: result["controlPlaneJoinCommand" if machine.name.startswith("cp-") else "joinCommand"]
        for name, machine in lab.items()
        if name != "cp-1"
    }
    with ThreadPoolExecutor(len(joins)) as pool:
        list(
            pool.map(lambda pair: pair[0].run(*pair[1].split(), *failover_cluster.SHARED_DISK), joins.items())
        )


WAYS: dict[str, Callable[[Mapping[str, Machine]], None]] = {"local": local, "up": up}
CONTEST = Contest(
    prog="tests/bench/up",
    about=__doc__,
    what=f"{PLANES}+{WORKERS} Ready",
    ways=("local", "up"),
    ours="up",
    bar=1.3,
    sample=sample,
    more={"controlPlanes": PLANES, "workers": WORKERS},
)


def lacking(lab: Mapping[str, Machine]) -> str | None:
    """Return a message that names the Nodes that are not Ready yet, or None."""
    api = observe.Api(lab["cp-1"])
    asked = {name: api.ask("GET", f"/api/v1/nodes/{name}") for name in lab}
    bad = [n for n, (status, node) in asked.items() if status != 200 or not failover_cluster.is_ready(node)]
    return f"{', '.join(bad)} not Ready" if bad else None
