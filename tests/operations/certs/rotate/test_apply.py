"""The order of a CA or key rotation, how it resumes after a failure, and what is refused."""

from __future__ import annotations

import dataclasses
import subprocess
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.components.rotation import rotation_steps
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.records.rotation_record import Rotation
from kubeboot.pki.build import KeyPair
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import KILLED, DataCentre, Disruptions
from tests.fakes.datacentre.clusters import (
    SINGLE,
    SMALL,
    STACKED,
    Cluster,
    at,
    created,
    kill,
)
from tests.fleet.operations import (
    ROTATE,
    after,
)

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SA, ENCRYPTION = f"{ROTATE} sa", f"{ROTATE} encryption"
SECRET = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a", "namespace": "default"}}


def server(cluster: Cluster) -> ApiServer:
    return cluster["cp-1"].programs["kube-apiserver"]


def paused(stage: str) -> Cluster:
    return after(SMALL, f"{SA} --until {stage}").cluster


def test_all_servers_trust_the_new_key_before_any_signs_with_it() -> None:
    cluster, stages, agreed = created(STACKED), [], set()
    old = server(cluster).key_ids

    def watch(event: Any) -> None:
        keys = [each.key_ids for each in cluster.centre.running(ApiServer)]
        agreed.update(signer[0] in trusted for signer in keys for trusted in keys)
        if record := cluster.read_record(Rotation):
            stages.append(record.stage)

    report = cluster.run(SA, listen=watch).require_success()
    assert agreed == {True} and report.disrupted("stop", "kube-apiserver") == ["cp-1", "cp-2", "cp-3"] * 3
    assert list(dict.fromkeys(stages)) == ["create", "trust", "sign", "distrust", "clean"]
    assert len(server(cluster).key_ids) == 1 and server(cluster).key_ids != old
    record = cluster.read_record(Rotation)
    assert record.finished and record.signed_at and report.states["cp-3"] == "changed"


def test_secrets_are_re_encrypted_before_the_old_key_is_distrusted() -> None:
    """A snapshot that is restored between the last two stages brings back Secrets with the old key."""
    cluster = after(SMALL, f"{ENCRYPTION} --until sign").cluster
    new, old, *_ = server(cluster).keys
    cluster.write_record(dataclasses.replace(cluster.read_record(Rotation), stage="distrust"))
    cluster.store.put("secrets", SECRET, old)
    cluster.run(ENCRYPTION).require_success()
    assert cluster.store.tables["secrets"]["default/a"].key == new and old not in server(cluster).keys


def test_a_rotation_stops_at_the_requested_stage_and_resumes_from_there() -> None:
    cluster = paused("trust")
    old, new = server(cluster).key_ids
    assert [old] == server(created(SMALL)).key_ids and not cluster.read_record(Rotation).finished
    assert cluster.run(SA).require_success().disrupted("stop", "kube-apiserver") == ["cp-1"] * 2
    assert server(cluster).key_ids == [new] and cluster.read_record(Rotation).finished


def test_each_rotation_has_a_new_key_and_records_who_started_it() -> None:
    first = after(SMALL, SA).cluster.read_record(Rotation)
    second = after(SMALL, SA, f"{SA} --until create").cluster.read_record(Rotation)
    assert first.new == second.old and second.new not in (first.old, first.new)
    assert (second.subject, second.stage) == ("sa", "create") and second.started_by.endswith("@workstation")


@pytest.mark.parametrize(("stage", "restarts"), [("create", 0), ("trust", 1), ("sign", 2)])
def test_a_rollback_reverts_only_the_stages_that_have_begun(stage: str, restarts: int) -> None:
    cluster = paused(stage)
    report = cluster.run(f"{SA} --undo").require_success()
    assert len(report.disrupted("stop", "kube-apiserver")) == restarts
    renewals = [each["host"] for each in report.of_kind("HostStage") if "tokens" in each["stage"]]
    assert renewals == (["cp-1", "cp-1", "w-1"] if stage == "sign" else [])
    record = cluster.read_record(Rotation)
    assert record.finished and record.undone and server(cluster).key_ids == server(created(SMALL)).key_ids


def test_a_killed_rollback_can_only_be_finished() -> None:
    cluster = paused("trust")
    assert cluster.run(f"{SA} --undo", listen=at("finishing", kill)).code == KILLED
    cluster.run(SA).require_refusal("KB_ROTATION", "the rollback", f"{SA} --undo")
    assert not cluster.run(f"{SA} --undo").require_success().disruptions
    assert cluster.read_record(Rotation).finished


def test_a_server_that_does_not_trust_the_new_key_stops_the_run() -> None:
    cluster = created(SMALL)
    old = server(cluster).key_ids

    def ignore_new_key(event: Any) -> None:
        for each in cluster.centre.running(ApiServer):
            each.key_ids = old

    report = cluster.run(SA, listen=ignore_new_key)
    assert report.code == 1 and cluster.read_record(Rotation).stage == "trust"
    assert all(
        "does not verify tokens with the expected keys" in each["message"] for each in report.last["hosts"]
    )


def test_the_old_key_stays_trusted_while_pods_on_unreached_nodes_need_new_tokens() -> None:
    cluster = created(SMALL).only("cp-1")
    cluster.deploy(
        volumes=[{"name": "api", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]
    )
    report = cluster.run(SA)
    assert report.code == 1 and "pods on w-1, which this run does not reach" in report.out
    assert len(server(cluster).key_ids) == 2


@pytest.mark.parametrize(
    ("stage", "flag", "left"),
    [("", "", "create trust sign distrust"), ("sign", "", "sign distrust"), ("trust", "--undo", "trust")],
)
def test_the_plan_lists_the_remaining_stages(stage: str, flag: str, left: str) -> None:
    stages = (paused(stage) if stage else created(SMALL)).run(f"{SA} {flag} --dry-run").last["stages"]
    assert [each["stage"] for each in stages] == left.split()
    assert stages[-1]["title"] == f"servers no longer accept the {'new' if flag else 'old'} key"


# The preconditions of a rotation.


def test_a_rotation_needs_all_control_planes() -> None:
    cluster = created(STACKED).only("cp-1 cp-3")
    cluster.run(SA).require_refusal("KB_ROTATION", cluster["cp-2"].address, "specify all machines")


def test_a_rollback_is_refused_before_a_rotation_and_during_its_last_stage() -> None:
    created(SMALL).run(f"{SA} --undo").require_refusal("KB_ROTATION", "nothing to undo", SA)
    cluster = paused("sign")
    assert cluster.run(SA, kill_after=Disruptions(1)).code == KILLED
    cluster.run(f"{SA} --undo").require_refusal("KB_ROTATION", "can no longer be rolled back", SA)


def test_only_one_rotation_runs_at_a_time() -> None:
    paused("trust").run(ENCRYPTION).require_refusal("KB_ROTATION", "the rotation of sa, which", SA)


def test_a_rotation_does_not_continue_without_the_copies_of_its_keys() -> None:
    cluster = paused("sign")
    cluster["cp-1"].remove("/etc/kubernetes/rotation/new.key")
    cluster.run(SA).require_refusal("KB_PKI", "no control plane has the copies", "from a backup")


def test_the_encryption_key_is_not_rotated_without_encryption() -> None:
    report = created(SINGLE, apiServer={"encryptSecrets": False}).run(ENCRYPTION)
    report.require_refusal("KB_ROTATION", "does not encrypt Secrets", "apiServer.encryptSecrets")


def test_the_encryption_key_is_not_rotated_if_a_secret_is_not_found_in_etcd() -> None:
    cluster = created(SMALL)
    with mock.patch.object(cluster.store, "entries", return_value=cluster.store.entries()):
        cluster.put(SECRET)
        cluster.run(ENCRYPTION).require_refusal("KB_ROTATION", "/registry/secrets/default/a")
    cluster.run(f"{ENCRYPTION} --until create").require_success()


def with_own_ca(directory: Path, options: str = "") -> Cluster:
    command = "openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -keyout ca.key -out ca.crt -subj /CN=own"
    subprocess.run(f"{command} {options}".split(), check=True, capture_output=True, cwd=directory)
    cluster = Cluster(DataCentre(), SINGLE)
    for name in ("ca.crt", "ca.key"):
        cluster["cp-1"].write(f"/etc/kubernetes/pki/{name}", (directory / name).read_bytes(), 0o600)
    cluster.run_on("cp-1", "init").require_success()
    return cluster


@pytest.mark.needs("openssl")
def test_a_ca_from_openssl_is_accepted(tmp_path: Path) -> None:
    cluster = with_own_ca(tmp_path)
    for stage in ("create", "trust"):
        cluster.run(f"{ROTATE} ca --until {stage}").require_success()


@pytest.mark.needs("openssl")
def test_a_ca_with_pathlen_0_is_refused_but_a_rotation_by_an_earlier_version_is_rolled_back(
    tmp_path: Path,
) -> None:
    cluster = with_own_ca(tmp_path, "-addext basicConstraints=critical,CA:TRUE,pathlen:0")
    cluster.run(f"{ROTATE} ca").require_refusal("KB_ROTATION", "pathlen:0")
    old = KeyPair((tmp_path / "ca.crt").read_bytes(), (tmp_path / "ca.key").read_bytes())
    new = rotation_steps.new_pair("ca", ClusterSpec())
    for path, data in rotation_steps.pair_files(rotation_steps.Pairs(old, new)).items():
        cluster["cp-1"].write(path, data, 0o600)
    cluster.write_record(Rotation("ca", *map(rotation_steps.fingerprint, (old, new)), "trust"))
    cluster.run(f"{ROTATE} ca").require_refusal("KB_ROTATION", "pathlen:0")
    cluster.run(f"{ROTATE} ca --undo").require_success()
