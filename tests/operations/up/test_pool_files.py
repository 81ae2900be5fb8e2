"""The files of pools on simulated machines: secrets, missing sources, restarts, conf.d and hooks."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import clocks
from kubeboot.fleet.runs import hooks
from kubeboot.inventory import ansible
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.support import archive
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import PATCH, SINGLE, SMALL, Cluster, Report, at, created, kill
from tests.fakes.datacentre.copies import built_once

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SECRET = "key = 0123456789abcdefSECRET\n"
NO_TOOLS = "--ignore-preflight-errors FileExisting-curl,FileExisting-age"
ENV = {"KEY": SECRET}
APP, PATH = "app.service", "/etc/app/key"
DROP_IN = "/etc/containerd/conf.d/50-pool.toml"
CREDENTIALS = "/etc/kubeboot/s3-credentials"
RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
S3 = {
    "etcd": {
        "snapshots": {
            "recipients": [RECIPIENT],
            "s3": {"endpoint": "https://s3.example.org", "bucket": "etcd"},
        }
    }
}


def pool(*files: dict[str, Any], name: str = "worker") -> dict[str, Any]:
    return {"pools": {name: {"files": list(files)}}}


KEY = pool({"path": PATH, "fromEnv": "KEY", "restart": "app"})


def with_app() -> Cluster:
    cluster = created(SMALL)
    cluster["w-1"].write(f"/etc/systemd/system/{APP}", b"[Service]\nExecStart=/bin/app\n")
    cluster["w-1"].enable(APP)
    cluster["w-1"].start(APP)
    return cluster


def restarts(report: Report, unit: str) -> int:
    return sum((each.op, each.subject) == ("restart", unit) for each in report.changes)


def announced(plan: Report) -> str:
    return json.dumps(plan.last["disruptions"])


def test_a_secret_reaches_only_its_file(tmp_path: Path) -> None:
    cluster = with_app()
    hosts = pool(*KEY["pools"]["worker"]["files"], {"path": "/etc/hosts", "fromEnv": "KEY"})
    plan = cluster.run(f"plan --out {tmp_path}/plan", hosts, env=ENV)
    assert plan.code == 10 and APP in announced(plan)
    up = cluster.run(f"up --plan {tmp_path}/plan", hosts, env=ENV)
    up.require_success()
    assert (cluster["w-1"].content(PATH), cluster["w-1"].files[PATH].mode) == (SECRET.encode(), 0o600)
    inline = cluster.run("plan", pool({"path": PATH, "content": "public\n"}))
    assert "+public" in inline.out
    parts, _ = archive.collect_parts(cluster["w-1"], NoApi(), clocks.utc_now())
    stored = json.dumps([cluster.store.list("configmaps"), cluster.store.list("secrets")])
    texts = (plan.out, up.out, inline.out, (tmp_path / "plan").read_text(), stored, *parts.values())
    for leak in ("abcdefSECRET", hashlib.sha256(SECRET.encode()).hexdigest()):
        assert not [text for text in texts if leak in text]


def deliver(cluster: Cluster, value: str) -> None:
    """Apply the reviewed plan with the source, and save the next plan without it."""
    up = cluster.run("up --plan reviewed", KEY, env={"KEY": value})
    assert (up.code, restarts(up, APP), cluster["w-1"].content(PATH)) == (0, 1, value.encode())
    plan = cluster.run("plan --out reviewed", KEY)
    assert plan.code == 0 and "not compared" in plan.out and APP in announced(plan)


@built_once
def _delivered() -> Cluster:
    cluster = with_app()
    plan = cluster.run("plan --out reviewed", KEY)
    assert plan.code == 10 and "not compared" in plan.out
    cluster.run("up --plan reviewed", KEY, env={"KEY": ""}).require_refusal("KB_PREFLIGHT", "KEY", "w-1")
    deliver(cluster, "first")
    return cluster


def test_a_file_stays_while_its_source_is_missing() -> None:
    cluster = _delivered()
    kept = cluster.run("up", KEY)
    assert (kept.code, kept.changed, cluster["w-1"].content(PATH)) == (0, set(), b"first")
    cluster["w-1"].write(PATH, b"edited", 0o600)
    assert f"Drift-pool/file{PATH}" in cluster.run("doctor").out
    cluster["w-1"].remove(PATH)
    assert "FileSource" in cluster.run("doctor").out


@pytest.mark.long
def test_a_missing_source_blocks_neither_a_later_value_nor_an_upgrade() -> None:
    cluster = _delivered()
    deliver(cluster, "second")
    cluster["w-1"].remove(PATH)
    cluster.run(f"upgrade apply {PATCH}").require_success()


def test_inline_content_is_reviewed(tmp_path: Path) -> None:
    cluster = created(SMALL)
    cluster.run(f"plan --out {tmp_path}/plan", pool({"path": PATH, "content": "a"}))
    cluster.run(f"up --plan {tmp_path}/plan", pool({"path": PATH, "content": "b"})).require_refusal("KB_PLAN")


@pytest.mark.long
def test_a_unit_restarts_once_also_after_an_interruption_unless_it_is_stopped() -> None:
    cluster = with_app()
    paths = (PATH, f"/etc/systemd/system/{APP}.d/50-pool.conf")

    def files(text: str) -> dict[str, Any]:
        return pool(*({"path": each, "content": f"# {text}\n", "restart": "app"} for each in paths))

    assert restarts(cluster.run("up", files("a")), APP) == 1
    assert not cluster["w-1"].unit(APP).stale
    cluster.run("up", files("b"), listen=at("pool/reload", kill, "w-1"))
    assert cluster["w-1"].content(PATH) == b"# b\n"
    assert APP in announced(cluster.run("plan", files("b")))
    assert restarts(cluster.run("up", files("b")), APP) == 1
    cluster["w-1"].stop(APP)
    assert APP not in announced(cluster.run("plan", files("c")))
    cluster.run("up", files("c")).require_success()
    assert cluster["w-1"].unit(APP).active == "inactive"
    cluster["w-1"].start(APP)
    assert APP in announced(cluster.run("plan", pool()))
    assert restarts(cluster.run("up", pool()), APP) == 1
    assert cluster.run("plan", pool()).code == 0


def test_a_named_owner_is_compared() -> None:
    cluster, settings = created(SMALL), pool({"path": PATH, "content": "a", "owner": "etcd"})
    cluster["w-1"].write("/etc/passwd", b"root:x:0:0::/root:/bin/sh\netcd:x:990:990::/:/bin/false\n")
    cluster.run("up", settings).require_success()
    assert cluster.run("plan", settings).code == 0
    cluster["w-1"].chmod(PATH, 0o644, "nobody:root")
    assert "owner 65534:0 → 990:0" in json.dumps(cluster.run("plan", settings).last, ensure_ascii=False)


def test_a_file_in_conf_d_restarts_containerd_unless_it_moves_data() -> None:
    cluster, unit = created(SMALL), "containerd.service"
    moving = pool({"path": DROP_IN, "content": "root = '/data'\n"})
    assert cluster.run("plan", moving).failures == {"w-1": "KB_DATA_LOCATION"}
    assert cluster.run("up", moving).failures == {"w-1": "KB_DATA_LOCATION"}
    assert cluster["w-1"].stat(DROP_IN) is None
    for settings in (pool({"path": DROP_IN, "content": "version = 3\n"}), pool()):
        assert unit in announced(cluster.run("plan", settings))
        up = cluster.run("up", settings)
        assert (up.code, restarts(up, unit)) == (0, 1)
    assert cluster["w-1"].stat(DROP_IN) is None


def test_a_drop_in_of_the_kubelet_drains_for_its_checkpoints_also_when_it_goes() -> None:
    cluster, path = created(SMALL), "/var/lib/kubelet/config.yaml.d/50-pool.conf"
    head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n"
    static = pool({"path": path, "content": f"{head}cpuManagerPolicy: static\nreservedSystemCPUs: '0'\n"})
    for settings in (static, pool()):
        up = cluster.run("up", settings)
        assert (up.code, up.drained) == (0, ["w-1"])


def test_a_new_cluster_has_its_files_before_their_readers() -> None:
    files = (
        {"path": CREDENTIALS, "fromEnv": "KEY"},
        {"path": DROP_IN, "content": "root = '/data'\n"},
        {"path": "/etc/logins.json", "content": '{"auths": {}}'},
        {"path": "/var/lib/kubelet/config.yaml.d/50-pool.conf", "content": "kind: KubeletConfiguration\n"},
    )
    settings = {**S3, **pool(*files, name="all"), "registryCredentialsFile": "/etc/logins.json"}
    cluster = Cluster(DataCentre(), SINGLE)
    plan = cluster.run(f"plan {NO_TOOLS}", settings)
    assert plan.code == 10, plan.last["warnings"]
    up = cluster.run(f"up {NO_TOOLS}", settings, env=ENV)
    up.require_success()
    assert restarts(up, "containerd.service") == restarts(up, "kubelet.service") == 0
    assert cluster.run("plan", settings).code == 0
    without = {**settings, **pool(files[0], *files[2:], name="all")}
    assert cluster.run(f"plan {NO_TOOLS}", without).failures == {"cp-1": "KB_DATA_LOCATION"}


@pytest.mark.parametrize("delivers", [True, False])
def test_a_hook_may_deliver_credentials(monkeypatch: pytest.MonkeyPatch, delivers: bool) -> None:
    def run_playbook(*_: object) -> None:
        if delivers:
            cluster["cp-1"].write(CREDENTIALS, SECRET.encode(), 0o600)

    cluster = created(SINGLE)
    monkeypatch.setattr(hooks, "run_playbook", run_playbook)
    monkeypatch.setattr(ansible, "require_ansible", lambda *_: None)
    assert cluster.run(f"plan {NO_TOOLS}", S3).code == 1
    settings = {**S3, "hooks": {"before_host": cluster.centre.write("hook.yml", "[]\n")}}
    plan = cluster.run(f"plan {NO_TOOLS}", settings)
    assert plan.code == 10, plan.last["warnings"]
    up = cluster.run(f"up {NO_TOOLS}", settings)
    assert (up.code == 0, up.ran("hook/before_host")) == (delivers, ["cp-1"] if delivers else [])
    assert delivers or "after hook.yml" in up.out
