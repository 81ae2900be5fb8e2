"""Snapshots leave a machine only as encrypted backups. An existing destination keeps getting its copies."""

from __future__ import annotations

import itertools
from typing import Any

import pyrage
import pytest

from kubeboot.base import errors
from kubeboot.components.backup import key_copy
from kubeboot.components.etcd import snapshots
from kubeboot.config import existing_cluster
from kubeboot.plans import settings
from tests.fakes.backups import any_destination
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import DEDICATED, SMALL, Cluster, by_kubeadm, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.datacentre.machine import Machine
from tests.fakes.distributions import provides
from tests.variants import long

pytestmark = pytest.mark.sim

KEY = str(pyrage.x25519.Identity.generate().to_public())
COPY = 'cp "$1" /mnt/a'
BUCKET = {"endpoint": "https://s3.invalid", "bucket": "etcd"}


def with_snapshots(**fields: object) -> dict[str, Any]:
    return {"etcd": {"snapshots": fields}}


def offer_age(machine: Machine) -> None:
    machine.repository["age"] = provides("age")


def is_accepted(before: dict[str, Any] | None, after: dict[str, Any]) -> bool:
    old, new = (existing_cluster.from_data(with_snapshots(**each or {})) for each in (before, after))
    cluster = settings.NoCluster() if before is None else settings.ExistingCluster(old)
    try:
        settings.resolve_cluster(settings.Request(new), cluster)
    except errors.ConfigInvalid as error:
        assert "etcd.snapshots.recipients" in error.message
        return False
    return True


@pytest.mark.parametrize(
    ("field", "one", "other"), [("command", COPY, f"{COPY}2"), ("s3", BUCKET, {**BUCKET, "bucket": "other"})]
)
def test_no_place_begins_to_get_plain_snapshots(field: str, one: object, other: object) -> None:
    states = [
        {field: place, "recipients": keys, "enabled": enabled}
        for place, keys, enabled in itertools.product((one, other), ([], [KEY]), (True, False))
    ]
    for before, after in itertools.product((None, {}, *states), states):
        is_harmless = bool(after["recipients"]) or not after["enabled"]
        assert is_accepted(before, after) == (is_harmless or before == after), (before, after)


def test_other_settings_of_an_existing_destination_can_change() -> None:
    assert is_accepted({"s3": BUCKET}, {"s3": {**BUCKET, "credentialsFile": "/root/key"}, "keep": 9})
    assert not is_accepted({"s3": BUCKET}, {"command": COPY})


@pytest.mark.slow
def test_every_command_that_sets_up_etcd_refuses_a_new_destination() -> None:
    plain, empty = with_snapshots(command=COPY), Cluster(DataCentre(), SMALL)
    file = empty.centre.config({}, **plain)
    reports = (
        empty.run("up", plain),
        empty.run_on("cp-1", f"init --config {file}"),
        empty.run_on("e-1", f"etcd init --config {file}"),
        empty.run_on(
            "workstation", f"cloud-init --to data --control-plane-endpoint k.invalid --config {file}"
        ),
        created(DEDICATED).run("up", plain),
        by_kubeadm(SMALL).run("adopt --yes", plain),
    )
    for report in reports:
        report.require_refusal("KB_CONFIG", "etcd.snapshots.recipients")
    empty.run("down --yes", plain).require_success()


@pytest.mark.slow
@pytest.mark.parametrize("origin", [SMALL, DEDICATED, long(V1_4)])
def test_an_existing_destination_keeps_running_and_fails_last(origin: str) -> None:
    cluster = revived(V1_4) if origin == V1_4 else created(origin)
    name = "e-1" if origin == DEDICATED else "cp-1"
    with any_destination():
        cluster.run("up", with_snapshots(command=COPY)).require_success()
    report = cluster.run("up", with_snapshots(command=COPY, keep=7))
    assert (report.code, report.last["reason"]) == (1, "KB_DECISION") and "recipients" in report.out
    script = cluster[name].content(snapshots.SCRIPT).decode()
    assert COPY in script and "keep=7" in script
    offer_age(cluster[name])
    way_out = {"recipients": [KEY]} if origin == DEDICATED else {"command": None}
    cluster.run("up --install-packages", with_snapshots(**way_out)).require_success()


@pytest.mark.slow
def test_a_cluster_with_such_a_destination_can_be_restored() -> None:
    cluster, plain = created(SMALL), with_snapshots(command=COPY)
    cluster.run(f"backup create ./older.backup {PASSPHRASE}").require_success()
    with any_destination():
        cluster.run("up", plain).require_success()
    cluster.run_on("cp-1", "etcd snapshot save saved.db").require_success()
    cluster.run_on("cp-1", "etcd snapshot restore saved.db --yes").require_success()
    cluster["cp-1"].power_off()
    cluster.only("cp-2 w-1").run(f"restore ./older.backup {PASSPHRASE} --yes", plain).require_success()
    assert COPY.encode() in cluster["cp-2"].content(snapshots.SCRIPT)


@pytest.mark.slow
def test_the_backups_of_etcd_machines_get_the_keys_without_ssh() -> None:
    cluster = Cluster(DataCentre(), "cp-1")
    file = cluster.centre.config({}, **with_snapshots(command=COPY, recipients=[KEY]))
    offer_age(cluster["e-1"])
    cluster.run_on("e-1", f"etcd init --config {file} --install-packages").require_success()
    cluster.centre.run("etcd export etcd.access", on="e-1").require_success()
    cluster.run_on("cp-1", "init --external-etcd etcd.access").require_success()
    assert cluster.store.get("configmaps", f"kube-system/{key_copy.NAME}")
    cluster.run_on("cp-1", "init").require_success()
