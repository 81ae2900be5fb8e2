"""The record of complete files through other commands and interruptions, and the printed file."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import yaml_text
from tests.config.test_complete import SECRET, WITH_SECRETS
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import (
    DEDICATED,
    SINGLE,
    SMALL,
    Cluster,
    Report,
    at,
    by_kubeadm,
    created,
    kill,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

EMPTY: dict[str, Any] = {"complete": True}
FIRST = {**EMPTY, "kubelet": {"maxPods": 60}, "node": {"labels": {"rack": "a"}}, "addons": {"local-path": {}}}


def settings(cluster: Cluster) -> Any:
    return yaml_text.load(
        cluster.store.get("configmaps", "kube-system/kubeboot-config")["data"]["cluster.yaml"]
    )


def racks(cluster: Cluster) -> list[str]:
    return [
        each["metadata"]["name"]
        for each in cluster.store.list("nodes")
        if "rack" in each["metadata"]["labels"]
    ]


def has_addon(cluster: Cluster, name: str) -> bool:
    return bool(cluster.store.get("configmaps", f"kube-system/kubeboot-addon-{name}"))


def notices(report: Report) -> str:
    return "\n".join(each["message"] for each in report.of_kind("Notice"))


@pytest.mark.parametrize("is_upgraded", [False, long(True)])
def test_only_what_a_complete_file_has_set_is_undone(is_upgraded: bool) -> None:
    cluster = created(SMALL, **FIRST)
    cluster.run("up", {"dns": {"replicas": 3}}).require_success()
    cluster.run("addon enable metrics-server --no-wait", EMPTY).require_success()
    if is_upgraded:
        cluster.run("upgrade apply 1.37", EMPTY).require_success()
    assert settings(cluster)["kubelet"] == {"maxPods": 60}
    assert "complete" not in settings(cluster)
    planned = cluster.run("plan", EMPTY)
    assert planned.code == 10
    assert "resets them: addons.local-path, kubelet.maxPods, node.labels.rack" in notices(planned)
    version = "" if is_upgraded else ", kubernetesVersion"  # The cluster begins with an older version.
    assert f"lacks: addons.metrics-server, dns.replicas{version};" in notices(planned)
    cluster.run("up", EMPTY).require_success()
    assert (settings(cluster)["kubelet"], settings(cluster)["dns"]["replicas"], racks(cluster)) == ({}, 3, [])
    assert (has_addon(cluster, "local-path"), has_addon(cluster, "metrics-server")) == (False, True)
    cluster.run("up", {"kubelet": {"maxPods": 70}}).require_success()
    cluster.run("plan", EMPTY).require_success()


def test_a_limited_run_forgets_nothing_and_from_honours_the_file() -> None:
    cluster = created(SMALL, **FIRST)
    cluster.run("up --limit cp-1", EMPTY).require_success()
    assert racks(cluster) == ["w-1"]
    file = cluster.centre.config({}, **EMPTY)
    cluster.run_on("workstation", f"up --from {cluster['cp-1'].address} --config {file}").require_success()
    assert racks(cluster) == []


@pytest.mark.parametrize("changes", [2, *map(long, range(1, 40, 3))])
def test_an_interrupted_change_can_be_reverted(changes: int) -> None:
    cluster = created(SMALL)
    cluster.run("up", FIRST, kill_after=changes)
    cluster.run("up", EMPTY, kill_after=changes)
    cluster.run("up", EMPTY).require_success()
    assert (settings(cluster)["kubelet"], racks(cluster), has_addon(cluster, "local-path")) == ({}, [], False)


@pytest.mark.parametrize(
    "step", ["cluster/complete-settings", long("etcd/manifest"), long("cluster/kubeboot-config")]
)
def test_an_interrupted_creation_can_be_reverted(step: str) -> None:
    cluster = Cluster(DataCentre(), SINGLE)
    assert cluster.run("up", {**EMPTY, "kubelet": {"maxPods": 60}}, listen=at(step, kill)).code == KILLED
    cluster.run("up", EMPTY).require_success()
    assert settings(cluster)["kubelet"] == {}


@pytest.mark.long
def test_the_record_is_restored_with_the_settings() -> None:
    cluster = created(SINGLE, **FIRST)
    cluster.run(f"backup create saved {PASSPHRASE}", EMPTY).require_success()
    cluster.centre.install("cp-1")
    cluster.run(f"restore saved {PASSPHRASE}", EMPTY).require_success()
    assert cluster.run("plan", EMPTY).code == 10
    assert "kubelet.maxPods" in notices(cluster.run("plan", EMPTY)).partition("resets them")[2]


def by_init() -> Cluster:
    cluster = Cluster(DataCentre(), SINGLE)
    cluster.centre.run("init", on="cp-1").require_success()
    return cluster


def by_inventory() -> Cluster:
    cluster = Cluster(DataCentre(), SMALL)
    cluster.centre.run(f"up -i {cluster.centre.inventory(SMALL)}").require_success()
    return cluster


def adopted() -> Cluster:
    cluster = by_kubeadm(SMALL)
    cluster.run("adopt --yes").require_success()
    cluster.run("up").require_success()
    return cluster


def of_release() -> Cluster:
    cluster = earlier.revived(earlier.V1_4)
    cluster.run_on("workstation", "up --config cluster.yaml").require_success()
    return cluster


CLUSTERS = {
    "secrets": lambda: created(SMALL, **(FIRST | WITH_SECRETS)),
    "init": by_init,
    "inventory": by_inventory,
    "dedicated": lambda: created(DEDICATED),
    "cilium": lambda: created(SMALL, **EMPTY, networking={"podNetwork": "cilium"}),
    "adopted": adopted,
    "1.4": of_release,
}


@pytest.mark.parametrize("name", ["secrets", *map(long, [*CLUSTERS][1:])])
def test_the_printed_file_changes_nothing_and_is_recorded(name: str) -> None:
    cluster = CLUSTERS[name]()
    cluster.centre.run_timers()
    plane = next(iter(cluster.store.list("nodes")))["status"]["addresses"][0]["address"]
    printed = cluster.centre.run(f"config print --from {plane}").require_success()
    assert SECRET not in printed.text
    file = cluster.centre.write("printed.yaml", printed.out)
    cluster.centre.run(f"config validate {file}").require_success()
    planned = cluster.run_on("workstation", f"plan --config {file}")
    planned.require_success()
    assert "lacks" not in notices(planned)
    applied = cluster.run_on("workstation", f"up --config {file}")
    applied.require_success()
    assert set(applied.states.values()) == {"ok"}
    assert not applied.disruptions
    assert cluster.store.get("secrets", "kube-system/kubeboot-complete")
    assert cluster.centre.run(f"config print --running {file}").out == printed.out


@pytest.mark.long
def test_other_commands_keep_the_secrets_of_a_printed_file() -> None:
    cluster = CLUSTERS["secrets"]()
    printed = yaml_text.load(cluster.run("config print --running").out)
    del printed["kubernetesVersion"]
    file = cluster.centre.write("printed.yaml", yaml_text.dump(printed))
    cluster.run_on("cp-1", f"init --config {file}").require_success()
    for line in (
        "upgrade apply 1.37",
        f"backup create saved {PASSPHRASE}",
        f"restore saved {PASSPHRASE}",
        "up",
    ):
        if line.startswith("restore"):
            cluster.centre.install("cp-1")
        cluster.run_on("workstation", f"{line} --config {file}").require_success()
    assert SECRET.encode() in cluster["cp-1"].files["/etc/kubernetes/manifests/kube-apiserver.yaml"].data
    del printed["clusterID"], printed["hosts"]
    Cluster(DataCentre(), SMALL).run("up", printed).require_refusal("KB_CONFIG", "apiServer.extraEnvs")


def test_an_omitted_addon_keeps_its_data() -> None:
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "data"}, "spec": {}}
    claim = {**volume, "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "shop"}}
    space = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}
    cluster, own = created(SINGLE), {**EMPTY, "addonTemplates": {"directory": "addons"}}
    directory = Path(cluster.centre.directory, "addons", "shop")
    directory.mkdir(parents=True)
    (directory / "all.yaml").write_text("\n---\n".join(map(json.dumps, (space, volume, claim))))
    cluster.run("up", {**own, "addons": {"shop": {}}}).require_success()
    shutil.rmtree(directory.parent)
    cluster.run("up --yes", own).require_success()
    kept = (("namespaces", "shop"), ("persistentvolumes", "data"), ("persistentvolumeclaims", "shop/data"))
    assert [key for key in kept if not cluster.store.get(*key)] == []
    cluster.run("plan", own).require_success()


@pytest.mark.long
def test_an_omitted_encryption_is_switched_off() -> None:
    cluster = created(SMALL, **EMPTY)
    for encryption, networking in (("wireguard", {"encryption": "wireguard"}), ("none", {})):
        cluster.run("up", {**EMPTY, "networking": networking}).require_success()
        assert settings(cluster)["networking"]["encryption"] == encryption


def test_the_printed_file_keeps_what_no_cluster_stores() -> None:
    cluster = created(SMALL)
    own = {"ssh": {"user": "root"}, "artifacts": {"cacheDir": "cache", "caFile": None}}
    fields = json.loads(cluster.only(SINGLE).run("config print --running", own).out)
    assert (fields["ssh"], fields["artifacts"]) == (own["ssh"], {"cacheDir": "cache"})
    assert [each["name"] for each in fields["hosts"]] == cluster.names
