"""Every operation keeps Cilium working, and only a changed version or value needs the chart."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

import pytest

from tests.fakes.datacentre import cilium, clusters, pods
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.cilium_chart import OPERATOR_LABELS
from tests.fakes.datacentre.clusters import NEW, OLD, SMALL, Cluster, Report
from tests.variants import long

pytestmark = pytest.mark.sim
THREE = "cp-1 cp-2 cp-3 w-1"
AGENT = "quay.io/cilium/cilium:v1.20.5"
HAND_OVER = "addon enable cilium --set managed=false"


def created(machines: str = SMALL, **settings: object) -> Cluster:
    cluster = clusters.created(machines, **cilium.SETTINGS, **settings)
    cluster.centre.renderings.clear()
    return cluster


def values(**given: object) -> dict[str, Any]:
    return {"addons": {"cilium": {"values": given}}}


def store_of(cluster: Cluster) -> Any:
    return cluster.centre.cluster_of(cluster.names[0])


def agent_pods(cluster: Cluster) -> set[str]:
    return {pod["metadata"]["uid"] for pod in store_of(cluster).list("pods") if cilium.is_agent(pod)}


def require_working(cluster: Cluster, *, renderings: int = 0, operators: int = 0) -> None:
    cluster.centre.wait()
    store, machines = store_of(cluster), [cluster[name] for name in cluster.names]
    assert [each.name for each in machines if not cilium.works(each)] == []
    pairs = itertools.permutations(machines, 2)
    assert [(one.name, other.name) for one, other in pairs if not cilium.delivers(one, other)] == []
    assert store.tables["ciliumnodes"].keys() == store.tables["nodes"].keys()
    found = pods.selected(store, "kube-system", {"matchLabels": OPERATOR_LABELS})
    wanted = operators or min(2, sum(name.startswith("cp-") for name in cluster.names))
    assert [pods.is_ready(each) for each in found] == [True] * wanted
    assert not any("proxy" in name or "flannel" in name for name in store.tables["daemonsets"])
    assert len(cluster.centre.renderings) == renderings


def back_up(cluster: Cluster) -> str:
    cluster.run(f"backup create ./saved.backup {PASSPHRASE}").require_success()
    return f"restore ./saved.backup {PASSPHRASE} --yes"


def join(cluster: Cluster, name: str) -> Report:
    token = cluster.run_on("cp-1", "token create --print-join-command").last
    line = token["joinCommand"].removeprefix("kubeboot ")
    if name.startswith("cp-"):
        key = cluster.run_on("cp-1", "certs upload").last["certificateKey"]
        line += f" --control-plane --certificate-key {key}"
    return cluster.run_on(name, line)


def test_a_second_up_changes_and_renders_nothing() -> None:
    cluster = created()
    assert not cluster.run("up").require_success().changed
    require_working(cluster)


def test_a_changed_value_is_rendered_once_and_restarts_the_agents() -> None:
    cluster = created()
    before = agent_pods(cluster)
    for _ in range(2):
        cluster.run("up", values(debug={"enabled": True})).require_success()
    assert before.isdisjoint(agent_pods(cluster))
    require_working(cluster, renderings=1)


@pytest.mark.long
@pytest.mark.parametrize("artifacts", [{}, {"directory": str(Path(__file__).parent)}])
def test_an_upgrade_and_its_rollback_leave_cilium_as_it_is(artifacts: dict[str, object]) -> None:
    cluster, settings = created(), {"artifacts": artifacts}
    before = agent_pods(cluster)
    stopped = cluster.run(
        f"upgrade apply {NEW} --yes",
        settings,
        listen=clusters.at("updating the cluster's objects", clusters.kill),
    )
    cluster.run("upgrade abort --yes", settings).require_success()
    assert cluster.versions() == {OLD}
    done = cluster.run(f"upgrade apply {NEW} --yes", settings).require_success()
    assert cluster.versions() == {NEW}
    assert not any(
        word in stopped.text + done.text for word in ("kube-proxy", "flannel", "your Service proxy")
    )
    assert agent_pods(cluster) == before
    assert all(AGENT in cluster[name].image_table for name in cluster.names)
    assert not cluster.run("up", settings).require_success().changed
    require_working(cluster)


@pytest.mark.parametrize("machines", [SMALL, long("cp-1"), long(THREE)])
def test_all_machines_reboot(machines: str) -> None:
    cluster = created(machines)
    report = cluster.run("os reboot --yes").require_success()
    assert sorted(report.disrupted("reboot")) == sorted(cluster.names)
    paused = [each for each in report.warnings if "this pauses: removing Cilium's" in each]
    assert ["add a control plane" in each for each in paused] == [True] * (machines == SMALL)
    require_working(cluster)


@pytest.mark.long
@pytest.mark.parametrize("is_handed_over", [False, True])
@pytest.mark.parametrize("machines", [SMALL, "cp-2 w-1", "cp-2 w-2"])
def test_a_backup_is_restored(machines: str, is_handed_over: bool) -> None:
    cluster = created()
    if is_handed_over:
        cluster.run(HAND_OVER).require_success()
    restore = back_up(cluster)
    for name in {"cp-1", "w-1"} - set(machines.split()[1:]):
        cluster[name].power_off()
    cluster.centre.install(machines.split()[0])
    restored = cluster.only(machines)
    restored.run(restore).require_success()
    if "w-1" not in machines:
        restored.run_on("cp-2", "node remove w-1 --force --yes").require_success()
    require_working(restored)
    restored.run("verify").require_success()


@pytest.mark.long
def test_a_restore_onto_one_control_plane_leaves_no_second_operator() -> None:
    cluster = created(THREE)
    restore = back_up(cluster)
    for name in ("cp-1", "cp-2", "cp-3"):
        cluster[name].power_off()
    restored = cluster.only("cp-4 w-1")
    restored.run(restore).require_success()
    require_working(restored)


@pytest.mark.long
def test_a_worker_that_joined_after_the_backup_gets_its_pods_traffic() -> None:
    cluster = created()
    restore = back_up(cluster)
    cluster.only("cp-1 w-1 w-2").run("up").require_success()
    cluster["cp-1"].power_off()
    cluster.centre.wait(120)
    restored = cluster.only("cp-2 w-1 w-2")
    restored.run(restore).require_success()
    require_working(restored)


def test_a_drill_starts_no_agent() -> None:
    cluster = created()
    report = cluster.run_on("spare-1", f"{back_up(cluster)} --drill").require_success()
    assert report.changed - {"cluster"} == report.contacted == {"spare-1"}
    assert cilium.leftovers(cluster["spare-1"]) == []
    require_working(cluster)


@pytest.mark.long
def test_a_snapshot_brings_back_the_former_values() -> None:
    cluster = created()
    cluster.run_on("cp-1", "etcd snapshot save ./saved.db").require_success()
    larger = cluster.only("cp-1 w-1 w-2")
    larger.run("up", values(debug={"enabled": True})).require_success()
    cluster.run_on("cp-1", "etcd snapshot restore ./saved.db --yes").require_success()
    larger.run("up").require_success()
    assert store_of(larger).get("configmaps", "kube-system/cilium-config")["data"]["debug"] == "false"
    require_working(larger, renderings=1)


@pytest.mark.parametrize("is_handed_over", [long(False), True])
def test_the_agents_survive_a_rotation_of_the_ca(is_handed_over: bool) -> None:
    cluster = created()
    if is_handed_over:
        cluster.run(HAND_OVER).require_success()
    before = agent_pods(cluster)
    report = cluster.run("certs rotate-ca ca --yes").require_success()
    assert before.isdisjoint(agent_pods(cluster))
    assert not any("handed over" in each for each in report.warnings)
    require_working(cluster)
    assert not cluster.run("up").require_success().changed


@pytest.mark.long
def test_up_adds_and_removes_machines() -> None:
    cluster = created()
    for machines in ("cp-1 cp-2 cp-3 w-2", "cp-2 cp-3 w-2", "cp-3 w-2"):
        cluster.only(machines).run("up --yes").require_success()
        require_working(cluster.only(machines))
    assert [each for name in ("cp-1", "cp-2", "w-1") for each in cilium.leftovers(cluster[name])] == []


@pytest.mark.parametrize("line", ["node remove cp-2", "reset"])
def test_the_second_operator_comes_and_goes_with_its_control_plane(line: str) -> None:
    cluster = created()
    join(cluster, "cp-2").require_success()
    require_working(cluster.only("cp-1 cp-2 w-1"))
    cluster.centre.run_timers()
    cluster.run_on("cp-2" if line == "reset" else "cp-1", f"{line} --yes").require_success()
    require_working(cluster)


@pytest.mark.long
def test_a_recovered_quorum_needs_one_operator() -> None:
    cluster = created(THREE)
    for name in ("cp-2", "cp-3"):
        cluster[name].power_off()
    cluster.centre.wait()
    cluster.run_on("cp-1", "etcd recover --yes").require_success()
    for name in {"cp-2", "cp-3"} & store_of(cluster).tables["nodes"].keys():
        cluster.run_on("cp-1", f"node remove {name} --yes").require_success()
    require_working(cluster.only(SMALL))


def test_a_worker_with_the_control_planes_label_gets_no_operator() -> None:
    cluster = created()
    cluster.patch("nodes", "w-1", metadata={"labels": {"node-role.kubernetes.io/control-plane": ""}})
    report = cluster.run("up").require_success()
    assert not any("cilium-operator" in each.subject for each in report.changes)
    require_working(cluster)


@pytest.mark.long
@pytest.mark.parametrize("network", ["cilium", "none"])
def test_a_dedicated_etcd_machine_needs_nothing_of_flannel(network: str) -> None:
    cluster = clusters.created("cp-1 e-1", networking={"podNetwork": network})
    assert not cluster.run("up").require_success().changed


def test_a_revival_needs_no_chart() -> None:
    cluster = created()
    cluster["cp-1"].remove("/etc/kubernetes/manifests/kube-apiserver.yaml")
    cluster.centre.wait()
    cluster.run("up").require_success()
    require_working(cluster)


@pytest.mark.parametrize("name", ["w-1", long("cp-1")])
def test_the_tunnel_follows_a_moved_address(name: str) -> None:
    cluster = created()
    cluster.centre.move(name)
    cluster.run("up").require_success()
    require_working(cluster)


@pytest.mark.long
def test_the_saved_file_creates_the_cluster_again_after_down() -> None:
    centre = DataCentre()
    machines = f"--control-plane {centre['cp-1'].address} --worker {centre['w-1'].address}"
    centre.run(f"up {machines} --pod-network cilium --save-to shop").require_success()
    centre.run("down --yes --config shop/cluster.yaml").require_success()
    assert cilium.leftovers(centre["cp-1"]) == cilium.leftovers(centre["w-1"]) == []
    centre.run("up --config shop/cluster.yaml").require_success()
    require_working(Cluster(centre, SMALL), renderings=2)


def test_an_adoption_cannot_choose_cilium() -> None:
    cluster = clusters.by_kubeadm(SMALL)
    cluster.run("adopt --yes", cilium.SETTINGS).require_refusal("KB_IMMUTABLE", "podNetwork")
    assert not cluster.centre.renderings
