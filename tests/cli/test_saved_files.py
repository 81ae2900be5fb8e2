"""The Cluster file and the kubeconfig that `up` saves belong to one cluster, and follow it."""

from __future__ import annotations

import functools
import json
import re
import shutil
import uuid
from pathlib import Path

import pytest

from kubeboot import render
from kubeboot.fleet.up import saved_identity
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre, Result

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UP = "up --control-plane cp-1"
SAVED = {"KUBECONFIG": "kubeconfig"}
RESTORE = f"restore backup {PASSPHRASE} --config cluster.yaml"


@functools.cache
def _created() -> DataCentre:
    centre = DataCentre()
    centre.run(UP).require_success()
    centre.run(f"backup create backup {PASSPHRASE}").require_success()
    return centre


@pytest.fixture
def centre() -> DataCentre:
    return _created().fork()


def text(centre: DataCentre, name: str) -> str:
    return Path(centre.directory, name).read_text()


def assert_current(centre: DataCentre) -> None:
    own = centre["cp-1"].read("/var/lib/kubeboot/cluster-id").decode().strip()
    saved = render.load(text(centre, "cluster.yaml"))
    assert (saved["clusterID"], saved.get("clusterState")) == (own, None)
    assert own in text(centre, "kubeconfig") and not Path(centre.directory, "kubeconfig-2").exists()
    centre.run("token list", env=SAVED).require_success()


def assert_refused(result: Result, *texts: str) -> None:
    assert result.code and not result.changes and all(each in result.text for each in texts), result.text


def as_saved_by_an_earlier_version(centre: DataCentre) -> None:
    body = re.sub(r"(?m)^(#|clusterID).*\n", "", text(centre, "cluster.yaml"))
    centre.write("cluster.yaml", f"# Apply changes with `kubeboot up --config cluster.yaml`.\n{body}")


@pytest.mark.parametrize("end", ["down", "reinstalled", "earlier version"])
def test_a_trials_files_cannot_change_its_successor(centre: DataCentre, end: str) -> None:
    if end == "down":
        centre.run("down --yes --config cluster.yaml").require_success()
    else:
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


@pytest.mark.parametrize("line", [UP, "up --config cluster.yaml", RESTORE])
def test_retired_files_serve_the_next_cluster_also_after_a_kill(centre: DataCentre, line: str) -> None:
    for _ in range(2):
        centre.run("down --yes --config cluster.yaml").require_success()
    assert_refused(centre.run("status", env=SAVED), "was removed", "kubeboot up --config")
    assert_refused(centre.run("upgrade plan"), "was removed")
    for changes in (1, 60):
        assert centre.run(line, kill_after=changes).code == KILLED
    centre.run(line).require_success()
    assert_current(centre)


def test_a_lost_cluster_is_not_replaced_by_an_empty_one(centre: DataCentre) -> None:
    centre.install("cp-1")
    for line in (UP, "plan", "up --yes --config cluster.yaml"):
        assert_refused(result := centre.run(line), "is lost", "kubeboot restore", "kubeconfig")
    for line in re.findall(r"`kubeboot ((?:down|up) .*?)`", result.err):
        centre.run(f"{line} --yes").require_success()
    assert_current(centre)


@pytest.mark.parametrize("line", ["certs rotate-ca ca", RESTORE])
def test_the_saved_kubeconfig_is_renewed_and_a_copy_says_how(centre: DataCentre, line: str) -> None:
    env = {"KUBECONFIG": centre.write("copy", text(centre, "kubeconfig"))}
    if line == RESTORE:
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
    centre.run(
        RESTORE.replace("cluster.yaml", "copy.yaml --ignore-preflight-errors FormerControlPlane")
    ).require_success()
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


def test_status_does_not_wait_for_a_cluster_that_is_down(centre: DataCentre) -> None:
    centre["cp-1"].power_off()
    start, result = centre.now, centre.run("status", env=SAVED)
    assert result.code == 1 and "outdated" not in result.text and centre.now - start < 5


def test_the_file_in_the_directory_is_the_default_except_for_down_and_restore(centre: DataCentre) -> None:
    for line in ("plan", "status", "kubeconfig", "upgrade plan", "os reboot --dry-run", "exec --dry-run ls"):
        result = centre.run(line)
        assert result.code in (0, 10) and "./cluster.yaml" in result.err, result.text
    assert_refused(centre.run("down --yes"), "--config cluster.yaml")
    assert "cluster.yaml" not in centre.run(f"restore backup {PASSPHRASE} --dry-run").err
    assert_refused(centre.run(f"up --config {centre.config('', single=False)}"), "no machines")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_recording_changes_nothing_else_in_the_file(tmp_path: Path, encoding: str, newline: str) -> None:
    def content(fields: str) -> bytes:
        lines = f"# Büro\napiVersion: kubeboot.io/v1alpha1\nkind: Cluster  # ours\n{fields}hosts: []"
        return lines.replace("\n", newline).encode(encoding)

    path, new = tmp_path / "cluster.yaml", str(uuid.uuid4())
    path.write_bytes(content(f"clusterID: '{uuid.uuid4()}'\n"))
    saved_identity.record(path, new, "removed")
    assert path.read_bytes() == content(f"clusterID: {new}\nclusterState: removed\n")


def test_a_json_file_stays_json(tmp_path: Path) -> None:
    path = tmp_path / "cluster.json"
    path.write_text('{"kind": "Cluster", "clusterID": "old", "clusterState": "removed"}')
    saved_identity.record(path, "new", None)
    assert json.loads(path.read_text()) == {"kind": "Cluster", "clusterID": "new"}
