"""Adopt a kubeadm cluster with three control planes despite repeated kills, then upgrade and repair it.

The worker writes through the API, and lb-1 sends requests to a LoadBalancer Service from outside the cluster.
"""

from __future__ import annotations

import itertools
import uuid
from pathlib import Path

import pytest

from tests.e2e.support import (
    adoption,
    ha_cluster,
    kubernetes_specs,
)
from tests.e2e.support.adoption import without_failed_requests
from tests.e2e.support.etcd_versions import watching_etcd
from tests.e2e.support.ha_cluster import API_SERVER, ETCD
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill, members
from tests.e2e.support.kube import (
    ADMIN,
    KUBECTL,
)
from tests.e2e.support.on_machine import NAMES
from tests.e2e.support.upgrading import (
    NEW,
    require_version,
    without_lost_writes,
)
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, balancers=1, since="1.36"),
]


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return adoption.without(lab, place, "lb-1")


@pytest.fixture(scope="module")
def decided(place: Path) -> tuple[str, ...]:
    """Return the options that resolve the differences between the control planes."""
    flags = {"extraArgs": [{"name": "event-ttl", "value": "2h"}]}
    memory = "spec: {containers: [{name: kube-scheduler, resources: {requests: {memory: 99Mi}}}]}"
    patches = {"inline": [{"target": "kube-scheduler", "patch": memory}]}
    return ("--config", adoption.write_config(place / "decided.yaml", apiServer=flags, patches=patches))


def test_kubeadm_creates_the_cluster(lab: Lab, place: Path) -> None:
    ha_cluster.make(lab)
    ha_cluster.install_metallb(lab, place)


def test_a_dry_run_reports_the_differences_and_changes_nothing(
    lab: Lab, cp: Machine, hosts: Path, decided: tuple[str, ...], tmp_path: Path
) -> None:
    before = adoption.files(lab), adoption.objects(cp)
    found = [each for each in adoption.preview(lab, inventory=hosts)["findings"] if each["level"] == "error"]
    flag, memory = sorted(each["message"] for each in found)
    assert flag.startswith("kube-apiserver --event-ttl: cp-1 lacks it, cp-2 has 2h, cp-3 lacks it")
    assert (
        memory.startswith("kube-scheduler patch: cp-1 lacks it, cp-2 lacks it, cp-3 has") and "99Mi" in memory
    )
    printed = tmp_path / "cluster.yaml"
    printed.write_text(kubeboot(lab, "adopt", "--dry-run", *decided, inventory=hosts).out)
    assert "[ERROR" not in printed.read_text()
    kubeboot(lab, "config", "validate", "--config", str(printed), inventory=None)
    assert (adoption.files(lab), adoption.objects(cp)) == before


def test_a_dead_etcd_member_blocks_the_adoption(lab: Lab, hosts: Path, decided: tuple[str, ...]) -> None:
    lab["cp-3"].run("mv", ETCD, "/root/")
    eventually("its end", 120, lambda: not lab["cp-3"].run("pgrep", "-x", "etcd", check=False).out)
    refused = kubeboot(lab, "adopt", *decided, inventory=hosts, code=3).err
    lab["cp-3"].run("mv", "/root/etcd.yaml", ETCD)
    assert "[ERROR EtcdHealth] etcd member cp-3" in refused
    assert lab["cp-1"].run("test", "-e", "/var/lib/kubeboot", check=False).code == 1
    adoption.await_api_servers(*(lab[name] for name in NAMES))


def test_an_adoption_that_is_killed_in_every_stage_disturbs_no_client(
    lab: Lab, cp: Machine, hosts: Path, decided: tuple[str, ...], seed: int, tmp_path: Path
) -> None:
    worker, started, kills = lab["worker-1"], adoption.started(cp), adoption.KillPoints(seed)
    homes = (tmp_path / f"workstation-{number}" for number in itertools.count())
    haproxy = (*KUBECTL, "--server=https://127.0.0.1:8443", "get", "--raw", "/readyz")

    def finishes() -> bool:
        return adoption.adopt_until(lab, kills.is_time, *decided, inventory=hosts, home=next(homes))

    with (
        without_failed_requests(worker),
        without_failed_requests(lab["lb-1"], f"http://{ha_cluster.address(lab)}/"),
    ):
        while worker.run(*haproxy, check=False).code:
            assert not finishes()
        refused = kubeboot(lab, "up", inventory=hosts, code=7).err
        assert "nothing was changed" in refused and "with `kubeboot adopt`" in refused
        with without_lost_writes(worker) as api:
            eventually("the end of the adoption", 1500, finishes)
    assert len(kills.stages) >= 8 and kills.changes > max(kills.drawn)
    assert api.gap <= 3.5, "haproxy must fail over instead of waiting for a restart"
    assert adoption.started(cp) == started


def test_nothing_is_lost_or_left_to_do(lab: Lab, hosts: Path) -> None:
    lab["worker-1"].run("rm", "-f", ADMIN)
    ha_cluster.require_kept(lab)
    adoption.require_nothing_left(lab, *NAMES, inventory=hosts)


def test_the_kubeadm_e2e_suite_passes(cp: Machine, tmp_path: Path) -> None:
    """This operator has removed the control planes' taint, and the adoption keeps that choice."""
    assert kubernetes_specs.run_kubeadms(cp, tmp_path, "labelled and tainted") > 20


def test_the_upgrade_disturbs_no_client(lab: Lab, cp: Machine, hosts: Path) -> None:
    with (
        watching_etcd(lab, "3.6.16", "3.7.3"),
        without_lost_writes(cp) as api,
        without_failed_requests(lab["lb-1"], f"http://{ha_cluster.address(lab)}/"),
    ):
        kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts)
    require_version(lab, NEW, hosts)
    ha_cluster.require_kept(lab)
    assert api.gap < 5, "haproxy must fail over instead of waiting for a restart"


def test_up_rejoins_a_reset_machine_and_repairs_a_kubelet_without_its_package(lab: Lab, hosts: Path) -> None:
    third, worker = lab["cp-3"], lab["worker-1"]
    third.run("kubeboot", "reset", "--yes")
    assert not third.run("sh", "-c", "ls /etc/kubernetes/manifests; pgrep -x kubelet", check=False).out
    worker.run("dpkg", "--remove", "kubelet")
    assert any("kubelet" in line for line in ill(worker)), ill(worker)
    third.run("tee", "/etc/machine-id", stdin=f"{uuid.uuid4().hex}\n".encode())  # a clone cannot join
    kubeboot(lab, "up", inventory=hosts)
    assert members(third) == dict.fromkeys(NAMES, True)
    assert "--request-timeout=70s" in third.run("cat", API_SERVER).out
    assert worker.run("systemctl", "is-enabled", "kubelet").out == "enabled\n"
    await_health(worker)
