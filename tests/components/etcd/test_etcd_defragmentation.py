"""The script that defragments etcd, run by a real sh with an etcdctl that a test controls."""

from __future__ import annotations

import fcntl
import os
import subprocess
from pathlib import Path

import pytest

from kubeboot.components.etcd import defragmentation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd
from kubeboot.engine import journal

pytestmark = [pytest.mark.sim, pytest.mark.needs("linux"), pytest.mark.slow]

ETCDCTL = """\
#!/bin/sh
shift 7
member=${1#https://member-}
[ "$member" != "$1" ] || member=1
case "$*" in
  *"endpoint status --cluster"*) printf '{"Endpoint":"https://member-%s"},' 1 2 3 ;;
  *status*) cat "status-$member"; echo "\\"leader\\":$(cat leader)}}]" ;;
  *"endpoint health --cluster"*) ! sed 's/.*/{"health":false,"error":"&"}/' unhealthy ;;
  *defrag) printf "$member" >>order; . ./afterwards ;;
  *) exit 1 ;;
esac
"""
FRAGMENTED, SMALL_SHARE, SMALL_AMOUNT = (200, 10), (1000, 800), (100, 10)
"""The size of a database, and the part in use, in MiB."""


def run(place: Path, sizes=(FRAGMENTED,) * 3, leader: int = 1, afterwards: str = "", code: int = 0) -> str:
    """Run the script on member 1's machine, and return the defragmented members in order.

    Process 10 is the etcd of an unrelated pod.
    """
    files = {"leader": f"{leader}", "order": "", "afterwards": afterwards, "member/snap/db": "", "sleep": ""}
    files |= {
        "proc/20/root/bin/etcdctl": ETCDCTL,
        "proc/20/comm": "etcd",
        "proc/10/comm": "etcd",
        "proc/20/fd/0": "",
    }
    for member, (size, used) in enumerate(sizes, 1):
        files[f"status-{member}"] = (
            f'[{{"Status":{{"header":{{"member_id":{member}}},"dbSize":{size << 20},'
            f'"dbSizeInUse":{used << 20},'
        )
    for name, text in files.items():
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(text)
        (place / name).chmod(0o755)
    os.truncate(place / "member/snap/db", sizes[0][0] << 20)
    (place / "proc/20/exe").symlink_to("/bin/etcd")
    (place / "proc/20/fd/7").symlink_to(place / "member/snap/db")
    spec = ClusterSpec(etcd=Etcd(data_dir=str(place)))
    script = defragmentation.script(spec, NodeSettings("cp-1", "192.0.2.11", "control_plane"))
    script = script.replace("/proc/", f"{place}/proc/").replace(journal.LOCK, f"{place}/lock")
    done = subprocess.run(
        ("sh", "-c", script), cwd=place, env={"PATH": f"{place}:/usr/bin:/bin"}, check=False
    )
    assert done.returncode == code
    return (place / "order").read_text()


@pytest.mark.parametrize(
    ("sizes", "order"),
    [
        ((FRAGMENTED, FRAGMENTED, FRAGMENTED), "231"),
        ((SMALL_SHARE, SMALL_AMOUNT, FRAGMENTED), "3"),
        ((FRAGMENTED, SMALL_SHARE, SMALL_AMOUNT), "1"),
    ],
)
def test_members_with_enough_free_space_are_defragmented_and_the_leader_last(
    tmp_path: Path, sizes, order: str
) -> None:
    assert run(tmp_path, sizes) == order


@pytest.mark.parametrize("leader", [0, 2])
def test_only_the_leader_acts(tmp_path: Path, leader: int) -> None:
    assert run(tmp_path, leader=leader) == ""


@pytest.mark.parametrize(
    ("afterwards", "code"),
    [
        ("touch unhealthy", 0),
        ("echo 2 >leader", 0),
        ("exit 1", 1),
        ("echo 'Active Alarm(s): NOSPACE CORRUPT ' >unhealthy", 0),
        ("printf 'Active Alarm(s): NOSPACE \\ncontext deadline exceeded' >unhealthy", 0),
        ("sed -i s/InUse/Quota/ status-3", 1),
    ],
)
def test_a_problem_after_one_member_stops_the_defragmentation_of_the_others(
    tmp_path: Path, afterwards: str, code: int
) -> None:
    assert run(tmp_path, afterwards=afterwards, code=code) == "2"


def test_a_full_database_is_defragmented(tmp_path: Path) -> None:
    assert run(tmp_path, afterwards="echo 'Active Alarm(s): NOSPACE NOSPACE ' >unhealthy") == "231"


def test_nothing_happens_during_a_run_of_kubeboot(tmp_path: Path) -> None:
    with (tmp_path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert run(tmp_path) == ""


def test_a_disk_without_room_for_the_copy_is_an_error(tmp_path: Path) -> None:
    assert run(tmp_path, (FRAGMENTED, (4 << 30, 1 << 30), FRAGMENTED), code=1) == ""
