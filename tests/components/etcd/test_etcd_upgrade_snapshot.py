"""The snapshot before an upgrade is complete and verified, or the step fails."""

from __future__ import annotations

import dataclasses
import random

import pytest

from kubeboot.base import errors
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.components.etcd.upgrade_snapshot import SaveData
from kubeboot.engine.step import Blocked, Drift, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import StandaloneContainer
from kubeboot.kube.clients.api import NoApi
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

DIRECTORY = "/backup/etcd"
URL = "https://192.0.2.11:2380"
MEMBER = LocalMember("cp-1", "registry.k8s.io/etcd:3.6.16-0", "/var/lib/etcd", URL, URL)
STEP = SaveData(id="x", title="", on="cp-1", member=MEMBER, directory=DIRECTORY, version="v1.37.3")


class Tools(FakeHost):
    """A machine on which etcd's tools exit immediately with the configured output."""

    saves = True
    status = '{"hash":1,"revision":128041,"totalKey":400,"totalSize":5300000,"version":"3.6.0"}\n'

    def start_container(self, container: StandaloneContainer) -> None:
        super().start_container(container)
        ((directory, mounted, _), *_) = container.mounts
        output = "Error: context deadline exceeded"
        if container.command[0] == "etcdutl":
            output = self.status
        elif self.saves:
            name = container.command[-1].removeprefix(f"{mounted}/")
            self.files[f"{directory}/{name}"] = File(b"data", 0o600)
        self.stop_container(container.id)
        self.files[container.log] = File(output.encode())


def save(host: Tools, version: str, goal: str = "") -> str:
    """Run the step, and return what its dry run has said."""
    step, target = dataclasses.replace(STEP, version=version, goal=goal), Target(host, NoApi())
    said = step.check(target.view, Values())
    step.apply(target, Values())
    return str(said)


def machine(kind: type[Tools] = Tools) -> Tools:
    host = kind()
    host.mkdir(DIRECTORY)
    save(host, "v1.36.8")
    host.files[f"{DIRECTORY}/etcd-000001-20261220T120000Z.db"] = File(b"by schedule")
    return host


def test_a_snapshot_is_saved_and_that_of_the_previous_upgrade_is_removed() -> None:
    host = machine()
    target = Target(host, NoApi())
    assert STEP.check(target.view, Values()) == Drift(
        f"save etcd's data in {DIRECTORY}/before-v1.37.3.db, then delete {DIRECTORY}/before-v1.36.8.db"
    )
    STEP.apply(target, Values())
    STEP.apply(target, Values())
    assert host.listdir(DIRECTORY) == ("before-v1.37.3.db", "etcd-000001-20261220T120000Z.db")
    assert host.container_table == {} and not [path for path in host.files if path.endswith(".log")]


def test_a_multi_minor_upgrade_and_its_rollback_keep_their_first_snapshot() -> None:
    host = Tools()
    host.mkdir(DIRECTORY)
    for version, goal in (("adopt", ""), ("v1.34.1", "v1.37.3"), ("v1.37.3", ""), ("v1.36.8", "")):
        save(host, version, goal)
    assert host.listdir(DIRECTORY) == ("before-v1.34.1.db", "before-v1.36.8.db", "before-v1.37.3.db")
    save(host, "v1.38.0")
    assert host.listdir(DIRECTORY) == ("before-v1.38.0.db",)


def test_only_recorded_files_are_deleted_and_the_dry_run_names_them() -> None:
    draw, versions = random.Random(11), [f"v1.{minor}.0" for minor in range(33, 38)]  # noqa: S311
    names = ("upgrade.backup", "migration.sql", "v1.36.8.db", *(f"{each}.db" for each in versions))
    for _ in range(20):
        host, foreign = machine(), {}
        for version in draw.choices(versions, k=5):
            foreign[f"{DIRECTORY}/before-{draw.choice(names)}"] = File(b"the user's, or another cluster's")
            host.files.update(foreign)
            before, said = set(host.files), save(host, version)
            assert {path: host.files.get(path) for path in foreign} == foreign
            assert all(path in said for path in before ^ set(host.files))


@pytest.mark.parametrize(
    ("saves", "status"), [(False, ""), (True, "Error: snapshot file integrity check failed")]
)
def test_the_previous_snapshot_is_kept_if_the_new_one_fails(saves: bool, status: str) -> None:
    host = machine()
    host.saves, host.status = saves, status
    with pytest.raises(errors.KubebootError) as caught:
        STEP.apply(Target(host, NoApi()), Values())
    assert caught.value.reason == "KB_SNAPSHOT_FAILED" and "Error: " in str(caught.value.output)
    assert host.listdir(DIRECTORY) == ("before-v1.36.8.db", "etcd-000001-20261220T120000Z.db")


def test_insufficient_disk_space_for_the_database_blocks_the_step() -> None:
    class Full(Tools):
        def free_bytes(self, path: str) -> int:
            return (15 if path == DIRECTORY else 100) << 20

    host = machine(Full)
    host.files[MEMBER.database] = File(bytes(8 << 20))
    found = STEP.check(Target(host, NoApi()).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_DISK"
    assert found.message == f"{DIRECTORY} has 15 MiB free, but an etcd snapshot needs 16 MiB"
