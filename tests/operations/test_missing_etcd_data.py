"""If etcd's disk is missing on a control plane, every command reports it, and none creates a new cluster."""

from __future__ import annotations

import dataclasses
import datetime
import json
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.cli import cluster_selection
from kubeboot.cluster.etcd import local
from kubeboot.components.etcd import data
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable
from kubeboot.operations.doctor import drift
from kubeboot.operations.etcd import status as etcd_status
from kubeboot.operations.status import status
from tests.cli.support import run
from tests.fakes.pictures import differing, essence
from tests.fakes.typed import type_etcd, type_init
from tests.fakes.world import World
from tests.operations.etcd.test_etcd_status import SAID, THREE, Told
from tests.operations.setup.test_existing_cluster import a_cluster

pytestmark = pytest.mark.sim

NOW = datetime.datetime(2026, 11, 20, tzinfo=datetime.UTC)
MISSING = "etcd's data is missing: /dev/sdb1 is not mounted at /var/lib/etcd-ssd"


def without_its_disk(world: World) -> World:
    """Return the machine as it is after a boot in which etcd's disk was not mounted."""
    world.host.write(data.MOUNT, b"/dev/sdb1 /var/lib/etcd-ssd\n")
    world.host.remove(world.host.symlinks[data.LINK])
    world.api.unavailable = "connection refused"
    return world


def test_init_is_refused_and_changes_nothing() -> None:
    world = without_its_disk(a_cluster())
    before = essence(world)
    with pytest.raises(errors.PreflightFailed, match="is not mounted") as raised:
        type_init(world)
    assert (raised.value.message, raised.value.reason) == (MISSING, "KB_ETCD_DATA_MISSING")
    assert "etcd then starts automatically" in str(raised.value.hint)
    assert differing(before, essence(world)) == {}


def test_etcd_init_does_not_create_a_new_etcd() -> None:
    world = World("etcd-1")
    type_etcd(world)
    world.host.stop("kubelet.service")
    world.host.remove_tree("/var/lib/etcd/member")
    with pytest.raises(errors.PreflightFailed, match="/var/lib/etcd is empty"):
        type_etcd(world)


def test_status_reports_the_missing_data_first() -> None:
    world = without_its_disk(a_cluster())
    found = status.read_status(world.host, world.api, NOW)
    assert found.missing_data is not None and not found.healthy
    with (
        mock.patch.object(status, "read_status", lambda *given: found),
        mock.patch.object(cluster_selection, "LocalView", lambda: world.host),
    ):
        shown, said = run("status"), run("status", "-o", "json")
    assert shown.code == 1 and shown.out.startswith(f"{MISSING}\nhint: mount it there again")
    about = json.loads(said.out)["missingEtcdData"]
    assert (about["problem"], about["mount"]) == (MISSING, "/var/lib/etcd-ssd")


def test_doctor_does_not_advise_rerunning_a_command() -> None:
    world = without_its_disk(a_cluster())
    plan = mock.Mock(side_effect=AssertionError)
    assert list(drift.by_plan(plan, "cp-1", world.host, world.api, "sudo kubeboot init")) == []


def test_etcd_status_reports_why_the_local_member_is_unavailable() -> None:
    world = without_its_disk(a_cluster())
    mine = dataclasses.replace(THREE[0], name="first")
    others = Told(mine, *THREE[1:], m2=SAID, m3=SAID)
    with (
        mock.patch.object(etcd_status, "LocalView", lambda: world.host),
        mock.patch.object(local, "connect", lambda host: others),
    ):
        members = etcd_status.status().members
        assert str(members[0].problem).startswith(MISSING) and members[1].problem is None
        with (
            mock.patch.object(others, "stored_members", mock.Mock(side_effect=EtcdUnavailable("none"))),
            pytest.raises(EtcdUnavailable, match="is not mounted"),
        ):
            etcd_status.status()
