"""With a single control plane, an upgrade interrupts the API but not Services.

Pods that tolerate all taints are rescheduled to cordoned Nodes, which must not block a drain. Afterwards
the control plane is lost, and the backup from before the upgrade is restored on the spare machine cp-2.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.kube import KUBECTL, kubectl, versions
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.traffic import in_use
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2, workers=2)]

WORKERS = ("worker-1", "worker-2")
OPERATOR = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  replicas: 3
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: operator, image: docker.io/library/httpd:2.4-alpine, imagePullPolicy: IfNotPresent}]
"""


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("upgrade")


def test_a_service_responds_throughout_the_upgrade(lab: Lab, place: Path) -> None:
    inventory, config = write_inventory(lab, place / "old.json", "cp-1", *WORKERS), place / "old.yaml"
    config.write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {OLD}\n")
    kubeboot(lab, "up", "--config", str(config), inventory=inventory)
    assert set(versions(lab).values()) == {OLD}
    lab["cp-1"].run(*KUBECTL, "apply", "-f", "-", stdin=OPERATOR.encode())
    with in_use(lab) as (web, api):
        kubeboot(lab, "backup", "create", f"{place}/old.backup", inventory=inventory, **PASSPHRASE)
        kubeboot(lab, "upgrade", "apply", "1.37", inventory=inventory)
    assert set(versions(lab).values()) == {NEW}
    assert len(web.good) > 100 and web.failed == []
    assert api.good and api.gap < 60


def test_a_restore_of_the_earlier_version_drains_one_worker_at_a_time(lab: Lab, place: Path) -> None:
    inventory, new = write_inventory(lab, place / "new.json", "cp-2", *WORKERS), lab["cp-2"]
    destroy(lab, "cp-1")
    restore, warning = ("restore", f"{place}/old.backup"), f"the kubelet {NEW} is replaced with {OLD}"
    preview = kubeboot(lab, *restore, "--dry-run", inventory=inventory, **PASSPHRASE)
    print(shown := preview.out + preview.err)
    assert all(text in shown for text in (warning, "Drain worker-1", "Drain worker-2"))
    print(output := kubeboot(lab, *restore, "-v", inventory=inventory, **PASSPHRASE).err)
    assert output.index(warning) < output.index("✓ ")
    done = "\n".join(line for line in output.splitlines() if "✓ " in line)
    steps = ("Cordon {}", "Drain {}", f"Wait for {{}} to run {OLD}", "Uncordon {}")
    positions = [done.index(step.format(name)) for name in WORKERS for step in steps]
    assert positions == sorted(positions)
    columns = "jsonpath={.items[*].status.nodeInfo.kubeletVersion} {.items[*].spec.unschedulable}"
    assert kubectl(new, "get", "nodes", "-o", columns).split() == [OLD] * 3
    kubeboot(lab, "plan", inventory=inventory)
    kubectl(new, "rollout", "status", "deployment/web", "--timeout=120s")
    await_health(new, *(lab[name] for name in WORKERS))
