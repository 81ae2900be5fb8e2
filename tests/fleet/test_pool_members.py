"""The cluster remembers pools and their machines, and a machine's claim never becomes the user's entry."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.base.paths import POOL_RECORD
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, roles
from tests.fakes.datacentre.clusters import DEDICATED, OLD, Cluster, Report, created
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SECRET = {"KEY": "canary-of-a-variable"}
POOLS: dict[str, Any] = {
    "all": {"files": [{"path": "/etc/everywhere", "content": "canary-inline\n"}]},
    "storage": {
        "kubelet": {"maxPods": 61},
        "labels": {"node-role.kubernetes.io/storage": "", "disk": "ssd"},
        "files": [{"path": "/etc/storage-key", "fromEnv": "KEY"}],
    },
    "checked": {"healthCheck": "canary-of-a-check"},
    "small": {"kubelet": {"maxPods": 21}},
}
PLACED = {"w-1": {"pools": ["storage"], "kubelet": {"podPidsLimit": 777}}}


def config(cluster: Cluster, placed: dict[str, Any], **settings: object) -> str:
    """Write a Cluster file, with further fields for some hosts."""
    hosts = [
        {"name": name, "role": role, "address": cluster[name].address, **placed.get(name, {})}
        for name, role in roles(cluster.machines).items()
    ]
    return cluster.centre.config({}, hosts=hosts, **settings)


def run(cluster: Cluster, line: str, placed: dict[str, Any] = PLACED, **settings: object) -> Report:
    return cluster.run_on("workstation", f"{line} --config {config(cluster, placed, **settings)}", env=SECRET)


def from_cluster(cluster: Cluster, line: str) -> Report:
    return cluster.run_on("workstation", f"{line} --from {cluster['cp-1'].address}", env=SECRET)


def join(cluster: Cluster, machine: str, flags: str = "") -> Report:
    line = cluster.centre.run("token create --print-join-command", on="cp-1").out.partition("kubeboot ")[2]
    return cluster.run_on(machine, f"{line.strip()} --node-name {machine} {flags}")


def changed_steps(report: Report, name: str) -> list[str]:
    """`up` verifies artifacts while it transfers them, so the first local command does that again."""
    report.require_success()
    steps = (e["step"] for e in report.of_kind("StepEvent") if (e["host"], e["state"]) == (name, "changed"))
    return [each for each in steps if each != "artifacts/verify"]


def stored_pools(cluster: Cluster) -> Any:
    data = cluster.store.get("configmaps", "kube-system/kubeboot-config")["data"]
    assert "pools" not in yaml.safe_load(data["cluster.yaml"]), "release 1.4 would refuse it"
    return yaml.safe_load(data.get("pools.yaml", "{}"))


def max_pods(cluster: Cluster, name: str) -> set[str]:
    files = (path for path in cluster[name].files if path.startswith("/var/lib/kubelet/config.yaml"))
    lines = (line for path in files for line in cluster[name].content(path).decode().splitlines())
    return {line.split()[1] for line in lines if line.startswith("maxPods:")}


@built_once
def _pooled() -> Cluster:
    cluster = created("cp-1 w-1")
    run(cluster, "up", pools=POOLS, complete=True).require_success()
    return cluster


@pytest.fixture
def cluster() -> Cluster:
    return _pooled()


def test_nothing_that_is_stored_has_a_content_a_source_or_a_command(cluster: Cluster) -> None:
    assert stored_pools(cluster)["storage"]["files"] == [{"path": "/etc/storage-key", "content": "***"}]
    records = b"".join(cluster[name].content(POOL_RECORD) for name in cluster.names).decode()
    text = json.dumps(cluster.store.list("configmaps")) + records
    assert "canary" not in text and "fromEnv" not in text


def test_no_run_without_the_pools_changes_anything(cluster: Cluster) -> None:
    assert not from_cluster(cluster, "up").changed
    plan = run(cluster, "plan")
    assert plan.code == 0 and set(plan.last["lacking"]) == {
        "kubernetesVersion",
        *(f"pools.{n}" for n in POOLS),
    }
    assert not changed_steps(join(cluster, "w-1"), "w-1")
    cluster.run_on("cp-1", "init").require_success()
    assert run(cluster, "plan", pools=POOLS).code == 0


def test_a_forged_pool_changes_no_mode_or_owner_and_reads_no_variable(cluster: Cluster) -> None:
    cluster["w-1"].write("/usr/bin/tool", b"program", 0o755)
    file = {"path": "/usr/bin/tool", "mode": "0777", "owner": "nobody", "fromEnv": "KEY"}
    forged = json.dumps(stored_pools(cluster) | {"worker": {"files": [file]}})
    cluster.patch("configmaps", "kube-system/kubeboot-config", data={"pools.yaml": forged})
    before = cluster["w-1"].stat("/usr/bin/tool")
    from_cluster(cluster, "up")
    assert (
        cluster["w-1"].stat("/usr/bin/tool") == before and cluster["w-1"].content(file["path"]) == b"program"
    )
    run(cluster, "up", pools={"worker": None}).require_success()
    assert cluster["w-1"].stat("/usr/bin/tool") == before


def test_the_printed_file_has_an_empty_plan(cluster: Cluster) -> None:
    for source in (f"--from {cluster['cp-1'].address}", f"--config {config(cluster, PLACED, pools=POOLS)}"):
        text = cluster.centre.run(f"config print --running {source}").out
        assert yaml.safe_load(text)["hosts"][1]["pools"] == ["storage"]
        assert ("fromEnv: KEY" in text) == source.startswith("--config")
        plan = cluster.run_on("workstation", f"plan --config {cluster.centre.write('printed.yaml', text)}")
        assert plan.code == 0 and not plan.last["lacking"], plan.last


def test_a_given_pool_replaces_the_stored_one_and_null_or_a_complete_file_removes_it(
    cluster: Cluster,
) -> None:
    run(cluster, "up", pools={"small": {"labels": {"a": "b"}}, "all": None}).require_success()
    assert stored_pools(cluster).keys() == {"checked", "small", "storage"}
    assert stored_pools(cluster)["small"] == {"labels": {"a": "b"}}
    run(cluster, "up", complete=True).require_refusal("KB_POOL", "no pool `storage`")
    run(cluster, "up", {}, complete=True).require_success()
    assert not stored_pools(cluster) and not any(POOL_RECORD in cluster[name].files for name in cluster.names)


@pytest.mark.long
def test_a_reviewed_plan_shows_and_covers_only_its_pools(cluster: Cluster) -> None:
    moved, pools = {"w-1": {"pools": ["small"]}}, POOLS | {"small": {"kubelet": {"maxPods": 22}}}
    plan = run(cluster, "plan --out a.plan", moved, pools=pools)
    names = {"hosts.w-1.pools", "hosts.w-1.kubelet.podPidsLimit", "pools.small.kubelet.maxPods"}
    assert {each["name"] for each in plan.last["settings"]} == names
    assert "canary-of" not in plan.out
    edited = pools | {"all": {"files": [{"path": "/etc/everywhere", "content": "other"}]}}
    run(cluster, "up --plan a.plan", moved, pools=edited).require_refusal("KB_PLAN", "pools.all.files")
    for _ in range(2):
        run(cluster, "up --plan a.plan", moved, pools=pools).require_success()
    assert max_pods(cluster, "w-1") == {"22"}
    run(cluster, "up", pools=pools, kubernetesVersion="1.37").require_refusal("KB_IMMUTABLE", "w-1")


@pytest.mark.parametrize("is_inventory_stored", [True, long(False)])
def test_a_claim_gets_no_file_and_never_becomes_an_entry(cluster: Cluster, is_inventory_stored: bool) -> None:
    if not is_inventory_stored:
        cluster.store.delete("secrets", "kube-system/kubeboot-fleet")
    join(cluster, "w-2", "--pool storag").require_refusal("KB_POOL", "did you mean `storage`")
    join(cluster, "w-2", "--pool control-plane").require_refusal("KB_USAGE", "that role")
    joined = join(cluster, "w-2", "--pool storage")
    assert any("/etc/everywhere, /etc/storage-key" in each for each in joined.warnings), joined.warnings
    assert not changed_steps(join(cluster, "w-2"), "w-2")
    forged = json.loads(cluster["w-2"].content(POOL_RECORD)) | {"isListed": True}
    forged["entry"] = {"pools": ["storage", "control-plane"]}
    cluster["w-2"].write(POOL_RECORD, json.dumps(forged).encode(), 0o600)
    for _ in range(2):
        from_cluster(cluster, f"up --config {cluster.centre.config({}, pools=POOLS)}").require_success()
    assert max_pods(cluster, "w-2") == {"61"}
    assert cluster["w-2"].files.keys().isdisjoint(("/etc/everywhere", "/etc/storage-key"))
    assert "node-role.kubernetes.io/storage" not in cluster.store.get("nodes", "w-2")["metadata"]["labels"]
    assert cluster["w-1"].content("/etc/storage-key") == SECRET["KEY"].encode()
    printed = cluster.centre.run(f"config print --running --from {cluster['cp-1'].address}")
    assert "pools" not in yaml.safe_load(printed.out)["hosts"][2] and "w-2" in printed.err
    run(cluster.only("cp-1 w-1 w-2"), "up", pools=POOLS).require_success()
    assert "61" not in max_pods(cluster, "w-2") and "/etc/everywhere" in cluster["w-2"].files


def test_limit_takes_the_name_of_a_pool(cluster: Cluster) -> None:
    inventory = json.loads(
        Path(cluster.centre.directory, cluster.centre.inventory(cluster.machines)).read_text()
    )
    inventory["_meta"]["hostvars"]["w-1"]["kubeboot_pools"] = "small, storage"
    for source in (
        f"--from {cluster['cp-1'].address}",
        f"--config {config(cluster, PLACED)}",
        f"-i {cluster.centre.write('pools.json', json.dumps(inventory))}",
    ):
        for pool, name in (("storage", "w-1"), ("control-plane", "cp-1")):
            assert cluster.run_on("workstation", f"plan --limit {pool} {source}").states.keys() == {name}


@pytest.mark.long
def test_init_puts_its_machine_into_a_pool_for_good() -> None:
    cluster = Cluster(DataCentre(), "cp-1")
    file = cluster.centre.config({}, kubernetesVersion=OLD, pools=POOLS)
    cluster.run_on("cp-1", f"init --config {file} --pool storage", env=SECRET).require_success()
    assert not changed_steps(from_cluster(cluster, "up"), "cp-1")
    from_cluster(cluster, "upgrade apply 1.37 --yes").require_success()
    assert max_pods(cluster, "cp-1") == {"61"}
    assert cluster["cp-1"].content("/etc/storage-key") == SECRET["KEY"].encode()


@pytest.mark.parametrize("is_local", [False, long(True)])
def test_a_restore_brings_back_the_pools(is_local: bool) -> None:
    cluster, placed = created("cp-1"), {"cp-1": {"pools": ["small"]}}
    run(cluster, "up", placed, pools={"small": POOLS["small"]}).require_success()
    run(cluster, f"backup create a.backup {PASSPHRASE}", placed).require_success()
    cluster["cp-1"].power_off()
    cluster.centre.install("cp-1")
    line = f"restore a.backup --yes {PASSPHRASE}"
    result = cluster.run_on("cp-1", f"{line} --node-name cp-1") if is_local else run(cluster, line, placed)
    result.require_success()
    assert max_pods(cluster, "cp-1") == {"21"} and stored_pools(cluster) == {"small": POOLS["small"]}


@pytest.mark.long
def test_etcd_machines_and_load_balancers_keep_their_pools() -> None:
    cluster = created(DEDICATED)
    placed = {name: {"pools": ["a"]} for name in cluster.names}
    run(cluster, "up", placed, pools={"a": POOLS["all"]}).require_success()
    assert not from_cluster(cluster, "up").changed
    assert not changed_steps(cluster.run_on("e-1", "etcd init"), "e-1")
    assert not changed_steps(join(cluster, "lb-1", "--role lb"), "lb-1")
    assert all("/etc/everywhere" in cluster[name].files for name in cluster.names)


@pytest.mark.parametrize(
    ("pools", "chosen", "words"),
    [
        ({"storage": {}}, ["storag"], "did you mean `storage`"),
        ({}, ["control-plane"], "machines of that role"),
        ({"w-1": {}}, [], "the same name"),
        ({"Big": {}}, [], "not a pool's name"),
    ],
)
def test_bad_names_are_refused_with_their_line(pools: Any, chosen: list[str], words: str) -> None:
    cluster = Cluster(DataCentre(), "cp-1 w-1")
    file = config(cluster, {"w-1": {"pools": chosen}}, pools=pools, complete=True)
    result = cluster.centre.run(f"config validate {file}")
    assert result.code and words in " ".join(result.text.split()) and f"{file}:1" in result.text, result.text
    refused = cluster.run_on("workstation", f"up --config {file}")
    assert refused.code and words in json.dumps(refused.last) and not refused.changed


def test_user_data_has_a_file_for_each_pool_and_no_secret_source() -> None:
    centre = DataCentre()
    line = f"cloud-init --virtual-ip 192.0.2.100 --config {centre.config({}, pools=POOLS)}"
    assert "`kubeboot up` writes them" in " ".join(centre.run(line, env=SECRET).require_success().err.split())
    texts = {path.name: path.read_text() for path in Path(centre.directory, "user-data").iterdir()}
    assert "--pool storage" in " ".join(
        texts["worker-storage.yaml"].replace("\\\n", "").replace("\\", "").split()
    )
    assert "--pool" not in texts["worker.yaml"]
    assert not any(SECRET["KEY"] in text or "fromEnv" in text for text in texts.values())


@pytest.mark.long
def test_a_cluster_of_the_last_release_gets_nothing_from_pools() -> None:
    cluster = earlier.revived(earlier.V1_4)
    report = cluster.run("up")
    report.require_success()
    assert not [each for each in report.of_kind("StepEvent") if each["step"].startswith("pool/")]
    assert not stored_pools(cluster) and not any(POOL_RECORD in cluster[name].files for name in cluster.names)
    assert report.disruptions == []
