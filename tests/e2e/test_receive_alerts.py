"""A team on call is notified when parts of a highly available cluster fail, and when they are repaired.

Each stage causes several independent failures, because a notification takes minutes.
"""

from __future__ import annotations

import json

import pytest

from tests.e2e.support import addons, etcd
from tests.e2e.support.alertmanager import Alertmanager
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import kubectl
from tests.e2e.support.restoring import destroy

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, addons=True)]

MANIFESTS = "/etc/kubernetes/manifests"
COMPONENTS = ("ApiServerDown", "EtcdMemberDown", "SchedulerDown", "ControllerManagerDown")
OWN_RULE = {"alert": "Canary", "expr": 'kube_namespace_created{namespace="canary"}'}
NO_RESTART = "s/failureThreshold: 8$/failureThreshold: 1000/"
"""The kubelet would restart a frozen program after two minutes, just when its alert is due."""
EXPIRING = """
cd /etc/kubernetes/pki
openssl req -new -key ca.key -subj /CN=expiring | openssl x509 -req -key ca.key -days 0 -out expiring.crt
systemctl start kubeboot-certificates
"""


@pytest.fixture(scope="module")
def alertmanager(cp: Machine) -> Alertmanager:
    return Alertmanager.start(cp)


def test_a_healthy_cluster_raises_only_the_heartbeat(
    lab: Lab, cp: Machine, alertmanager: Alertmanager
) -> None:
    """Monitoring is enabled before the other machines join, so it runs on the one that never fails."""
    cp.run("kubeboot", "init")
    addons.enable(cp, "local-path")
    addons.enable(
        cp, "monitoring", f"--set=alertmanager={alertmanager.url}", f"--set=rules={json.dumps([OWN_RULE])}"
    )
    assert addons.enable(cp, "monitoring")["changed"] == 0
    etcd.join_control_planes(lab, "cp-2", "cp-3")
    lab["cp-2"].run("sed", "-i", NO_RESTART, f"{MANIFESTS}/kube-controller-manager.yaml")
    cp.run("systemctl", "start", "kubeboot-certificates")
    addons.await_scrapes(cp, 3)
    alertmanager.expect("firing", "Heartbeat")
    eventually("three control planes", 120, lambda: addons.count_series(cp, "kubeboot:control_plane") == 3)
    pending = 'ALERTS{alertname!~"Heartbeat|ApiServerSlow|DiskFull"}'  # the last two depend on the test host
    eventually("no pending alert", 120, lambda: addons.count_series(cp, pending) == 0, every=3)
    assert alertmanager.notified() == {"Heartbeat": "firing"}


def test_an_invalid_rule_is_reported(cp: Machine) -> None:
    """The rule stays, so the later stages show that it stops no other alert."""
    addons.enable(cp, "monitoring", '--set=rules=[{alert: Broken, expr: "sum("}]', "--no-wait")

    def is_explained() -> bool:
        shown = cp.run("kubeboot", "addon", "show", "monitoring", check=False)
        return 'invalid expression for rule "Broken"' in " ".join((shown.out + shown.err).split())

    eventually("the cause", 120, is_explained, every=5)


def test_an_api_server_a_scheduler_a_backup_and_a_certificate_fail(
    lab: Lab, cp: Machine, alertmanager: Alertmanager
) -> None:
    kubectl(cp, "create", "namespace", "canary")
    lab["cp-3"].run("sh", "-ec", EXPIRING)
    lab["cp-3"].run("rm", "-r", "/var/lib/etcd-snapshots")
    lab["cp-3"].run("systemctl", "start", "--no-block", "kubeboot-etcd-snapshot")
    lab["cp-3"].run("sed", "-i", "s/--leader-elect=/--unknown=/", f"{MANIFESTS}/kube-scheduler.yaml")
    lab["cp-2"].run("mv", f"{MANIFESTS}/kube-apiserver.yaml", "/root")
    alertmanager.expect(
        "firing",
        *(
            "ApiServerDown cp-2",
            "SchedulerDown cp-3",
            "BackupFailed cp-3",
            "ControlPlaneCertificateEnds cp-3",
        ),
        *("Canary", "OwnRulesFailing"),
    )
    assert not [alert for alert in alertmanager.notified() if alert.startswith("Etcd")]


def test_an_etcd_member_stops_and_a_controller_manager_freezes(
    lab: Lab, cp: Machine, alertmanager: Alertmanager
) -> None:
    lab["cp-2"].run("mv", "/root/kube-apiserver.yaml", MANIFESTS)
    addons.enable(cp, "monitoring", "--set=rules=[]")
    lab["cp-2"].run("sh", "-c", "kill -STOP $(pidof kube-controller-manager)")
    lab["cp-3"].run("mv", f"{MANIFESTS}/etcd.yaml", "/root")
    alertmanager.expect("firing", "EtcdMemberDown cp-3", "ControllerManagerDown cp-2")
    alertmanager.expect("resolved", "ApiServerDown cp-2", "OwnRulesFailing")


def test_a_machine_is_powered_off(lab: Lab, alertmanager: Alertmanager) -> None:
    destroy(lab, "cp-3")
    alertmanager.expect("firing", *(f"{name} cp-3" for name in (*COMPONENTS, "TargetDown")))


def test_its_alerts_resolve_once_it_is_removed(cp: Machine, alertmanager: Alertmanager) -> None:
    cp.run("kubeboot", "node", "remove", "cp-3")
    alertmanager.expect("resolved", *(alert for alert in alertmanager.notified() if alert.endswith("cp-3")))
    assert not {f"{name} cp-1" for name in COMPONENTS} & alertmanager.notified().keys()


def test_the_loss_of_the_quorum_is_notified_without_an_api(lab: Lab, alertmanager: Alertmanager) -> None:
    destroy(lab, "cp-2")
    alertmanager.expect("firing", "ApiServerDown cp-1", "EtcdMemberDown cp-1", "EtcdMemberDown cp-2")
