"""A control plane and four workers cross three minors: by this kubeboot, and by one that drains in each.

It needs `vagrant/lab build --since 1.34`. The workers run a Deployment with a PodDisruptionBudget.
"""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.config import versions
from tests.bench import machines, versus
from tests.bench.upgrade_main import KUBECTL, kubeboot, lacking
from tests.bench.versus import Contest, Sample
from tests.e2e import earlier
from tests.e2e.test_upgrade import WEB

WORKERS = 4
OLD, *WAY = (versions.RELEASES[minor].version for minor in (34, 35, 36, 37))
CONFIG = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {OLD}\n"


def main(argv: Sequence[str]) -> int:
    """0 when this kubeboot holds the bar."""
    return versus.main(CONTEST, argv)


def sample(name: str) -> Sample:
    """Each upgrades a cluster of its own. The earlier one is told each version: it pins other patches."""
    is_ours = name == CONTEST.ours
    tree = machines.TOP if is_ours else earlier.source(name)
    with machines.booted(WORKERS, f"minors-{name}") as lab:

        def upgrade() -> None:
            for version in WAY[-1:] if is_ours else WAY:
                kubeboot(lab, "upgrade", "apply", version, tree=tree)

        kubeboot(lab, "up", "--config", "-", stdin=CONFIG, tree=tree)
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
