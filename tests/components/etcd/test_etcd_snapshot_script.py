"""The etcd snapshot script, run by a real sh with a fake ctr, curl, clock and disk."""

from __future__ import annotations

import base64
import hashlib
import os
import random
import signal
import stat
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.components.etcd import snapshots
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Etcd, ObjectStore, Snapshots
from tests.fakes import s3, stored, tls
from tests.fakes.tls import Reply, Request, Server

pytestmark = [pytest.mark.sim, pytest.mark.slow, pytest.mark.needs("linux")]

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
UNFINISHED = ".cp-1.unfinished.db"
LISTENING = "  sl  local_address rem_address   st\n   0: 0100007F:094B 00000000:0000 0A 0\n"
DAY = 86400
NOON = 1_797_768_000
"""2026-12-20 12:00 UTC."""
CTR = """\
echo "$*" >>{place}/ctr.log
case "$*" in *" run "*) ;; *) exit 0 ;; esac
while [ $# -gt 0 ]; do
  case $1 in
    --pid-file) echo $$ >"$2" ;;
    *src=*dst=/snapshots,*) to=${{1#*src=}}; to=${{to%%,*}} ;;
    /snapshots/*) file=$to/${{1#/snapshots/}} ;;
  esac
  last=$1; shift
done
case $last in
  json) {check} ;;
  *) {save} ;;
esac
"""
DATE = """\
[ "$*" != +%s ] || exec cat {place}/now
[ "$2" != -d ] || exec /bin/date "$@"
exec /bin/date -u -d "@$(cat {place}/now)" "$2"
"""
SAVE = 'cp {place}/data "$file"; touch -d @{revision} "$file"'
CHECK = """echo '{"hash":1,"revision":'"$(stat -c %Y "$file")"',"totalKey":3}'"""
"""A file's modification time represents its revision."""
SAVED = b"data\n"
SHOP, YOUNGER = "5f0c1e9a-3f5b-4f7e-9a55-0d6a1c2b3e4f", "12345678-3f5b-4f7e-9a55-0d6a1c2b3e4f"
"""The UIDs of two clusters."""
OTHER = "99999999-3f5b-4f7e-9a55-0d6a1c2b3e4f"
SECRET = 'wJalr/"X\\Utn+FEMI'


class Machine:
    """A machine with an etcd member."""

    def __init__(self, place: Path) -> None:
        self.place, self.now, self.node, self.shell = place, NOON, NODE, "/bin/sh"
        self.directory, self.record = place / "snapshots", place / "record"
        for name in ("snapshots", "bin", "state", "net", "manifests", "etcd/member/snap"):
            (place / name).mkdir(parents=True)
        (place / "manifests/etcd.yaml").write_text('spec:\n  containers:\n  - image: "r.example/etcd:3"\n')
        (place / "etcd/member/snap/db").write_bytes(bytes(4 << 20))
        (place / "net/tcp").write_text(LISTENING)
        (place / "key").write_text(f"[default]\naws_access_key_id = AKID\naws_secret_access_key={SECRET} \n")
        (place / "data").write_bytes(SAVED)
        self.ctr()
        self.tool("timedatectl", "echo NTP=yes; echo NTPSynchronized=yes")
        self.tool("curl", "exit 99")  # the real one is never reached
        self.tool("sleep", f'echo "$1" >>{place}/slept')
        self.tool("df", "echo head; echo 'x 9 9 999999 9% /'")
        self.tool("date", DATE.format(place=place))

    def tool(self, name: str, text: str) -> None:
        path = self.place / "bin" / name
        path.write_text(f"#!/bin/sh\n{text}\n")
        path.chmod(0o755)

    def ctr(self, save: str = SAVE, check: str = CHECK, revision: int = 582) -> None:
        words = save.format(place=self.place, revision=revision)
        self.tool("ctr", CTR.format(place=self.place, save=words, check=check))

    def holds(self, uid: str) -> None:
        """Give the machine's etcd the data of the cluster with this UID."""
        for path in ("data", "etcd/member/snap/db"):
            (self.place / path).write_bytes(database(uid))

    def script(self, settings: Snapshots) -> str:
        spec = ClusterSpec(etcd=Etcd(data_dir=f"{self.place}/etcd", snapshots=settings))
        text = snapshots.script(spec, self.node).replace(
            "/var/lib/kubeboot/scheduled-snapshots", str(self.record)
        )
        return text.replace("/etc/kubernetes/manifests", f"{self.place}/manifests").replace(
            "/proc/net/", f"{self.place}/net/"
        )

    def start(self, **settings: object) -> subprocess.Popen[str]:
        (self.place / "now").write_text(f"{self.now}\n")
        given = Snapshots(directory=str(self.directory), **settings)  # type: ignore[arg-type]
        (self.place / "script").write_text(self.script(given))
        return subprocess.Popen(
            [self.shell, str(self.place / "script")],
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
            env={"PATH": f"{self.place}/bin:/usr/bin:/bin", "RUNTIME_DIRECTORY": f"{self.place}/state"},
            start_new_session=True,
        )  # fmt: skip

    def run(self, after: int = DAY // 2, code: int = 0, **settings: object) -> str:
        """Run the script `after` seconds after the last run. Return stdout, or stderr on failure."""
        self.now += after
        process = self.start(**settings)
        out, err = process.communicate(timeout=60)
        assert process.returncode == code, (out, err)
        return out if code == 0 else err

    @property
    def names(self) -> list[str]:
        return sorted(path.name for path in self.directory.iterdir())

    @property
    def numbers(self) -> list[int]:
        return [int(name.split("-")[1]) for name in self.names]


def database(uid: str) -> bytes:
    """Return database pages with another Namespace followed by two revisions of kube-system."""
    own = _entry("kube-system", uid)
    return b"".join((bytes(5000), _entry("kube-system-2", OTHER), own, bytes(5000), own))


def _entry(name: str, uid: str) -> bytes:
    """Return a Namespace as API servers store it, with empty fields, after its key and revisions."""
    metadata = stored.message((1, name.encode()), (2, b""), (3, b""), (4, b""), (5, uid.encode()), (6, b""))
    value = stored.stored((1, metadata), (2, b""), (3, b""))
    key = stored.message((1, f"/registry/namespaces/{name}".encode()))
    return key + b"\x10\x04\x18\x04\x20\x01" + stored.message((5, value))


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_a_snapshot_is_saved_verified_and_readable_only_by_root(machine: Machine) -> None:
    machine.holds(SHOP)
    name = "etcd-000001-20261220T120000Z-cp-1-5f0c1e9a.db"
    data = database(SHOP)
    assert f"saved {name}: revision 582, {len(data)} bytes" in machine.run(after=0)
    assert machine.names == [name]
    saved = machine.directory / machine.names[0]
    assert (saved.read_bytes(), stat.S_IMODE(saved.stat().st_mode)) == (data, 0o600)
    log = (machine.place / "ctr.log").read_text()
    assert "r.example/etcd:3 kubeboot-etcd-snapshot etcdctl --endpoints https://127.0.0.1:2379" in log
    assert f"etcdutl snapshot status /snapshots/{UNFINISHED}" in log


def test_the_oldest_snapshots_are_removed_and_unrelated_files_are_kept(machine: Machine) -> None:
    (machine.directory / "mine.db").touch()
    for _ in range(5):
        machine.run(keep=3)
    assert machine.names[0:-1] == [name for name in machine.names if name.startswith("etcd-")]
    assert [int(name.split("-")[1]) for name in machine.names[:-1]] == [3, 4, 5]


def test_old_snapshots_are_removed_by_age(machine: Machine) -> None:
    for _ in range(8):
        machine.run(max_age_days=2, keep=100)
    assert machine.numbers == [4, 5, 6, 7, 8]


def test_nothing_is_removed_by_age_while_the_clock_is_not_synchronized(machine: Machine) -> None:
    for _ in range(3):
        machine.run(max_age_days=2)
    machine.tool("timedatectl", "echo NTP=yes; echo NTPSynchronized=no")
    for _ in range(2):
        machine.run(after=100 * DAY, max_age_days=2)
    assert machine.numbers == [1, 2, 3, 4, 5]


def test_after_a_long_pause_old_snapshots_are_kept_for_one_more_run(machine: Machine) -> None:
    for _ in range(3):
        machine.run(max_age_days=2)
    machine.run(after=100 * DAY, max_age_days=2)
    assert machine.numbers == [1, 2, 3, 4]
    machine.run(max_age_days=2)
    assert machine.numbers == [4, 5]


@pytest.mark.parametrize("jump", [-20 * 365 * DAY, 9 * 365 * DAY])
def test_a_clock_jump_loses_no_snapshot_and_preserves_their_order(machine: Machine, jump: int) -> None:
    for _ in range(3):
        machine.run(keep=3, max_age_days=30)
    machine.run(after=jump, keep=3, max_age_days=30)
    assert machine.numbers == [2, 3, 4]
    machine.run(after=-jump, keep=3, max_age_days=30)
    assert machine.numbers[-1] == 5 and len(machine.numbers) > 1


def test_a_full_disk_is_detected_before_anything_is_written(machine: Machine) -> None:
    machine.run()
    machine.tool("df", "echo head; echo 'x 9 9 8191 9% /'")
    assert "has 7 MiB free, and 8 MiB are needed" in machine.run(code=1)
    assert machine.numbers == [1]


def test_a_lower_retention_count_frees_space_on_a_full_disk(machine: Machine) -> None:
    for _ in range(4):
        machine.run()
    machine.tool("df", "echo head; echo 'x 9 9 0 9% /'")
    machine.run(code=1, keep=2)
    assert machine.numbers == [3, 4]


def test_a_disk_that_fills_up_during_the_save_leaves_no_partial_file(machine: Machine) -> None:
    machine.run()
    machine.ctr(save='echo da >"$file.part"; echo "Error: no space left on device" >&2; exit 1')
    assert "member failed: no space left on device" in machine.run(code=1)
    assert machine.numbers == [1]


def test_the_script_waits_for_a_dead_member_and_removes_no_snapshot(machine: Machine) -> None:
    machine.run()
    (machine.place / "net/tcp").write_text(LISTENING.replace(" 0A ", " 01 "))
    assert "etcd member failed: etcd is not running" in machine.run(code=1, keep=1)
    assert (machine.place / "slept").read_text().split().count("60") == 4
    assert machine.numbers == [1]


def test_a_snapshot_is_saved_when_the_member_comes_back(machine: Machine) -> None:
    (machine.place / "manifests/etcd.yaml").rename(machine.place / "parked")
    machine.tool("sleep", f"mv {machine.place}/parked {machine.place}/manifests/etcd.yaml 2>/dev/null")
    machine.run()
    assert machine.numbers == [1]


def test_a_damaged_snapshot_is_discarded(machine: Machine) -> None:
    machine.run()
    machine.ctr(check='echo "Error: file size too small" >&2; exit 1')
    assert "the new snapshot is damaged: file size too small" in machine.run(code=1, keep=1)
    assert machine.numbers == [1]


@pytest.mark.parametrize(("how", "left"), [(signal.SIGKILL, 1), (signal.SIGTERM, 0)])
def test_the_next_run_removes_the_leftovers_of_a_killed_run(machine: Machine, how: int, left: int) -> None:
    machine.run()
    machine.ctr(save='echo da >"$file.part"; touch {place}/begun; exec /bin/sleep 60')
    process = machine.start()
    deadline = time.monotonic() + 30
    while not (machine.place / "begun").exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    os.killpg(process.pid, how)
    process.communicate(timeout=30)
    subprocess.run(["flock", str(machine.directory), "true"], check=True)  # wait for its children to exit
    assert machine.names[:left] == [f"{UNFINISHED}.part"][:left] and len(machine.names) == 1 + left
    machine.ctr()
    machine.run()
    assert machine.numbers == [1, 2]
    assert "containers rm kubeboot-etcd-snapshot" in (machine.place / "ctr.log").read_text()


def test_only_one_snapshot_is_taken_at_a_time(machine: Machine) -> None:
    with subprocess.Popen(["flock", str(machine.directory), "cat"], stdin=subprocess.PIPE) as other:
        deadline = time.monotonic() + 30
        while subprocess.run(["flock", "-n", str(machine.directory), "true"]).returncode == 0:
            assert time.monotonic() < deadline
        assert "another snapshot is in progress" in machine.run(code=1)
        other.communicate()
    assert machine.names == []


def test_the_users_command_receives_the_snapshot_path(machine: Machine) -> None:
    copy = f'cp "$1" {machine.place}/copy; echo "it\'s done"'
    assert "it's done" in machine.run(command=copy)
    assert (machine.place / "copy").read_text() == "data\n"
    assert "failed with exit code 3" in machine.run(command=': "$1"; exit 3', code=1)
    assert machine.numbers == [1, 2], "the snapshot itself is good"


# Which cluster and machine the snapshots in the directory belong to.


@pytest.mark.parametrize("later", [YOUNGER, None])
def test_a_later_cluster_on_the_machine_removes_no_snapshots_of_the_first(
    machine: Machine, later: str | None
) -> None:
    """The machine was reset and initialized again, or its etcd started without data."""
    machine.holds(SHOP)
    for _ in range(3):
        machine.run(keep=3, max_age_days=2)
    if later is None:
        (machine.place / "data").write_bytes(SAVED)
        (machine.place / "etcd/member/snap/db").write_bytes(SAVED)
    else:
        machine.holds(later)
    for _ in range(9):
        machine.run(keep=2, max_age_days=2)
    assert machine.numbers == [1, 2, 3, 11, 12]
    machine.holds(SHOP)
    machine.run(keep=3)
    assert machine.numbers == [2, 3, 11, 12, 13], "the first cluster is back, and goes on"


def test_older_data_of_the_same_cluster_does_not_remove_snapshots_of_later_revisions(
    machine: Machine,
) -> None:
    machine.holds(SHOP)
    for revision in (100, 200, 300):
        machine.ctr(revision=revision)
        machine.run(keep=3)
    for revision in (150, 250, 350, 450, 1_000_000_450):
        machine.ctr(revision=revision)
        machine.run(keep=2)
    assert machine.numbers == [1, 2, 3, 7, 8]
    assert machine.names[-1].endswith("-cp-1-5f0c1e9a.000004.db")


def test_snapshots_named_by_an_earlier_version_are_assigned_to_a_cluster_by_content(machine: Machine) -> None:
    for number, uid in enumerate((YOUNGER, SHOP, YOUNGER, SHOP, SHOP), 1):
        path = machine.directory / f"etcd-{number:06}-20261219T120000Z.db"
        path.write_bytes(database(uid))
        os.utime(path, (number, number))
    machine.holds(SHOP)
    machine.run(keep=2)
    assert machine.numbers == [1, 3, 5, 6]


def test_machines_that_share_a_directory_leave_each_other_alone(machine: Machine) -> None:
    machine.holds(SHOP)
    for _ in range(2):
        machine.run(keep=2)
    unfinished = machine.directory / UNFINISHED
    unfinished.touch()
    machine.node = NodeSettings("cp-1-1", "192.0.2.21", "control_plane")
    machine.ctr()
    for _ in range(3):
        machine.run(keep=2)
    assert unfinished.exists()
    unfinished.unlink()
    assert machine.numbers == [1, 2, 4, 5]


RESTORED = 2_000_000_000
"""A revision that only a restore leads to."""


def restored_copy(place: Path) -> Machine:
    """Return a machine with the same name and the same cluster, as a restore sets it up."""
    copy = Machine(place)
    copy.holds(SHOP)
    copy.record.touch()
    copy.ctr(revision=RESTORED)
    return copy


def test_a_cluster_and_its_restored_copy_remove_only_their_own_snapshots(machine: Machine) -> None:
    machine.holds(SHOP)
    copy = restored_copy(machine.place / "copy")
    copy.directory, foreign = machine.directory, {"etcd-20261220-manual.db", "etcd-000001-mine.db"}
    for name in foreign:
        (machine.directory / name).touch()
    saved: dict[Machine, list[str]] = {machine: [], copy: []}
    for each in (machine, machine, *random.Random(11).choices((machine, copy), k=8)):  # noqa: S311
        saved[each].append(each.run(keep=2).split()[1].rstrip(":"))
        assert set(machine.names) == {*saved[machine][-2:], *saved[copy][-2:], *foreign}


def test_after_each_restore_the_numbers_exceed_those_of_the_lost_machine(machine: Machine) -> None:
    lost = machine
    for name in ("first", "second"):
        for _ in range(2):
            lost.run(after=60)
        new = restored_copy(machine.place / name)
        new.now = lost.now
        new.run(after=60)
        assert new.numbers[0] > lost.numbers[-1] and new.names[0] > lost.names[-1]
        lost = new


def test_a_record_that_cannot_be_written_does_not_prevent_the_copy(machine: Machine) -> None:
    machine.record = machine.place / "missing/record"
    assert "copied" in machine.run(command=': "$1"; echo copied')


# The copy on an S3-compatible server.


def store(machine: Machine) -> ObjectStore:
    return ObjectStore(
        endpoint="https://s3.invalid:9000", bucket="backup", folder="prod", region="eu-1",
        ca_file="/ca.crt", credentials_file=str(machine.place / "key"),
    )  # fmt: skip


def curl(machine: Machine, answer: str, code: int = 0) -> None:
    """Install a fake curl that records its arguments and input, and opens no connection."""
    place = machine.place
    machine.tool("curl", f'echo "$@" >{place}/arguments\ncat >{place}/config\n{answer}\nexit {code}')


def test_the_upload_is_signed_and_no_argument_contains_the_key(machine: Machine) -> None:
    curl(machine, "printf '\\n200'")
    said = machine.run(after=0, s3=store(machine))
    name = "etcd-000001-20261220T120000Z-cp-1-00000000.db"
    assert f"uploaded {name} to https://s3.invalid:9000/backup/prod/cp-1" in said
    arguments = (machine.place / "arguments").read_text()
    assert arguments.startswith("-q ") and arguments.rstrip().endswith(f"/backup/prod/cp-1/{name}")
    assert "--aws-sigv4" not in arguments, "many distributions have a curl that signs uploads wrongly"
    assert "--cacert /ca.crt" in arguments
    assert f"x-amz-content-sha256: {hashlib.sha256(SAVED).hexdigest()}" in arguments
    assert 'header = "Authorization: AWS4-HMAC-SHA256 ' in (machine.place / "config").read_text()
    assert "AKID" not in arguments + said and "wJalr" not in arguments + said


def test_wrong_credentials_are_reported_without_leaking_them_and_the_snapshot_is_kept(
    machine: Machine,
) -> None:
    text = "<Error><Code>SignatureDoesNotMatch</Code><Message>Not by AKID.</Message></Error>"
    curl(machine, f"printf '{text}\\n403'")
    said = machine.run(code=1, s3=store(machine))
    assert "s3.invalid:9000 refuses etcd-000001-" in said and "403 SignatureDoesNotMatch\n" in said
    assert "AKID" not in said
    assert machine.numbers == [1]


def test_the_servers_error_message_is_shown_when_it_contains_the_remedy(machine: Machine) -> None:
    remedy = "the region &#39;us-east-1&#39; is wrong; expecting &#39;eu-central-1&#39;"
    text = f"<?xml?>\n<Error><Code>Authorization4</Code><Message>{remedy}</Message></Error>"
    (machine.place / "text").write_text(f"{text}\n400")
    curl(machine, f"head -c 9999999 /dev/zero; cat {machine.place}/text")
    assert "400 Authorization4: the region 'us-east-1' is wrong; expecting 'eu-central-1'\n" in machine.run(
        code=1, s3=store(machine)
    )
    assert (machine.place / "state/answer").stat().st_size <= 100_000


def test_an_unresponsive_server_is_reported_and_the_command_still_runs(machine: Machine) -> None:
    curl(machine, "echo 'curl: (28) Connection timed out' >&2; printf '\\n000'", code=28)
    said = machine.run(code=1, s3=store(machine), command=f'cp "$1" {machine.place}/copy')
    assert "is not uploaded: (28) Connection timed out" in said
    assert (machine.place / "copy").exists()


def test_a_missing_credentials_file_is_reported(machine: Machine) -> None:
    curl(machine, "printf '\\n200'")
    (machine.place / "key").unlink()
    assert "cannot read" in machine.run(code=1, s3=store(machine))
    assert not (machine.place / "arguments").exists()


# The real curl, and a server on the loopback address that verifies signatures.


def answer(request: Request) -> Reply:
    code = s3.refusal(request.method, request.path, request.headers, request.body)
    return Reply(403, s3.error(code)) if code else Reply(200, b"")


@pytest.fixture
def server(machine: Machine) -> Iterator[Server]:
    (machine.place / "bin/curl").unlink()
    (machine.place / "key").write_text(s3.CREDENTIALS)
    (machine.place / "ca.crt").write_bytes(tls.authority("s3").certificate)
    with tls.serving(answer, "127.0.0.1", signer=tls.authority("s3")) as made:
        yield made


def bucket(machine: Machine, server: Server) -> ObjectStore:
    return ObjectStore(
        endpoint=server.url, bucket="backup", region=s3.REGION,
        ca_file=str(machine.place / "ca.crt"), credentials_file=str(machine.place / "key"),
    )  # fmt: skip


def test_a_server_accepts_the_signature(machine: Machine, server: Server) -> None:
    assert "uploaded" in machine.run(after=0, s3=bucket(machine, server))
    assert [(request.path, request.body) for request in server.requests] == [
        ("/backup/cp-1/etcd-000001-20261220T120000Z-cp-1-00000000.db", SAVED)
    ]
    sum_of_it = base64.b64encode(hashlib.sha256(SAVED).digest()).decode()
    assert server.requests[0].headers["x-amz-checksum-sha256"] == sum_of_it, "Object Lock demands it"


def test_the_session_token_of_temporary_credentials_is_sent_and_signed(
    machine: Machine, server: Server
) -> None:
    token = "IQoJb3/+*" * 300 + "=="
    (machine.place / "key").write_text(f"{s3.CREDENTIALS}aws_session_token = {token}\r\n")
    assert "uploaded" in machine.run(s3=bucket(machine, server))
    headers = {name.lower(): value for name, value in server.requests[0].headers.items()}
    assert headers["x-amz-security-token"] == token
    assert ";x-amz-security-token," in headers["authorization"]


def test_the_session_token_of_another_profile_is_not_sent(machine: Machine, server: Server) -> None:
    other = "[other]\naws_access_key_id = OTHER\naws_session_token = theirs\n"
    (machine.place / "key").write_text(s3.CREDENTIALS + other)
    assert "uploaded" in machine.run(s3=bucket(machine, server))
    assert "x-amz-security-token" not in server.requests[0].headers


def test_signing_works_with_a_long_key_in_both_sh_and_bash(
    machine: Machine, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    secret = "é%s\\0" * 20
    monkeypatch.setattr(s3, "SECRET", secret)
    (machine.place / "key").write_text(f"aws_access_key_id={s3.KEY}\naws_secret_access_key = {secret}\n")
    for shell in ("/bin/sh", "/bin/bash"):
        machine.shell = shell
        assert "uploaded" in machine.run(s3=bucket(machine, server))


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [(s3.KEY, "OTHER", "InvalidAccessKeyId"), ("secret/", "word/", "SignatureDoesNotMatch")],
)
def test_a_server_refuses_wrong_credentials(
    machine: Machine, server: Server, old: str, new: str, code: str
) -> None:
    (machine.place / "key").write_text(s3.CREDENTIALS.replace(old, new))
    said = machine.run(code=1, s3=bucket(machine, server))
    assert f"403 {code}" in said and s3.KEY not in said
    assert len(server.requests) == 1 and machine.numbers == [1]


def test_nothing_is_sent_to_a_server_with_a_certificate_of_another_ca(
    machine: Machine, server: Server
) -> None:
    (machine.place / "ca.crt").write_bytes(tls.authority("other").certificate)
    assert "is not uploaded: (60)" in machine.run(code=1, s3=bucket(machine, server))
    assert server.requests == []
