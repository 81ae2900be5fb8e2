"""Commands work when a machine's host name, inventory name and Node name differ.

The machine `cp-1` is `listed-cp-1` in the inventory, and its Node is `node-cp-1`. A dedicated etcd member has
its inventory name. The prepared clusters of the data centre differ only in their host names.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from pathlib import Path

import pytest

from kubeboot.components.load_balancer.haproxy import ApiServerAnswers
from kubeboot.engine.step import View
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.os.os_update_steps import AddressReleased
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, roles
from tests.fakes.datacentre.clusters import OLD, SMALL, Cluster
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.store import name_of
from tests.fakes.host import FakeHost
from tests.faults.scenes import SCENES

pytestmark = pytest.mark.sim

QUICK = ("snapshot restore", "certs renew", "init again")
LINES = {"node remove": "node remove node-w-1 --yes", "etcd remove": "etcd remove listed-e-3 --yes"}


class Renaming(DataCentre):
    def config(self, machines: str | Mapping[str, str], **settings: object) -> str:
        """Return the name of a Cluster file without hosts, followed by the option for an inventory."""
        path = Path(self.directory, self.inventory(machines))
        listed = json.loads(path.read_text())
        variables = listed.pop("_meta")["hostvars"]
        groups = {
            key: {"hosts": [f"listed-{name}" for name in each["hosts"]]} for key, each in listed.items()
        }
        renamed = {
            f"listed-{name}": {**own, "ansible_host": own["ip"], "kube_override_hostname": f"node-{name}"}
            for name, own in variables.items()
        }
        path.write_text(json.dumps({**groups, "_meta": {"hostvars": renamed}}))
        return f"{super().config({}, **settings)} -i {path.name}"


@built_once
def created(machines: str) -> Cluster:
    cluster = Cluster(Renaming(has_ipv6=True), machines)
    cluster.run("up", {"kubernetesVersion": OLD}).require_success()
    cluster.centre.run_timers()
    return cluster


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in QUICK else pytest.mark.long)
        for name, scene in SCENES.items()
        if scene.create is clusters.created
    ],
)
def test_a_command_ends_as_it_does_with_equal_names(name: str) -> None:
    scene = dataclasses.replace(SCENES[name], create=created, line=LINES.get(name, SCENES[name].line))
    centre, result = scene.run()
    assert result.code == scene.code, result.text[-3000:]
    nodes = {name_of(node) for store in centre.stores.values() for node in store.list("nodes")}
    assert all(node.startswith("node-") for node in nodes - {"w-2"})  # `join` gives w-2 its host name


def test_a_restore_can_be_previewed_and_reports_no_lost_machine() -> None:
    cluster = created(SMALL)
    cluster.run_on("cp-1", "etcd snapshot save ./a.db").require_success()
    assert not cluster.run_on("cp-1", "etcd snapshot restore ./a.db --dry-run").require_success().changes
    report = cluster.run_on("cp-1", "etcd snapshot restore ./a.db --yes")
    assert (report.code, report.warnings) == (0, [])
    assert report.ran("restore/data") == ["node-cp-1"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "on"),
    [
        ("status", "cp-1"),
        ("status", "w-1"),
        ("doctor", "cp-1"),
        ("verify", "cp-1"),
        ("addon enable local-path", "cp-1"),
        ("token create", "cp-1"),
        ("certs rotate-ca sa --yes", "cp-1"),
        (f"backup create shop.backup {PASSPHRASE}", "cp-1"),
    ],
)
def test_a_command_without_an_inventory_finds_its_node(line: str, on: str) -> None:
    created(SMALL).centre.run(line, on=on).require_success()


@pytest.mark.long
def test_a_recovery_does_not_count_its_own_node_as_lost() -> None:
    _, result = dataclasses.replace(SCENES["etcd recover"], create=created).run()
    assert "node remove node/node-cp-2" in result.text and "remove node/node-cp-1" not in result.text


@pytest.mark.long
def test_a_restore_on_a_new_machine_does_not_count_its_own_node_as_lost() -> None:
    cluster = created(SMALL)
    cluster.run_on("cp-1", "etcd snapshot save ./a.db").require_success()
    old, new = cluster["cp-1"], cluster["cp-2"]
    for path, file in old.files.items():
        if path.endswith(("a.db", "ca.crt", "ca.key", "sa.key", "sa.pub", "encryption.yaml")):
            new.write(path, file.data, file.mode)
    old.power_off()
    cluster.run_on("cp-2", f"init --node-name spare --kubernetes-version {OLD}").require_success()
    text = cluster.centre.run("etcd snapshot restore ./a.db --yes", on="cp-2").require_success().text
    assert "node remove node/node-cp-1" in text and "remove node/spare" not in text


@pytest.mark.long
def test_local_commands_work_if_the_member_has_yet_another_name() -> None:
    cluster = Cluster(Renaming(), SMALL)
    flags = {"name": "member", "initial-cluster": f"member=https://{cluster['cp-1'].address}:2380"}
    arguments = [{"name": name, "value": value} for name, value in flags.items()]
    cluster.run("up", {"etcd": {"extraArgs": arguments}}).require_success()
    snapshot = ("etcd snapshot save ./a.db", "etcd snapshot restore ./a.db --yes")
    for line in ("doctor", "status", "etcd status", *snapshot, "init", "certs renew", "reset --yes"):
        cluster.centre.run(line, on="cp-1").require_success()


def _members(cluster: Cluster) -> set[str]:
    return {each["name"] for each in cluster.store.members.values()}


@pytest.mark.parametrize("member", ["cp-1", pytest.param("member", marks=pytest.mark.long)])
@pytest.mark.slow
def test_adopt_preserves_the_names_of_nodes_and_members(member: str) -> None:
    cluster = clusters.by_kubeadm(SMALL)
    centre, manifest = cluster.centre, "/etc/kubernetes/manifests/etcd.yaml"
    cluster["cp-1"].write(
        manifest, cluster["cp-1"].content(manifest).replace(b"=cp-1", f"={member}".encode())
    )
    centre.wait()
    hosts = [
        {"name": f"listed-{name}", "role": role, "address": cluster[name].address}
        for name, role in roles(SMALL).items()
    ]
    config = centre.config({}, hosts=hosts)
    for line in ("adopt --yes", "plan"):
        centre.run(f"{line} --config {config}").require_success()
    for line in ("etcd snapshot save ./a.db", "etcd snapshot restore ./a.db --yes", "doctor"):
        centre.run(line, on="cp-1").require_success()
    assert {name_of(node) for node in centre.cluster_of("cp-1").list("nodes")} == {"cp-1", "w-1"}
    assert cluster["cp-1"].programs["etcd"].flags["name"] == member


@pytest.mark.slow
def test_etcd_machines_keep_the_names_that_they_were_given() -> None:
    cluster = Cluster(DataCentre(), "e-1 e-2")
    init, join = "etcd init", "etcd join members.tar"
    cluster.run_on("e-1", f"{init} --node-name first").require_success()
    cluster.centre.run("etcd export --for members members.tar", on="e-1").require_success()
    cluster.run_on("e-2", f"{join} --node-name second").require_success()
    for machine, line in (("e-1", init), ("e-2", join), ("e-2", "doctor"), ("e-2", "etcd status")):
        assert not cluster.run_on(machine, line).require_success().disruptions
    assert _members(cluster) == {"first", "second"}
    cluster.run_on("e-2", "reset --yes").require_success()
    assert _members(cluster) == {"first"}
    for line in ("etcd snapshot save ./a.db", "etcd snapshot restore ./a.db --yes", "certs renew"):
        cluster.centre.run(line, on="e-1").require_success()
    assert cluster["e-1"].programs["etcd"].flags["name"] == "first"


@pytest.mark.slow
def test_a_load_balancer_keeps_the_name_that_it_was_given() -> None:
    cluster = clusters.created(clusters.DEDICATED)
    token = cluster.centre.run("token create --print-join-command", on="cp-1").out.partition("--token")[2]
    joined = cluster.run_on("lb-1", f"join {cluster['cp-1'].address}:6443 --role lb --token {token}")
    assert not joined.require_success().disruptions
    cluster["cp-1"].power_off()
    assert "kubeboot node remove lb-1`" in cluster.centre.run("reset --yes", on="lb-1").text


def test_a_wait_finds_the_log_of_a_static_pod_by_the_name_of_its_node() -> None:
    host = FakeHost("listed")
    waits = {"haproxy": ApiServerAnswers("node", "", 0), "keepalived": AddressReleased("node", "")}
    for pod, wait in waits.items():
        log = f"/var/log/pods/kube-system_{pod}-node_1/{pod}/0.log"
        host.write(log, b"2026-01-01T00:00:00Z stderr F cannot bind socket\n")
        assert wait.explain(View(host, NoApi())) == f"{pod}:\ncannot bind socket"
