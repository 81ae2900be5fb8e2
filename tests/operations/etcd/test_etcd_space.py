"""A full etcd: whether compaction helps, what uses the space, and whether the suggested commands work."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from kubeboot.config.spec import Argument, ClusterSpec, Etcd
from kubeboot.kube.etcd.etcd_usage import KindUsage, SpaceUsage
from kubeboot.operations.doctor import control_plane as doctor_checks
from kubeboot.operations.etcd import space, status
from kubeboot.operations.etcd.space import RoomAdvice
from tests.cli.actions import replaced
from tests.cli.support import run
from tests.fakes.typed import type_etcd
from tests.fakes.world import World
from tests.kube.etcd.test_etcd_usage import FULL, Store
from tests.operations.etcd.test_etcd_status import SAID, THREE, Told
from tests.operations.setup.test_existing_cluster import a_cluster

pytestmark = pytest.mark.sim

MIB = 1 << 20
OBJECTS = SpaceUsage(48 * MIB, 46 * MIB, 48 * MIB, (KindUsage("configmaps", 53, 43 * MIB, "default"),))
HISTORY = SpaceUsage(2048 * MIB, 1900 * MIB, 2048 * MIB, (KindUsage("example.com/widgets", 9, 300 * MIB),))
PLAYED = """
e() {
  case $* in
    "endpoint status -w json") echo '[{"Status":{"header":{"member_id":1,"revision":816,"raft_term":2}}}]' ;;
    *) echo "$*" ;;
  esac
}"""


def test_the_space_usage_is_described_in_a_sentence() -> None:
    assert space.describe(OBJECTS) == (
        "its database uses 48 of 48 MiB, about 43 MiB for objects: 43 MiB for 53 configmaps (most in default)"
    )


@pytest.mark.needs("linux")
def test_the_suggested_command_compacts_the_history() -> None:
    """A real shell runs the command. It compacts to the current revision, to include later deletions."""
    hint = RoomAdvice(PLAYED).hint(HISTORY, alarmed=True)
    line = hint.removeprefix("as root: ")
    done = subprocess.run(("sh", "-c", line), capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["compact --physical 816", "defrag --cluster", "alarm disarm"]
    assert "disarm" not in RoomAdvice(PLAYED).hint(HISTORY, alarmed=False)


@pytest.mark.parametrize("small", [0, 1, 2, 3, 4, 50])
@pytest.mark.parametrize("alarmed", [True, False])
def test_no_estimate_hides_a_fix(small: int, alarmed: bool) -> None:
    """Large ConfigMaps fill etcd, and the sample has so many small ones."""
    sizes = {**{f"a{n}": 1500 for n in range(small)}, **{f"r{n}": 950_000 for n in range(33)}}
    keys = {f"/registry/configmaps/reports/{name}": size for name, size in sizes.items()}
    store = Store(keys, dbSize=32 * MIB, dbSizeInUse=31 * MIB, dbSizeQuota=32 * MIB)
    advice = RoomAdvice("e() { :; }", command="kubeboot init")
    hint = advice.hint(advice.read_usage(store.ask), alarmed=alarmed)
    assert all(fix in hint for fix in ("e compact", "`kubectl get configmaps -n reports`", str(64 * MIB)))


def test_the_hint_for_too_many_objects_is_to_delete_them_or_raise_the_quota() -> None:
    arguments = (
        Argument(name="quota-backend-bytes", value=str(48 * MIB)),
        Argument(name="snapshot-count", value="5000"),
    )
    advice = RoomAdvice("e() { :; }", ClusterSpec(etcd=Etcd(extra_args=arguments)), "kubeboot init")
    hint = advice.hint(OBJECTS, alarmed=True)
    assert (
        "compaction alone will not free enough space" in hint
        and "`kubectl get configmaps -n default`" in hint
    )
    config, _, rest = hint.partition("&& echo '")[2].partition("' | ")
    assert json.loads(config)["etcd"]["extraArgs"] == [
        {"name": "snapshot-count", "value": "5000"},
        {"name": "quota-backend-bytes", "value": str(96 * MIB)},
    ]
    assert rest == "kubeboot init --config -"


def test_no_quota_is_advised_beyond_etcds_own_limit_or_for_one_of_several_members() -> None:
    full = SpaceUsage(8 << 30, 8 << 30, 8 << 30)
    assert "quota" not in RoomAdvice("", command="kubeboot init").hint(full, alarmed=True)
    assert RoomAdvice("").hint(OBJECTS, alarmed=True).endswith("with quota-backend-bytes in etcd.extraArgs")


def test_the_suggested_command_depends_on_the_role_and_the_member_count() -> None:
    first, etcd_machine = a_cluster(), World("etcd-1")
    type_etcd(etcd_machine)
    assert space.advise(first.host, "192.0.2.11", 1).command == "kubeboot init"
    assert space.advise(first.host, "192.0.2.11", 3).command == ""
    assert space.advise(etcd_machine.host, "192.0.2.11", 1).command == "kubeboot etcd init"


@pytest.mark.needs("linux")
def test_the_etcdctl_shell_function_calls_the_binary_next_to_the_running_etcd() -> None:
    """The shell stands in for etcd, and `env` for its etcdctl."""
    text = space.etcdctl("fd00::1")
    played = text.replace("$(pgrep -xo etcd)", "$$").replace('/etcdctl"', '/env" echo')
    ran = subprocess.run(
        ["/bin/sh", "-c", f"{played}; e alarm list"], capture_output=True, text=True, check=True
    )
    assert ran.stdout.startswith("--endpoints https://[::1]:2379 --cacert /etc/kubernetes/pki/etcd/ca.crt ")
    assert ran.stdout.endswith(" alarm list\n")


class Full(Told):
    """Members whose database is full."""

    ask = Store(FULL, dbSize=48 * MIB, dbSizeInUse=46 * MIB, dbSizeQuota=48 * MIB).ask


def test_etcd_status_reports_the_space_usage() -> None:
    answer: dict[str, Any] = {**SAID, "dbSizeQuota": str(48 * MIB), "errors": ["memberID:1 alarm:NOSPACE "]}
    etcd = Full(THREE[0], m1=answer)
    found = status._with_usage(a_cluster().host, etcd, status.read_status(etcd))  # type: ignore[arg-type]
    assert found.usage is not None and found.members[0].db_quota == 48 * MIB
    with replaced("etcd status", lambda: found):
        shown, said = run("etcd", "status").out, json.loads(run("etcd", "status", "-o", "json").out)
    assert "MiB for 53 configmaps (most in default)" in shown and "&& e alarm disarm" in shown
    assert said["space"]["compactionHelps"] is False and said["space"]["kinds"][0]["kind"] == "configmaps"


def test_the_quota_is_read_from_the_manifest_if_etcd_reports_none() -> None:
    """Simulate etcd 3.5 using 3 of 8 GiB, which is more than the default quota."""
    host = a_cluster("etcd: {extraArgs: [{name: quota-backend-bytes, value: '8589934592'}]}").host
    answer: dict[str, Any] = {**SAID, "dbSize": str(3 << 30), "dbSizeQuota": "0"}
    reported = status.read_status(Told(THREE[0], m1=answer))  # type: ignore[arg-type]
    (member,) = status._with_quota(reported, space.read_quota(host)).members
    assert member.db_quota == 8 << 30 and not member.is_nearly_full
    advice, ask = space.advise(host, "192.0.2.11", 1), Store({}, dbSize=3 << 30, leader=1).ask
    assert advice.read_usage(ask).quota == 8 << 30
    assert list(doctor_checks._size(answer, ask, advice)) == []


def test_the_usage_is_not_measured_if_etcd_has_enough_space() -> None:
    etcd = Told(THREE[0], m1=SAID)
    assert status._with_usage(a_cluster().host, etcd, status.read_status(etcd)).usage is None  # type: ignore[arg-type]
