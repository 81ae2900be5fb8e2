"""etcd's status: how member responses are interpreted and shown, and when repairs are refused."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.cluster.etcd import dedicated, local
from kubeboot.cluster.options import EtcdRepairResult, EtcdSnapshot
from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.local_member import LocalMember, Note
from kubeboot.engine.events import Notice
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, Member
from kubeboot.operations.etcd import repair, status
from tests.cli.actions import replaced
from tests.cli.support import run
from tests.fakes.entries import Dir, File
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost

SAID = {
    "version": "3.7.3", "dbSize": "5242880", "dbSizeInUse": "1048576", "leader": "1", "raftIndex": "405",
    "raftTerm": "2", "raftAppliedIndex": "404",
}  # fmt: skip
"""A status response in the format of etcd 3.7.3's gateway, where 64-bit numbers are strings."""


class Told:
    """A fake etcd client with a scripted status response for each member."""

    def __init__(self, *members: Member, **answers: Mapping[str, Any] | None) -> None:
        self._members = members
        self._answers = {f"https://192.0.2.1{name[1:]}:2379": said for name, said in answers.items()}

    def stored_members(self) -> tuple[Member, ...]:
        return self._members

    def status_of(self, member: Member) -> Mapping[str, Any]:
        said = self._answers.get(member.client_urls[0])
        if said is None:
            raise ApiUnavailable(f"{member.client_urls[0]} does not answer: connection refused")
        return said


THREE = (member(1), member(2), member(3))
NO_LEADER = {**SAID, "leader": "0", "errors": ["etcdserver: no leader"]}


def test_every_member_is_queried_for_its_own_status() -> None:
    found = status.read_status(Told(*THREE, m1=SAID, m2=SAID, m3=SAID))
    first = found.members[0]
    assert (first.leader, first.db_size, first.db_in_use, first.raft_index) == (True, 5242880, 1048576, 405)
    assert (found.leader, found.voters, found.tolerated_losses, found.healthy) == ("cp-1", 3, 1, True)


@pytest.mark.parametrize(
    ("members", "answers", "bears"),
    [
        (THREE, {"m1": SAID, "m2": SAID}, 0),
        (THREE, {"m1": NO_LEADER}, -2),
        (THREE[:2], {"m1": SAID, "m2": SAID}, 0),
        (THREE[:1], {"m1": SAID}, 0),
        ((*THREE[:1], member(2, learner=True)), {"m1": SAID}, 0),
        ((*THREE, member(4), member(5)), {"m1": SAID, "m2": SAID, "m3": SAID, "m4": SAID}, 1),
    ],
)
def test_the_number_of_tolerated_member_losses_is_computed(
    members: tuple[Member, ...], answers: dict[str, Mapping[str, Any]], bears: int
) -> None:
    assert status.read_status(Told(*members, **answers)).tolerated_losses == bears


def test_an_alarm_is_unhealthy_and_a_missing_leader_is_not_an_alarm() -> None:
    alarmed = {**SAID, "errors": ["memberID:1 alarm:NOSPACE "]}
    found = status.read_status(Told(*THREE, m1=alarmed, m2=SAID, m3=NO_LEADER))
    assert [bool(one.alarms) for one in found.members] == [True, False, False]
    assert found.members[2].problem == "the member has no leader"
    assert not found.healthy


@pytest.mark.parametrize(
    ("answers", "code", "shows"),
    [
        ({"m1": SAID, "m2": SAID, "m3": SAID}, 0, "survives the loss of 1 more member (2 of 3"),
        ({"m1": SAID, "m2": SAID}, 1, "cp-3: https://192.0.2.13:2379 does not answer"),
        ({"m1": NO_LEADER}, 1, "kubeboot etcd recover"),
    ],
)
def test_the_exit_code_shows_whether_etcd_is_healthy(
    answers: dict[str, Mapping[str, Any]], code: int, shows: str
) -> None:
    found = status.read_status(Told(*THREE, **answers))
    with replaced("etcd status", lambda: found):
        shown, data = run("etcd", "status"), run("etcd", "status", "-o", "json")
    assert (shown.code, data.code) == (code, code)
    assert shows in shown.out
    said = json.loads(data.out)
    assert said["hasQuorum"] is (found.tolerated_losses >= 0) and said["survivesLossOf"] == max(
        found.tolerated_losses, 0
    )
    assert len(said["members"]) == 3


def test_an_unavailable_etcd_has_its_own_exit_code() -> None:
    with replaced("etcd status", mock.Mock(side_effect=EtcdUnavailable("none"))):
        assert run("etcd", "status").code == 5


@pytest.mark.parametrize("command", [("recover",), ("snapshot", "restore", "f.db")])
def test_a_repair_requires_confirmation(command: tuple[str, ...]) -> None:
    done = EtcdRepairResult(5, 1, 2.0, "/var/lib/etcd/before-x", ("cp-2",))
    name = "recover" if command == ("recover",) else "restore"
    with replaced(f"etcd {name}", mock.Mock(return_value=done)) as action:
        refused = run("etcd", *command)
        no = run("etcd", *command, stdin="no\n", tty=True)
        assert (refused.code, no.code) == (2, 1) and "no terminal to confirm this on" in refused.err
        assert "is lost" in no.err or "are lost" in no.err
        assert all(call.kwargs["dry"] for call in action.call_args_list)
        yes = run("etcd", *command, "--yes")
        assert not action.call_args.kwargs["dry"]
        data = run("etcd", *command, "--yes", "-o", "json")
    assert "/var/lib/etcd/before-x" in yes.err and "--certificate-key-file" in yes.err
    assert json.loads(data.out.splitlines()[-1])["others"] == ["cp-2"]


def test_a_restore_on_a_dedicated_etcd_machine_prints_how_other_members_rejoin() -> None:
    done = EtcdRepairResult(5, 1, 2.0, "", ("etcd-2",), control_plane=False)
    with replaced("etcd restore", lambda path, emit, dry: done):
        said = run("etcd", "snapshot", "restore", "f.db", "--yes").err
    assert "etcd export --for members" in said and "token create" not in said


def test_the_snapshot_commands_print_the_details_of_the_snapshot(tmp_path: Path) -> None:
    made = EtcdSnapshot("/b/e.db", "ab" * 32, 402, 155648, ("cp-1",), "https://192.0.2.11:2379")
    with replaced("etcd snapshot save", lambda file, emit, force: made):
        assert "revision  402" in run("etcd", "snapshot", "save", "/b/e.db").out
    with replaced("etcd snapshot status", lambda path: made):
        said = json.loads(run("etcd", "snapshot", "status", "/b/e.db", "-o", "json").out)
    assert (said["revision"], said["members"], said["sha256"]) == (402, ["cp-1"], "ab" * 32)


MINE = LocalMember(
    "cp-1", "registry.k8s.io/etcd:1", "/var/lib/etcd", "https://192.0.2.11:2379", "https://192.0.2.11:2380"
)
OTHERS = {"192.0.2.12": "cp-2", "192.0.2.13": "cp-3"}


@dataclasses.dataclass
class Silent:
    """A member that responds with a leader, without one, or (if `leader` is None) not at all."""

    leader: str | None

    def status(self, server: str) -> Mapping[str, Any]:
        if self.leader is None:
            raise ApiUnavailable("connection refused")
        return {"leader": self.leader}


def machine(*listening: str) -> FakeHost:
    host = FakeHost("cp-1")
    host.dirs["/var/lib/etcd/member"] = Dir()
    for address in listening:
        host.dialers[address, 2380] = mock.Mock()
    return host


@pytest.mark.parametrize(
    ("host", "leader", "others", "reason"),
    [
        (FakeHost("cp-1"), None, OTHERS, "KB_NO_ETCD"),
        (machine(), "7", OTHERS, "KB_ETCD_HAS_QUORUM"),
        (machine("192.0.2.12"), None, OTHERS, "KB_ETCD_ANSWERS"),
        (machine("192.0.2.13"), "0", OTHERS, "KB_ETCD_ANSWERS"),
        (machine(), None, {}, "KB_ETCD_ALONE"),
    ],
)
def test_recovery_is_refused_unless_the_quorum_is_lost(
    host: FakeHost, leader: str | None, others: dict[str, str], reason: str
) -> None:
    with pytest.raises(errors.KubebootError) as raised:
        repair._require_lost_quorum(host, MINE, Silent(leader), others)  # type: ignore[arg-type]
    assert raised.value.reason == reason


@pytest.mark.parametrize("leader", ["0", None])
def test_recovery_is_allowed_if_the_quorum_is_lost(leader: str | None) -> None:
    repair._require_lost_quorum(machine(), MINE, Silent(leader), OTHERS)  # type: ignore[arg-type]


def test_other_members_are_found_through_etcd_or_haproxy() -> None:
    host = machine()
    host.files["/etc/kubernetes/haproxy/haproxy.cfg"] = File(
        b"".join(b"    server x 192.0.2.1%d:6443 check\n" % last for last in (1, 2, 4))
    )
    assert local.other_members(host, MINE, THREE) == {**OTHERS, "192.0.2.14": "192.0.2.14"}
    moved = dataclasses.replace(THREE[0], peer_urls=("https://192.0.2.99:2380",))
    assert "cp-1" not in local.other_members(host, MINE, (moved, *THREE[1:])).values()


def test_the_error_explains_why_no_local_member_was_found() -> None:
    host = FakeHost("worker-1")
    with pytest.raises(errors.PreflightFailed, match="does not run on worker-1"):
        local.find_local_member(host)
    command = (
        '{"spec": {"containers": [{"command": ["kube-apiserver", "--etcd-servers=https://10.9.9.9:2379"]}]}}'
    )
    host.files["/etc/kubernetes/manifests/kube-apiserver.yaml"] = File(command.encode())
    with pytest.raises(errors.PreflightFailed, match="external etcd"):
        local.find_local_member(host)
    host.known_facts = dataclasses.replace(host.known_facts, uid=7)
    with pytest.raises(errors.PreflightFailed, match="only root"):
        local.find_local_member(host)


def test_an_unfinished_repair_is_finished_before_another() -> None:
    host = machine()
    assert local.resumed_repair(host, "recover") is None
    host.write(local_member.NOTE_FILE, Note("restore", "/b/e.db", "/k", True).encode())
    resumed = local.resumed_repair(host, "restore", "/b/e.db")
    assert resumed and resumed.note == Note("restore", "/b/e.db", "/k", True)
    for verb, source in (("recover", ""), ("restore", "/b/other.db")):
        with pytest.raises(errors.Occupied, match=r"snapshot restore /b/e\.db"):
            local.resumed_repair(host, verb, source)


@pytest.mark.parametrize(("count", "warns"), [(1, False), (2, True), (3, False), (4, True)])
def test_an_even_number_of_voting_members_causes_a_warning(count: int, warns: bool) -> None:
    said: list[object] = []
    found = FakeEtcd(*(member(n) for n in range(1, count + 1)), member(9, learner=True))
    assert dedicated.warn_if_even(found, said.append, ": join one more") == count
    bears = (count - 1) // 2
    text = f"etcd has {count} members, of which {bears} can fail: join one more"
    assert said == ([Notice("warning", text)] if warns else [])
