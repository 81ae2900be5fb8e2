"""Time an upgrade across three minor versions against an earlier kubeboot that drains for each one.

The cluster has one control plane and four workers, which run a Deployment with a PodDisruptionBudget. The
benchmark requires `vagrant/lab build --since 1.34`.
"""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.config import versions
from tests.bench import fleet_lab, machines, versus
from tests.bench.upgrade_main import KUBECTL, lacking
from tests.bench.versus import Contest, Sample
from tests.e2e.support import earlier
from tests.e2e.support.traffic import WEB

WORKERS = 4
OLD, *WAY = (versions.RELEASES[minor].version for minor in (34, 35, 36, 37))
CONFIG = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {OLD}\n"


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if the current kubeboot meets the limit."""
    return versus.main(CONTEST, argv)


def sample(name: str) -> Sample:
    """Create a cluster with the named kubeboot, and time its upgrade.

    The earlier kubeboot is given each version explicitly, because it pins different patch releases.
    """
    is_ours = name == CONTEST.ours
    tree = machines.TOP if is_ours else earlier.source(name)
    with machines.booted(WORKERS, f"minors-{name}") as lab:

        def upgrade() -> None:
            for version in WAY[-1:] if is_ours else WAY:
                fleet_lab.kubeboot(lab["cp-1"].lab, "upgrade", "apply", version, tree=tree)

        fleet_lab.kubeboot(lab["cp-1"].lab, "up", "--config", "-", stdin=CONFIG, tree=tree)
        lab["cp-1"].run(*KUBECTL, "apply", "-f", "-", stdin=WEB.encode())
        lab["cp-1"].run(*KUBECTL, "rollout", "status", "deployment/web", "--timeout=120s")
        return versus.timed(upgrade, lambda: lacking(lab), "the new version on every Node")


CONTEST = Contest(
    prog="tests/bench/minors",
    about=__doc__,
    what=f"1+{WORKERS} from {OLD} to {WAY[-1]}",
    ways=(earlier.BEFORE_NEW_PINS, "kubeboot"),
    ours="kubeboot",
    bar=0.6,
    sample=sample,
)
