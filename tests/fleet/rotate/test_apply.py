"""The order of a CA or key rotation, how it resumes after a failure, and what is refused."""

from __future__ import annotations

import dataclasses
import subprocess
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot import errors
from kubeboot.components.rotation import rotation_steps
from kubeboot.components.rotation.rotation_steps import Pairs
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.fleet.options import FleetResult, RotateOptions
from kubeboot.fleet.rotate import apply, checks, preview
from kubeboot.fleet.rotate import begin as rotate_begin
from kubeboot.fleet.rotate import stages as rotate_stages
from kubeboot.kube.records.rotation_record import STAGES, Rotation
from kubeboot.pki import build
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd
from tests.fakes.fleet import PLANES, World

pytestmark = pytest.mark.sim

NAMES = (*PLANES, "w-1", "w-2")
RECORD = Rotation("sa", "old", "new", started_by="alice@ws1", started_at="2026-12-20T05:00:00+00:00")
OLD, NEW = (rotation_steps.new_pair("sa", ClusterSpec()) for _ in range(2))
PAIRS = Pairs(OLD, NEW)


class _Plans:
    """Returns an empty plan for every part, and collects the rotation records."""

    def __init__(self, records: list[Rotation]) -> None:
        self._records = records

    def plan_record(self, host: str, record: Rotation) -> Plan:
        self._records.append(record)
        return Plan("rotate-ca", "record", ())

    def __getattr__(self, name: str) -> Callable[..., Plan]:
        return lambda *_, **__: Plan("rotate-ca", name, ())


@pytest.fixture
def records(world: World, monkeypatch: pytest.MonkeyPatch) -> list[Rotation]:
    """Return the list of written records, in a cluster whose servers pass every check."""
    made: list[Rotation] = []
    world.members |= {*NAMES}
    monkeypatch.setattr(rotate_begin, "use_version", lambda *_, **__: None)
    monkeypatch.setattr(rotate_stages, "plans", _Plans(made))
    monkeypatch.setattr(rotate_stages, "REREAD", 0.0)
    monkeypatch.setattr(checks, "server_problem", lambda *_: None)
    return made


def run(
    world: World, monkeypatch: pytest.MonkeyPatch, record: Rotation = RECORD, **asked: Any
) -> FleetResult:
    monkeypatch.setattr(rotate_begin, "begin", lambda *_: (record, PAIRS))
    options = RotateOptions(world.options(NAMES, ()), "sa", **asked)
    return apply.rotate(options, world.told.append, world._open)


def stages(world: World) -> list[str]:
    return list(dict.fromkeys(stage for _, stage in world.worked if stage != "recording"))


def test_all_servers_trust_the_new_key_before_any_signs_with_it(
    world: World, records: list[Rotation], monkeypatch: pytest.MonkeyPatch
) -> None:
    result = run(world, monkeypatch)
    assert stages(world) == [
        "storing", "trusting both keys", "signing with the new key", "renewing tokens in Secrets",
        "renewing pods' tokens", "distrusting the old key", "finishing",
    ]  # fmt: skip
    assert [name for name, stage in world.worked if stage == "trusting both keys"] == [*PLANES]
    assert list(dict.fromkeys(record.stage for record in records)) == list(STAGES)
    assert records[-1].finished and records[-1].signed_at
    assert set(world.states(result).values()) == {"changed"}


def test_secrets_are_re_encrypted_before_the_old_key_is_distrusted(
    world: World, records: list[Rotation], monkeypatch: pytest.MonkeyPatch
) -> None:
    run(world, monkeypatch, dataclasses.replace(RECORD, subject="encryption", stage="distrust"))
    assert stages(world)[:2] == ["re-encrypting Secrets", "distrusting the old key"]


def test_a_rotation_stops_at_the_requested_stage_and_resumes_from_there(
    world: World, records: list[Rotation], monkeypatch: pytest.MonkeyPatch
) -> None:
    run(world, monkeypatch, until="trust")
    assert stages(world) == ["storing", "trusting both keys"] and not records[-1].finished
    world.worked.clear()
    run(world, monkeypatch, dataclasses.replace(RECORD, stage="sign"))
    assert stages(world)[0] == "signing with the new key"
    assert records[-1].finished


@pytest.mark.parametrize(
    ("stage", "work"),
    [
        ("create", ["finishing"]),
        ("trust", ["distrusting the new key", "finishing"]),
        ("sign", ["signing with the old key", "renewing tokens in Secrets", "renewing pods' tokens",
                  "distrusting the new key", "finishing"]),
        ("clean", ["finishing"]),
    ],
)  # fmt: skip
def test_a_rollback_from_each_stage_runs_the_expected_stages(
    world: World, records: list[Rotation], monkeypatch: pytest.MonkeyPatch, stage: Any, work: list[str]
) -> None:
    run(world, monkeypatch, dataclasses.replace(RECORD, stage=stage, undone=True), undo=True)
    assert stages(world) == work
    assert records[-1].finished and all(record.undone for record in records)


def test_a_server_that_does_not_trust_the_new_key_stops_the_run(
    world: World, records: list[Rotation], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rotate_stages, "PATIENCE", 0.0)
    monkeypatch.setattr(checks, "api_servers", lambda cluster: ("https://192.0.2.11:6443",))
    monkeypatch.setattr(checks, "server_problem", lambda *_: "it verifies tokens with other keys")
    result = run(world, monkeypatch)
    assert stages(world) == ["storing", "trusting both keys"] and records[-1].stage == "trust"
    assert {host.message for host in result.hosts} == {"it verifies tokens with other keys"}


def test_the_old_key_stays_trusted_while_pods_on_unreached_nodes_need_new_tokens(
    world: World, records: list[Rotation], monkeypatch: pytest.MonkeyPatch
) -> None:
    world.addresses = {name: f"192.0.2.{number}" for number, name in enumerate((*NAMES, "w-9"))}
    monkeypatch.setattr(rotate_stages.tokens, "longest_seconds", lambda api, node: 3607)
    result = run(world, monkeypatch)
    assert "distrusting the old key" not in stages(world)
    assert "pods on w-9, which this run does not reach" in str(result.hosts[0].message)


# The preconditions of a rotation.


def a_run(*, current: Rotation | None = None, planes: tuple[str, ...] = ("192.0.2.11",)) -> Any:
    """Return a run that is connected to one control plane."""
    facts = SimpleNamespace(
        rotation=current,
        control_planes=tuple((address, 6443) for address in planes),
        unavailable=frozenset(),
        spec=ClusterSpec(),
    )
    cluster = SimpleNamespace(
        facts=facts,
        shared_files={"sa.pub": OLD.certificate, "sa.key": OLD.key},
        node_of=lambda machine: SimpleNamespace(addresses=("192.0.2.11",)),
    )
    host = SimpleNamespace(read=lambda path: None)
    machine = SimpleNamespace(role="control_plane", facts=None, host=host)
    return SimpleNamespace(cluster=cluster, discovered=SimpleNamespace(machines=(machine,)))


def begin(made: Any, subject: str = "sa", *, undo: bool = False) -> Any:
    return rotate_begin.begin(made, RotateOptions(None, subject, undo=undo))  # type: ignore[arg-type]


def test_a_new_rotation_has_a_new_key_and_records_who_started_it() -> None:
    record, pairs = begin(a_run())
    assert record.subject == "sa" and record.stage == "create" and "@" in record.started_by
    assert record.old != record.new and pairs.old != pairs.new
    assert begin(a_run(current=dataclasses.replace(RECORD, finished=True)))[0].new != record.new


@pytest.mark.parametrize(
    ("made", "asked", "words"),
    [
        (a_run(planes=("192.0.2.11", "192.0.2.12")), {}, "192.0.2.12"),
        (a_run(), {"undo": True}, "nothing to undo"),
        (a_run(), {"subject": "encryption"}, "does not encrypt Secrets"),
        (a_run(current=RECORD), {"subject": "encryption"}, "the rotation of sa, which alice@ws1"),
        (a_run(current=dataclasses.replace(RECORD, undone=True)), {}, "the rollback"),
        (
            a_run(current=dataclasses.replace(RECORD, stage="distrust")),
            {"undo": True},
            "can no longer be rolled back",
        ),
        (a_run(current=dataclasses.replace(RECORD, stage="sign")), {}, "no control plane has the copies"),
    ],
)
def test_an_impossible_rotation_or_rollback_is_refused_with_a_hint(
    made: Any, asked: dict[str, Any], words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rotate_begin, "_require_readable_etcd", lambda *_: None)
    with pytest.raises(errors.KubebootError, match=words) as raised:
        begin(made, **asked)
    assert raised.value.hint


def test_the_encryption_key_is_not_rotated_if_a_secret_is_not_found_in_etcd() -> None:
    made, etcd, api = a_run(), FakeEtcd(), FakeApi()
    made.cluster.shared_files = {"encryption.yaml": rotation_steps.new_pair("encryption", ClusterSpec()).key}
    made.cluster.api, made.etcd = api, SimpleNamespace(access=SimpleNamespace(etcd=etcd))
    api.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a", "namespace": "x"}})
    with pytest.raises(errors.ConfigInvalid, match=r"/registry/secrets/x/a.*nothing was changed") as raised:
        begin(made, "encryption")
    assert raised.value.reason == "KB_ROTATION"
    etcd.values["/registry/secrets/x/a"] = b"k8s:enc:"
    assert begin(made, "encryption")[0].subject == "encryption"


@pytest.mark.slow
@pytest.mark.needs("openssl")
@pytest.mark.parametrize("current", [None, dataclasses.replace(RECORD, subject="ca", stage="trust")])
def test_a_ca_with_pathlen_0_is_refused_before_anything_changes(
    current: Rotation | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def made_by_openssl(*options: str) -> build.KeyPair:
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=theirs"
        subprocess.run([*command.split(), *options], check=True, capture_output=True, cwd=tmp_path)
        return build.KeyPair((tmp_path / "crt").read_bytes(), (tmp_path / "key").read_bytes())

    made = a_run(current=current)
    usual, narrow = (
        made_by_openssl(),
        made_by_openssl("-addext", "basicConstraints=critical,CA:TRUE,pathlen:0"),
    )
    for own in (usual, narrow):
        pairs = Pairs(own, rotation_steps.new_pair("ca", ClusterSpec()))
        monkeypatch.setattr(rotation_steps, "read_pairs", lambda *_, pairs=pairs: pairs)
        made.cluster.shared_files = {"ca.crt": own.certificate, "ca.key": own.key}
        if own == usual:
            assert begin(made, "ca")[1].old == usual
            continue
        with pytest.raises(errors.ConfigInvalid, match="pathlen:0") as raised:
            begin(made, "ca")
        assert raised.value.reason == "KB_ROTATION"
    if current:
        assert begin(made, "ca", undo=True)[0].undone, "what has begun can go back"


def test_up_and_plan_name_the_command_that_resumes_the_rotation(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.members |= {*NAMES}
    seen = world.answering

    def rotating(states: Any, *_: object) -> Any:
        cluster = seen(states)
        return dataclasses.replace(cluster, facts=dataclasses.replace(cluster.facts, changes=(RECORD,)))

    monkeypatch.setattr("kubeboot.fleet.discovery.discover.first_ready_api", rotating)
    for command in (world.up, world.plan):
        with pytest.raises(errors.Occupied, match="alice@ws1") as raised:
            command(*NAMES)
        assert raised.value.reason == "KB_ROTATION" and "kubeboot certs rotate-ca sa" in str(
            raised.value.hint
        )
    assert world.worked == []


def test_the_plan_lists_the_remaining_stages() -> None:
    whole = preview.describe(RECORD, PLANES, 2)
    assert [each.stage for each in whole.stages] == ["create", "trust", "sign", "distrust"]
    begun = dataclasses.replace(RECORD, stage="sign")
    assert [each.stage for each in preview.describe(begun, PLANES, 2).stages] == ["sign", "distrust"]
    back = preview.describe(dataclasses.replace(RECORD, stage="trust", undone=True), PLANES, 2)
    assert [each.title for each in back.stages] == ["servers no longer accept the new key"]
