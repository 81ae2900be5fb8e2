"""The steps that set up scheduled etcd snapshots, and what remains after a reset."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.components.backup import restore_steps
from kubeboot.components.etcd import own_snapshots, saved_snapshots, snapshots
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd, ObjectStore, Snapshots
from kubeboot.engine import journal
from kubeboot.engine.step import Blocked, Drift, Ok, Step, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps.files import EnsureFile
from tests.fakes import commands
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
KEY = "/etc/kubeboot/s3-credentials"
DIRECTORY = "/var/lib/etcd-snapshots"


def steps(**settings: object) -> dict[str, Step]:
    spec = ClusterSpec(etcd=Etcd(snapshots=Snapshots(**settings)))  # type: ignore[arg-type]
    return {step.id.partition("/")[2]: step for step in snapshots.steps(spec, NODE, ())}


def see(host: FakeHost) -> View:
    return View(host, NoApi())


def test_each_step_is_done_and_undone() -> None:
    made = steps()
    assert list(made) == ["directory", "record", "script", "service", "timer-file", "timer"]
    for name in ("directory", "script", "service", "timer-file"):
        converges(made[name], FakeHost("cp-1"))


def test_machines_take_their_snapshots_a_few_minutes_apart() -> None:
    neighbours = (NodeSettings(f"cp-{n}", f"192.0.2.{n}", "control_plane") for n in (11, 12, 13))
    calendars = [snapshots.calendar(Snapshots(), node)[0] for node in neighbours]
    assert [text.split(":")[1] for text in calendars] == ["15", "18", "21"]


def test_uploads_use_the_same_proxy_as_containerd() -> None:
    behind = dataclasses.replace(NODE, proxy_variables=(("HTTPS_PROXY", "http://proxy.invalid:3128"),))
    written = {step.id: step for step in snapshots.steps(ClusterSpec(), behind, ())}
    service = written["snapshots/service"]
    assert isinstance(service, EnsureFile)
    assert b'\nEnvironment="HTTPS_PROXY=http://proxy.invalid:3128"\n' in service.data


@pytest.mark.parametrize(
    ("endpoint", "host"),
    [("https://S3.invalid:443/", "s3.invalid"), ("https://s3.invalid:9000", "s3.invalid:9000")],
)
def test_the_signed_host_is_the_one_that_curl_sends(endpoint: str, host: str) -> None:
    store = ObjectStore(endpoint=endpoint, bucket="backup")
    text = snapshots.script(ClusterSpec(etcd=Etcd(snapshots=Snapshots(s3=store))), NODE)
    assert f" host:{host} " in text and f" https://{host}/backup/cp-1/" in text


def test_an_external_etcd_gets_no_snapshot_steps() -> None:
    external = Etcd(external=ExternalEtcd(endpoints=("https://192.0.2.9:2379",)))
    assert snapshots.steps(ClusterSpec(etcd=external), NODE, ()) == ()


def test_disabling_snapshots_stops_the_timer_and_keeps_existing_ones() -> None:
    world = commands.a_machine()
    (step,) = steps(enabled=False).values()
    assert step.check(see(world.host), Values()) == Ok()
    assert commands.go(commands.INIT.steps, world).failures == ()
    world.host.write(f"{DIRECTORY}/etcd-000001-20261220T120000Z.db", b"")
    found = step.check(see(world.host), Values())
    assert isinstance(found, Drift) and found.summary == "stop kubeboot-etcd-snapshot.timer"
    step.apply(world.target("cp-1"), Values())
    assert step.check(see(world.host), Values()) == Ok()
    assert len(saved_snapshots.list_snapshots(world.host, DIRECTORY)) == 1


def test_an_existing_directory_keeps_its_mode() -> None:
    host = FakeHost("cp-1")
    host.mkdir("/backup", 0o755)
    step = steps(directory="/backup")["directory"]
    assert step.check(see(host), Values()) == Ok()
    host.write("/file", b"")
    assert isinstance(steps(directory="/file")["directory"].check(see(host), Values()), Blocked)


def test_the_credentials_file_is_readable_only_by_root() -> None:
    step = steps(s3=ObjectStore(endpoint="https://s3.invalid", bucket="backup"))["credentials"]
    host = FakeHost("cp-1")
    missing = step.check(see(host), Values())
    assert isinstance(missing, Blocked) and KEY in missing.message
    host.write(KEY, b"aws_secret_access_key = secret", 0o644)
    found = converges(step, host)
    assert "0644 → 0600" in found.summary and found.diff is None and "secret" not in repr(step)
    host.chmod(KEY, 0o400)
    assert step.check(see(host), Values()) == Ok()


@pytest.mark.parametrize(
    ("existing", "starts_empty"),
    [((), True), ((snapshots.SCRIPT,), False), ((snapshots.SCRIPT, restore_steps.STARTED), True)],
)
def test_only_the_original_machine_takes_over_unrecorded_snapshots(
    existing: tuple[str, ...], starts_empty: bool
) -> None:
    host = FakeHost()
    for path in existing:
        host.write(path, b"a")
    step = snapshots.StartRecord(id="a/b", title="", on="cp-1", path=own_snapshots.SCHEDULED, data=b"")
    assert (step.check(see(host), Values()) != Ok()) is starts_empty


def test_a_reset_keeps_the_snapshots_and_reports_them() -> None:
    world = commands.a_machine()
    assert commands.go(commands.INIT.steps, world).failures == ()
    undo_list = journal.read_undos(world.host)
    assert saved_snapshots.describe_remaining(world.host, undo_list) is None
    name = f"{DIRECTORY}/etcd-000001-20261220T120000Z-cp-1-5f0c1e9a.db"
    world.host.write(name, b"all")
    world.host.write(f"{DIRECTORY}/.cp-1{saved_snapshots.UNFINISHED}.part", b"a")
    upgrade = f"{DIRECTORY}/before-v1.37.3.db"
    world.host.write(upgrade, b"all")
    own = name.rpartition("/")[2]
    world.host.write(own_snapshots.SCHEDULED, f"{own}\n".encode())
    said = saved_snapshots.describe_remaining(world.host, undo_list) or ""
    assert f"remain in {DIRECTORY} (2)" in said and said.endswith(f": cd {DIRECTORY} && rm {own}")
    assert (
        "no record of saving before-v1.37.3.db" in said
        and "only with the keys in /etc/kubernetes/pki" in said
    )
    for foreign in (
        "before-migration.sql",
        *(f"etcd-000002-20261220T120000Z-cp-{n}-5f0c1e9a.db" for n in "12"),
    ):
        other = f"{DIRECTORY}/{foreign}"
        world.host.write(other, b"all")
        said = saved_snapshots.describe_remaining(world.host, undo_list) or ""
        assert said.endswith(f": cd {DIRECTORY} && rm {own}"), "others use the directory too"
        assert saved_snapshots.list_snapshots(world.host, DIRECTORY)[0].name == own
        world.host.remove(other)
    assert commands.go(commands.reset_plan(world), world).failures == ()
    assert [path for path in world.host.files if "snapshot" in path] == [name, upgrade]
    assert world.host.unit(snapshots.TIMER).active == "inactive"
