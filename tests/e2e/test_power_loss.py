"""Cut and restore power to the whole site or to one machine, at a random moment during an operation.

Afterwards, no acknowledged write may be lost, and repeating the command must finish the operation. doctor
must report the machine that is off, whatever is broken afterwards, and nothing once the cluster is healthy.

    tests/run --chaos -k power_goes                        # all twenty
    tests/run --chaos -k 'power_goes and snapshot-site'
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable

import pytest
from lablib import build

from tests.bench import failover_events
from tests.bench.failover_cluster import Cluster
from tests.e2e.support import power_cuts
from tests.e2e.support.harness import Lab, repeatedly
from tests.e2e.support.power_cuts import (
    ENDS,
    WORKS,
    Work,
)
from tests.e2e.support.upgrading import make_old_cluster
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.machines(control_planes=3, workers=1)]

TIMES = 2


@pytest.fixture(scope="module")
def cluster(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """Create a cluster, of the previous minor version if the bundle has it, so that it can be upgraded."""
    if build.bundle_path(since="1.36").exists():
        make_old_cluster(lab, tmp_path_factory.mktemp("config"))
    else:
        kubeboot(lab, "up")
    return Cluster.of(lab.name, tuple(machine.name for machine in lab.machines))


@pytest.mark.parametrize("number", range(TIMES))
@pytest.mark.parametrize("where", ["site", "machine"])
@pytest.mark.parametrize("begin", WORKS, ids=lambda begin: begin.__name__)
def test_power_goes(
    lab: Lab,
    cluster: Cluster,
    seed: int,
    tally: Callable[[int, int], None],
    begin: Callable[[Lab, random.Random], Work],
    where: str,
    number: int,
) -> None:
    power_cuts.rest(cluster)
    draw = random.Random(f"{seed} {begin.__name__} {where} {number}")  # noqa: S311
    work = begin(lab, draw)
    names = cluster.members if where == "site" else (work.machine,)
    moment = draw.uniform(0, work.seconds)
    print(f"KUBEBOOT_SEED={seed}: {work}; after {moment:.1f} s there is no power for {', '.join(names)}")
    newest = {max(saved) for name in cluster.control_planes if (saved := power_cuts.snapshots(lab[name]))}
    problems: list[str] = []

    def outage() -> None:
        with power_cuts.doing(lab, work) as running:
            time.sleep(moment)
            power_cuts.together(lambda name: failover_events.power_off(cluster.machine(name)), names)
            if where == "machine":
                problems.extend(power_cuts.errs_about_missing(lab, cluster, work.machine))
            power_cuts.together(lambda name: power_cuts.power_on(lab, cluster, name), names)
            running.wait(ENDS)
        problems.extend(power_cuts.conceals(lab, cluster))
        if work.command:
            power_cuts.again(lab, work)

    writer, acknowledged = cluster.api(cluster.control_planes[0]), set[str]()
    with repeatedly(lambda: power_cuts.write(writer, acknowledged), 0.1):
        outage()
    problems += [f"{name} was acknowledged and is lost" for name in acknowledged - power_cuts.stored(writer)]
    kept = {saved for name in cluster.control_planes for saved in power_cuts.snapshots(lab[name])}
    problems += [f"the snapshot {saved} is lost or damaged" for saved in newest - kept]
    power_cuts.rest(cluster)
    found = [(machine.name, said) for machine in lab.machines for said in power_cuts.errors(machine)]
    problems += [f"the cluster is whole, and doctor on {name} says {said}" for name, said in found]
    tally(not problems, 1)
    assert problems == []
