"""The workstation remembers a completed `down`, so that the same file creates one cluster on new machines."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

from kubeboot.base import yaml_text
from tests.cli.saved_clusters import SINGLE, WITH_WORKER, created, removed
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

FILE = "--config cluster.yaml"
RECORDS = ".local/state/kubeboot/removed_clusters"
WARNING = "warning: the machines are empty, and `down` on this computer has removed the cluster"


def replaced(line: str = SINGLE) -> DataCentre:
    """The cluster was removed, and its machines were reinstalled."""
    centre = removed(line)
    reinstall(centre)
    return centre


@pytest.fixture
def centre() -> DataCentre:
    return replaced()


def reinstall(centre: DataCentre, machines: str = "cp-1 w-1") -> None:
    for name in machines.split():
        centre.install(name)


def elsewhere(centre: DataCentre) -> dict[str, str]:
    return {"HOME": f"{centre.directory}/colleague"}


def text(centre: DataCentre, name: str = "cluster.yaml") -> str:
    return Path(centre.directory, name).read_text()


def assert_refused(result: Result, *texts: str) -> None:
    assert (result.code, result.changes) == (5, []), result.text
    assert WARNING not in result.text and all(each in result.text for each in texts), result.text


def assert_loss_is_not_hidden(centre: DataCentre) -> None:
    reinstall(centre)
    assert_refused(centre.run(f"up {FILE}"), "--new-cluster")


@pytest.mark.parametrize("line", [f"up {FILE}", SINGLE])
def test_it_permits_one_creation_with_a_warning(centre: DataCentre, line: str) -> None:
    before = text(centre)
    assert centre.run(line).require_success().err.count(WARNING) == 1
    assert text(centre) == before == text(created())
    assert_loss_is_not_hidden(centre)


def test_previews_do_not_use_it_up(centre: DataCentre) -> None:
    for line, code in ((f"plan {FILE}", 10), (f"up --dry-run {FILE}", 0), (f"plan {FILE}", 10)):
        result = centre.run(line)
        assert (result.code, result.changes) == (code, []) and WARNING in result.err, result.text
    assert_refused(centre.run(f"token list {FILE}"), "was removed", f"`kubeboot up {FILE}`")
    centre.run(f"up {FILE}").require_success()


def test_another_workstation_needs_the_flag(centre: DataCentre) -> None:
    for line in ("up", "plan"):
        assert_refused(centre.run(f"{line} {FILE}", env=elsewhere(centre)), "--new-cluster")


def test_a_dry_run_of_down_is_not_remembered() -> None:
    centre = created()
    centre.run(f"down --dry-run {FILE}").require_success()
    assert_loss_is_not_hidden(centre)


@pytest.mark.parametrize("end", ["unreachable", "failed", "killed"])
def test_an_incomplete_down_is_not_remembered(end: str) -> None:
    centre = created(WITH_WORKER)
    if end == "unreachable":
        centre["w-1"].power_off()
    elif end == "failed":
        centre["w-1"].fail_at("/usr/local/bin/kubelet")
    assert centre.run(f"down --yes {FILE}", kill_after=40 if end == "killed" else None).code
    assert_loss_is_not_hidden(centre)


def test_every_listed_machine_must_be_readable() -> None:
    centre = replaced(WITH_WORKER)
    centre["w-1"].power_off()
    for line in ("plan", "up", "up --limit cp-1"):
        assert_refused(centre.run(f"{line} {FILE}"), "was removed, but w-1 could not be examined")
    reinstall(centre, "w-1")
    centre.run(f"up {FILE}").require_success()


@pytest.mark.parametrize("line", ["init --single", f"restore backup {PASSPHRASE} --drill"])
def test_every_listed_machine_must_be_empty(line: str) -> None:
    centre = replaced(WITH_WORKER)
    centre.run(line, on="w-1", env=elsewhere(centre)).require_success()
    result = centre.run(f"up {FILE}")
    assert result.code and not result.changes and WARNING not in result.text, result.text


@pytest.mark.parametrize("changes", [long(1), 2, long(5), 60])
def test_an_interrupted_creation_resumes(changes: int) -> None:
    centre = replaced(WITH_WORKER)
    assert centre.run(f"up {FILE}", kill_after=changes).code == KILLED
    centre.run(f"up {FILE}").require_success()
    assert_loss_is_not_hidden(centre)


def test_a_creation_resumes_that_has_set_up_only_its_etcd() -> None:
    centre = DataCentre()
    machines = "cp-1 e-1"
    file = centre.config(machines, clusterID="0f3c1a52-7d0e-4b6a-9c11-5e2d8a4b7f60")
    centre.run(f"down --yes --config {file}").require_success()
    reinstall(centre, machines)
    changes = centre.fork().run(f"up --config {file}").require_success().changes
    count = next(n for n, each in enumerate(changes, 1) if each.subject.endswith("manifests/etcd.yaml"))
    assert centre.run(f"up --config {file}", kill_after=count).code == KILLED
    assert centre["e-1"].content("/var/lib/kubeboot/cluster-id")
    centre.run(f"up --config {file}").require_success()


@pytest.mark.parametrize("line", [f"restore backup {PASSPHRASE}", "up --new-cluster"])
def test_it_is_forgotten_when_a_successor_is_made(centre: DataCentre, line: str) -> None:
    centre.run(f"{line} {FILE}").require_success()
    assert_loss_is_not_hidden(centre)


def test_it_is_forgotten_when_init_makes_a_successor_on_the_workstation() -> None:
    centre = created()
    centre.run(f"down --yes {FILE}").require_success()
    file = centre.config("", clusterID=yaml_text.load(text(centre))["clusterID"])
    centre.run(f"init --config {file}", on="cp-1").require_success()
    assert_loss_is_not_hidden(centre)


@built_once
def _replaced_by_a_colleague() -> DataCentre:
    centre = replaced(WITH_WORKER)
    centre.run(f"up --new-cluster {FILE}", env=elsewhere(centre)).require_success()
    admin = yaml_text.load(centre["cp-1"].content("/etc/kubernetes/admin.conf"))
    admin["clusters"][0]["cluster"]["server"] = f"https://{centre['cp-1'].address}:6443"
    centre.write("admin.conf", yaml_text.dump(admin))
    return centre


@pytest.mark.parametrize(
    ("line", "on"),
    [
        (f"plan {FILE}", "workstation"),
        (f"exec {FILE} --limit w-1 -- true", "workstation"),
        ("status --kubeconfig kubeconfig", "workstation"),
        ("token list --kubeconfig admin.conf", "workstation"),
        ("status --from cp-1", "workstation"),
        ("upgrade plan -i {inventory}", "workstation"),
        ("status", "cp-1"),
    ],
)
def test_it_is_forgotten_when_any_command_sees_a_successor(line: str, on: str) -> None:
    centre = _replaced_by_a_colleague()
    assert list(Path(centre.directory, RECORDS).iterdir())
    centre.run(line.format(inventory=centre.inventory("cp-1 w-1")), on=on)
    assert_loss_is_not_hidden(centre)


def test_an_unrelated_cluster_does_not_affect_it(centre: DataCentre) -> None:
    other = f"--config {centre.config('cp-2')}"
    for line in ("up", "status", "down --yes"):
        centre.run(f"{line} {other}").require_success()
    assert centre.run(f"plan {FILE}").code == 10


def test_the_removal_of_a_copy_does_not_hide_the_loss_of_the_original() -> None:
    centre = created()
    centre.write("copy.yaml", text(centre).replace("cp-1", "cp-2"))
    for line in ("up --new-cluster", "down --yes"):
        centre.run(f"{line} --config copy.yaml").require_success()
    assert_loss_is_not_hidden(centre)


def test_it_follows_the_machines_to_a_read_only_checkout(centre: DataCentre) -> None:
    (checkout := Path(centre.directory, "checkout")).mkdir()
    centre.write("checkout/cluster.yaml", text(centre))
    (checkout / "cluster.yaml").chmod(0o400)
    checkout.chmod(0o500)
    centre.run("up --config checkout/cluster.yaml").require_success()
    checkout.chmod(0o700)
    assert text(centre, "checkout/cluster.yaml") == text(centre)


def test_it_follows_the_file_to_new_addresses() -> None:
    centre = created()  # A fork after `down` would give the file another path.
    centre.run(f"down --yes {FILE}").require_success()
    centre.write("cluster.yaml", text(centre).replace("cp-1", "cp-2"))
    assert centre.run(f"plan {FILE}").code == 10


def test_it_is_kept_in_the_state_directory() -> None:
    centre = created()
    env = {"XDG_STATE_HOME": f"{centre.directory}/state"}
    centre.run(f"down --yes {FILE}", env=env).require_success()
    assert_loss_is_not_hidden(centre)
    assert centre.run(f"plan {FILE}", env=env | elsewhere(centre)).code == 10


def test_down_succeeds_if_it_cannot_write_the_record() -> None:
    centre = created()
    result = centre.run(f"down --yes {FILE}", env={"XDG_STATE_HOME": os.devnull}).require_success()
    assert re.search(r"warning: the removal cannot be recorded .* --new-cluster", result.err)


@pytest.mark.parametrize("content", [b"", b"\xff\xfe\0", b"[]", b"{}", b"[" * 50_000, None], ids=range(6))
def test_a_damaged_record_permits_nothing(centre: DataCentre, content: bytes | None) -> None:
    (record,) = Path(centre.directory, RECORDS).iterdir()
    if content is None:
        shutil.rmtree(record.parent)
        record.mkdir(parents=True)
    else:
        record.write_bytes(content)
    assert_refused(centre.run(f"up {FILE}"), "--new-cluster")
    centre.run(f"down --yes {FILE}").require_success()
