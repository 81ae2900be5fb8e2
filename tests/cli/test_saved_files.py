"""The Cluster file and the kubeconfig that `up` saves belong to one cluster, and follow it."""

from __future__ import annotations

import json
import re
import shutil
import uuid
from pathlib import Path

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.cluster import succession
from kubeboot.migrations import saved_files as earlier_files
from tests.cli.saved_clusters import WITH_WORKER, created, removed
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre, Result
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UP = "up --control-plane cp-1"
SAVED = {"KUBECONFIG": "kubeconfig"}
RESTORE = f"restore backup {PASSPHRASE} --config cluster.yaml"
FORMER = "--ignore-preflight-errors FormerControlPlane"


@pytest.fixture
def centre() -> DataCentre:
    return created()


def text(centre: DataCentre, name: str) -> str:
    return Path(centre.directory, name).read_text()


def assert_current(centre: DataCentre) -> None:
    own = centre["cp-1"].read("/var/lib/kubeboot/cluster-id").decode().strip()
    saved = yaml_text.load(text(centre, "cluster.yaml"))
    assert saved["clusterID"] and "clusterState" not in saved
    centre.run("token list --config cluster.yaml").require_success()
    assert own in text(centre, "kubeconfig") and not Path(centre.directory, "kubeconfig-2").exists()
    centre.run("token list", env=SAVED).require_success()


def assert_refused(result: Result, *texts: str) -> None:
    assert result.code and not result.changes and all(each in result.text for each in texts), result.text


def as_saved_by_an_earlier_version(centre: DataCentre) -> None:
    body = re.sub(r"(?m)^(#|clusterID).*\n", "", text(centre, "cluster.yaml"))
    centre.write("cluster.yaml", f"# Apply changes with `kubeboot up --config cluster.yaml`.\n{body}")


@pytest.mark.parametrize("end", ["down", long("reinstalled"), "earlier version"])
def test_a_trials_files_cannot_change_its_successor(end: str) -> None:
    centre = removed() if end == "down" else created()
    if end != "down":
        centre.install("cp-1")
    if end == "earlier version":
        as_saved_by_an_earlier_version(centre)
    centre.run(f"{UP} --save-to prod").require_success()
    for line in ("down --yes --config cluster.yaml", UP, "up", "os reboot", "token create", "exec -- true"):
        assert_refused(centre.run(line), "KB_OTHER_CLUSTER")
    assert_refused(centre.run("token create", env=SAVED), "kubeconfig is outdated")


def test_the_file_of_an_earlier_version_gets_its_id(centre: DataCentre) -> None:
    as_saved_by_an_earlier_version(centre)
    centre.run("up").require_success()
    assert_current(centre)


@pytest.mark.parametrize("line", [long(UP), "up --config cluster.yaml", RESTORE])
def test_the_files_serve_the_next_cluster_also_after_a_kill(line: str) -> None:
    centre = removed()
    centre.run("down --yes --config cluster.yaml").require_success()  # A second `down` keeps the record.
    assert_refused(centre.run("status", env=SAVED), "was removed", "kubeboot up --config")
    assert_refused(centre.run("upgrade plan"), "was removed")
    for changes in (1, 60):
        assert centre.run(line, kill_after=changes).code == KILLED
    centre.run(line).require_success()
    assert_current(centre)


def test_a_lost_cluster_is_not_replaced_by_an_empty_one(centre: DataCentre) -> None:
    centre.install("cp-1")
    for line in (UP, "plan", "up --yes --config cluster.yaml"):
        assert_refused(result := centre.run(line), "is lost", "kubeboot restore", "remove clusterID")
    assert_refused(centre.run(line, env={"KUBEBOOT_NEW_CLUSTER": "true"}), "is lost")
    (line,) = re.findall(r"`kubeboot ((?:down|up) .*?)`", result.err)
    centre.run(line).require_success()
    assert_current(centre)


def test_a_copy_of_the_kubeconfig_works_after_a_restore(centre: DataCentre) -> None:
    env = {"KUBECONFIG": centre.write("copy", text(centre, "kubeconfig"))}
    centre.install("cp-1")
    centre.run(f"restore backup {PASSPHRASE} --config {centre.config('cp-1')}").require_success()
    for line in ("token create", "token create --config cluster.yaml", "os reboot --dry-run"):
        centre.run(line, env=env).require_success()


@pytest.mark.parametrize("line", ["certs rotate-ca ca", "up --new-cluster"])
def test_the_saved_kubeconfig_is_renewed_and_a_copy_says_how(centre: DataCentre, line: str) -> None:
    env = {"KUBECONFIG": centre.write("copy", text(centre, "kubeconfig"))}
    if line.startswith("up"):
        centre.install("cp-1")
    centre.run(line).require_success()
    assert_current(centre)
    assert_refused(result := centre.run("token create", env=env))
    assert_refused(centre.run("status", env=env), "outdated")
    (renewal,) = re.findall(r"`KUBECONFIG=copy kubeboot (.*?)`", result.err)
    centre.run(renewal, env=env).require_success()
    centre.run("token list", env=env).require_success()
    centre["cp-1"].power_off()
    assert "using the machines in" in centre.run("doctor", env=env).err


def test_a_restored_copy_leaves_the_originals_files_alone(centre: DataCentre) -> None:
    before = text(centre, "kubeconfig")
    centre.write("copy.yaml", text(centre, "cluster.yaml").replace("cp-1", "cp-9"))
    centre.run(RESTORE.replace("cluster.yaml", f"copy.yaml {FORMER}")).require_success()
    centre.run("kubeconfig --merge --config copy.yaml --context copy").require_success()
    centre.run("token list --config copy.yaml --context copy").require_success()
    assert_refused(centre.run("token create --config cluster.yaml --context copy"), "KB_OTHER_CLUSTER")
    centre.run("down --yes --config copy.yaml").require_success()
    assert text(centre, "kubeconfig") == before
    assert_current(centre)


def test_doctor_does_not_examine_the_cluster_that_took_the_files_name(centre: DataCentre) -> None:
    shutil.move(Path(centre.directory, "cluster.yaml"), Path(centre.directory, "first.yaml"))
    centre.run("up --control-plane cp-2").require_success()
    assert_refused(centre.run("os reboot", env=SAVED), "KB_OTHER_CLUSTER")
    centre["cp-1"].power_off()
    assert_refused(result := centre.run("doctor", env=SAVED), "--config FILE")
    assert not result.contacted


def test_status_soon_reports_a_cluster_that_is_down(centre: DataCentre) -> None:
    centre["cp-1"].power_off()
    start, result = centre.now, centre.run("status", env=SAVED)
    assert result.code == 1 and "outdated" not in result.text and centre.now - start < 22


def test_the_file_in_the_directory_is_the_default_except_for_down_and_restore(centre: DataCentre) -> None:
    for line in ("plan", "status", "kubeconfig", "upgrade plan", "os reboot --dry-run", "exec --dry-run ls"):
        result = centre.run(line)
        assert result.code in (0, 10) and "./cluster.yaml" in result.err, result.text
    assert_refused(centre.run("down --yes"), "--config cluster.yaml")
    assert "cluster.yaml" not in centre.run(f"restore backup {PASSPHRASE} --dry-run").err
    assert_refused(centre.run(f"up --config {centre.config('', single=False)}"), "no machines")


def test_a_layer_with_other_machines_is_another_cluster(centre: DataCentre) -> None:
    before = [text(centre, name) for name in ("cluster.yaml", "kubeconfig")]
    both = f"--config cluster.yaml --config {centre.config('cp-2', clusterName='staging')}"
    for line in ("up", "token create", "down --yes"):
        result = centre.run(f"{line} {both}").require_success()
        assert "cp-1" not in {
            *result.contacted,
            *(getattr(each.where, "name", "") for each in result.changes),
        }
    assert [text(centre, name) for name in ("cluster.yaml", "kubeconfig")] == before


def test_a_layer_that_keeps_a_machine_does_not_hide_a_loss(centre: DataCentre) -> None:
    centre.install("cp-1")
    layer = centre.write("more.yaml", re.sub(r"(?m)^clusterID.*\n", "", text(centre, "cluster.yaml")))
    assert_refused(centre.run(f"up --config cluster.yaml --config {layer}"), "more.yaml --new-cluster")


@pytest.mark.parametrize("flag", ["", long("--new-cluster")])
def test_a_copied_directory_gets_its_own_kubeconfig(centre: DataCentre, flag: str) -> None:
    Path(centre.directory, "staging").mkdir()
    copy = text(centre, "cluster.yaml").replace("cp-1", "cp-2")
    centre.write("staging/cluster.yaml", copy if flag else re.sub(r"(?m)^clusterID.*\n", "", copy))
    centre.write("staging/kubeconfig", text(centre, "kubeconfig"))
    result = centre.run(f"up --config staging/cluster.yaml {flag}").require_success()
    assert f"kubeconfig leads to another cluster, at https://{centre['cp-1'].address}" in result.err
    assert centre.run("token create --kubeconfig staging/kubeconfig-2").contacted == {"cp-2"}
    assert text(centre, "staging/kubeconfig") == text(centre, "kubeconfig")


@pytest.mark.parametrize("line", ["up --new-cluster", f"restore backup {PASSPHRASE} {FORMER}"])
def test_a_copy_with_other_machines_does_not_stand_for_the_original(centre: DataCentre, line: str) -> None:
    centre.write("copy.yaml", text(centre, "cluster.yaml").replace("cp-1", "cp-2"))
    centre.run(f"{line} --config copy.yaml").require_success()
    assert_refused(centre.run("token create --config copy.yaml --kubeconfig kubeconfig"), "KB_OTHER_CLUSTER")
    for command, place in (("down --yes --from cp-1", "workstation"), ("token create", "cp-1")):
        assert_refused(
            centre.run(command, on=place, env={"KUBEBOOT_CONFIG": "copy.yaml"}), "KB_OTHER_CLUSTER"
        )
    assert centre.run("token create --config copy.yaml", on="cp-1").require_success().contacted == {"cp-2"}
    assert_refused(centre.run("kubeconfig --merge --config copy.yaml", env=SAVED), "KB_KUBECONFIG")
    centre.run("token create --config cluster.yaml --kubeconfig kubeconfig").require_success()
    centre.write("cluster.yaml", text(centre, "copy.yaml"))
    assert "was not recognized" in centre.run("token create", env=SAVED).err


def test_the_file_works_on_the_workers_of_its_cluster_and_of_a_successor() -> None:
    first, successor = created(WITH_WORKER), removed(WITH_WORKER)
    successor.run("up").require_success()
    for centre in (first, successor):
        centre.run("status --config cluster.yaml", on="w-1").require_success()


def test_a_change_warns_if_the_directory_has_another_cluster(centre: DataCentre) -> None:
    assert "warning" not in centre.run("token create", env=SAVED).require_success().err
    centre.run("up --control-plane cp-2 --save-to prod").require_success()
    env = {"KUBECONFIG": "prod/kubeconfig"}
    assert "warning" not in centre.run("token list", env=env).require_success().err
    assert "--config cluster.yaml" in centre.run("token create", env=env).require_success().err
    assert "--config cluster.yaml" in centre.run("token create", on="cp-2").require_success().err
    centre.write("cluster.yaml", text(centre, centre.config("cp-1")))
    assert "--config cluster.yaml" in centre.run("token create", env=env).require_success().err
    assert "warning" not in centre.run("token create", env=SAVED).require_success().err


def test_a_worker_that_down_has_missed_is_named() -> None:
    centre = created(WITH_WORKER)
    centre["w-1"].power_off()
    assert centre.run("down --yes --config cluster.yaml").code == 1
    centre.fork().run("up --limit cp-1").require_success()
    centre["w-1"].power_on()
    assert_refused(centre.run("up"), "w-1", "sudo kubeboot reset")
    centre.run("reset --yes", on="w-1").require_success()
    centre.run("up").require_success()


@pytest.mark.parametrize("changes", [2, long(10)])
def test_an_interrupted_first_run_keeps_its_id(changes: int) -> None:
    centre = DataCentre()
    assert centre.run(UP, kill_after=changes).code == KILLED
    centre.run("up --config cluster.yaml").require_success()
    assert centre["cp-1"].read("/var/lib/kubeboot/cluster-id").decode().strip() in text(
        centre, "cluster.yaml"
    )


def test_a_handwritten_file_is_told_its_id_and_init_follows_down() -> None:
    centre = DataCentre()
    result = centre.run(f"up --config {centre.config('cp-1')}").require_success()
    (saved,) = re.findall(r"`clusterID: (.*?)`", result.err)
    centre.run("down --yes --from cp-1").require_success()
    for _ in range(2):
        centre.run(f"init --config {centre.config('', clusterID=saved)}", on="cp-1").require_success()
    centre.run("reset --yes --force", on="cp-1").require_success()
    assert_refused(centre.run(f"up --config {centre.config('cp-1', clusterID=saved)}"), "is lost")


def test_an_earlier_cluster_state_allows_one_creation(centre: DataCentre) -> None:
    before = text(centre, "cluster.yaml")
    centre.write("cluster.yaml", f"{before}clusterState: removed\n")
    centre.install("cp-1")
    centre.run("up").require_success()
    assert text(centre, "cluster.yaml") == before
    assert_current(centre)


def test_a_record_is_void_once_one_of_its_machines_has_lost_it() -> None:
    saved = str(uuid.uuid4())
    record = succession.Vacancy("removed", saved, ("cp-1", "cp-2"))
    assert succession.find_vacancy(saved, {"cp-2": record, "cp-3": None}) == record
    assert succession.find_vacancy(saved, {"cp-1": None, "cp-2": record}) is None
    assert succession.find_vacancy(str(uuid.uuid4()), {"cp-2": record}) is None


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "clusterID: new\n"),
        ('"clusterID":\n  old  # ours\nclusterState: removed\n', '"clusterID":\n  old  # ours\n'),
    ],
)
def test_converting_changes_nothing_else(
    tmp_path: Path, encoding: str, newline: str, before: str, after: str
) -> None:
    def content(fields: str) -> bytes:
        lines = f"# Büro\napiVersion: kubeboot.io/v1alpha1\nkind: Cluster  # ours\n{fields}hosts: []"
        return lines.replace("\n", newline).encode(encoding)

    path = tmp_path / "cluster.yaml"
    path.write_bytes(content(before))
    assert earlier_files.convert(path, "new") and path.read_bytes() == content(after)


@pytest.mark.parametrize(
    "content", ["kind: Cluster", '"kind": Cluster\n', "kind: Cluster\nclusterState:\n  removed\n"]
)
def test_a_file_that_cannot_be_edited_safely_stays(tmp_path: Path, content: str) -> None:
    path = tmp_path / "cluster.yaml"
    path.write_text(content)
    assert not earlier_files.convert(path, "new") and path.read_text() == content


def test_a_json_file_stays_json(tmp_path: Path) -> None:
    path = tmp_path / "cluster.json"
    path.write_text('{"kind": "Cluster", "clusterID": "old", "clusterState": "removed"}')
    earlier_files.convert(path, "new")
    assert json.loads(path.read_text()) == {"kind": "Cluster", "clusterID": "old"}
