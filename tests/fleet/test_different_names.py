"""Commands work when a machine's host name, inventory name and Node name differ.

The machine `cp-1` is `listed-cp-1` in the inventory, and its Node is `node-cp-1`. A dedicated etcd member has
its inventory name.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import OLD, SMALL, Cluster
from tests.fakes.datacentre.store import name_of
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


@functools.cache
def _created(machines: str) -> Cluster:
    cluster = Cluster(Renaming(has_ipv6=True), machines)
    cluster.run("up", {"kubernetesVersion": OLD}).require_success()
    cluster.centre.run_timers()
    return cluster


def created(machines: str) -> Cluster:
    return _created(machines).fork()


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
    assert "node remove node-cp-2" in result.text and "node remove node-cp-1" not in result.text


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
    assert "node remove node-cp-1" in text and "node remove spare" not in text


@pytest.mark.long
def test_local_commands_work_if_the_member_has_yet_another_name() -> None:
    cluster = Cluster(Renaming(), SMALL)
    flags = {"name": "member", "initial-cluster": f"member=https://{cluster['cp-1'].address}:2380"}
    arguments = [{"name": name, "value": value} for name, value in flags.items()]
    cluster.run("up", {"etcd": {"extraArgs": arguments}}).require_success()
    snapshot = ("etcd snapshot save ./a.db", "etcd snapshot restore ./a.db --yes")
    for line in ("doctor", "status", "etcd status", *snapshot, "init", "certs renew", "reset --yes"):
        cluster.centre.run(line, on="cp-1").require_success()
