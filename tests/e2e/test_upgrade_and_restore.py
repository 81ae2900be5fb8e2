"""Upgrade a cluster with one control plane, lose that machine, and restore the backup of the earlier version.

Some workloads only appear to block the drains: pods that keep failing, and pods that tolerate all taints and
therefore return to a cordoned Node. cp-2 is the spare machine.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import (
    adoption,
)
from tests.e2e.support.adoption import without_failed_requests
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import (
    items,
    kubectl,
    ready,
)
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory
from tests.e2e.support.upgrading import (
    NEW,
    OLD,
    deploy_web,
    make_old_cluster,
    require_version,
    without_lost_writes,
)
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=2, since="1.36"),
]

WORKERS = ("worker-1", "worker-2")


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "hosts.json", "cp-1", *WORKERS)


def test_up_creates_a_cluster_of_the_previous_minor_version(
    lab: Lab, cp: Machine, place: Path, hosts: Path
) -> None:
    make_old_cluster(lab, place, hosts)
    deploy_web(cp)
    for name, command in {"broken": "false", "operator": "httpd-foreground"}.items():
        kubectl(cp, "create", "deployment", name, "--image=httpd:2.4-alpine", "--replicas=3", "--", command)
    tolerations = "spec: {template: {spec: {tolerations: [{operator: Exists}]}}}"
    kubectl(cp, "patch", "deployment/operator", "--patch", tolerations)
    kubectl(cp, "create", "pdb", "broken", "--selector=app=broken", "--min-available=1")
    kubectl(cp, "patch", "pdb/broken", "--patch", "spec: {unhealthyPodEvictionPolicy: AlwaysAllow}")
    restarts = ("get", "pods", "-l", "app=broken", "-o", "jsonpath={..restartCount}")
    eventually("the broken pods to fail", 120, lambda: kubectl(cp, *restarts).strip("0 "))


def test_a_pod_with_two_budgets_is_reported_before_any_drain(lab: Lab, cp: Machine, hosts: Path) -> None:
    kubectl(cp, "create", "pdb", "web-2", "--selector=app=web", "--max-unavailable=1")
    plan = kubeboot(lab, "upgrade", "plan", inventory=hosts, code=10)
    assert NEW in plan.out and "etcd" in plan.out and "(web and web-2)" in plan.out
    assert not any(word in plan.out + plan.err for word in ("broken", "BlockedBudget")), plan.out
    node = max(pod["spec"]["nodeName"] for pod in items(cp, "pods", "-l", "app=web"))
    refused = cp.run("kubeboot", "node", "remove", node, check=False)
    assert refused.code != 0 and "web and web-2" in refused.err, refused.err
    assert "SchedulingDisabled" not in kubectl(cp, "get", "nodes")
    kubectl(cp, "delete", "pdb", "web-2")


def test_the_upgrade_interrupts_the_api_but_no_service(
    lab: Lab, cp: Machine, place: Path, hosts: Path
) -> None:
    url = f"http://{lab['worker-1'].address}:{adoption.WEB_PORT}/"
    with without_failed_requests(lab["worker-2"], url), without_lost_writes(cp) as api:
        kubeboot(lab, "backup", "create", f"{place}/old.backup", inventory=hosts, **PASSPHRASE)
        kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    assert api.gap < 60, "the API server must not wait for its shutdown timeout"
    require_version(lab, NEW, hosts)
    kubeboot(lab, "upgrade", "plan", inventory=hosts)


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


def test_a_worker_is_removed_despite_its_failing_pods(lab: Lab) -> None:
    lab["cp-2"].run("kubeboot", "node", "remove", "worker-1")
    assert ready(lab["cp-2"]).keys() == {"cp-2", "worker-2"}
