"""The fixed set of commands that run on machines: their exact arguments and the meaning of their results."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kubeboot.host import commands, containerd, scripts
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import Command, Query, Result, describe
from kubeboot.host.model import EtcdRestore, StandaloneContainer
from kubeboot.host.shell import read, run, write
from tests.every import every

TABLE: dict[str, tuple[Query[object] | Command, str]] = {
    "unit": (
        commands.unit("a.service"),
        "systemctl show --property=LoadState,ActiveState,UnitFileState,MainPID,Result,NRestarts,"
        "NeedDaemonReload,InactiveExitTimestampMonotonic,Type,RemainAfterExit,ConditionResult,"
        "ConditionTimestampMonotonic -- a.service",
    ),
    "links": (commands.links(), "ip -details -json address show"),
    "route": (commands.route_source("::1"), "ip -oneline route get ::1"),
    "tables": (commands.nft_tables(), "nft list chains"),
    "journal": (
        commands.journal_tail("kubelet", 5),
        "journalctl --unit kubelet --lines 5 --no-pager --quiet --output cat",
    ),
    "journal's end": (
        commands.journal_tail("kubelet", 5, 30.4),
        "journalctl --unit kubelet --lines 5 --no-pager --quiet --output cat --reverse --since=-30s",
    ),
    "reload": (commands.daemon_reload(), "systemctl daemon-reload"),
    "start": (commands.start("a"), "systemctl start -- a"),
    "restart": (commands.restart("a"), "systemctl restart -- a"),
    "stop": (commands.stop("a"), "systemctl stop -- a"),
    "enable": (commands.enable("a"), "systemctl enable -- a"),
    "enable without a reload": (commands.enable("a", reload=False), "systemctl enable --no-reload -- a"),
    "disable": (commands.disable("a"), "systemctl disable -- a"),
    "reset failed": (commands.reset_failed("a"), "systemctl reset-failed -- a"),
    "modprobe": (commands.load_module("overlay"), "modprobe -- overlay"),
    "import": (containerd.import_images(False), "ctr -n k8s.io images import --local -"),
    "import pinned": (
        containerd.import_images(True),
        "ctr -n k8s.io images import --local --label io.cri-containerd.pinned=pinned -",
    ),
    "pull": (
        containerd.pull_image("i:1", "/hosts", pinned=True),
        "ctr -n k8s.io images pull --hosts-dir /hosts --label io.cri-containerd.pinned=pinned i:1",
    ),
    "remove image": (containerd.remove_image("i:1"), "ctr -n k8s.io images rm i:1"),
    "remove task": (containerd.remove_task("a"), "ctr -n k8s.io tasks delete --force a"),
    "remove container": (containerd.remove_container("a"), "ctr -n k8s.io containers rm a"),
    "restore snapshot": (
        containerd.restore_snapshot(
            "/b/a,b.db", "/data/new", EtcdRestore("etcd:1", "cp-1", "https://a:1", "t", 7000)
        ),
        "ctr -n k8s.io run --rm --mount 'type=bind,\"src=/b/a,b.db\",dst=/snapshot.db,options=rbind:ro' "
        "--mount 'type=bind,\"src=/data\",dst=/data,options=rbind:rw' etcd:1 kubeboot-etcdutl "
        "etcdutl snapshot restore /snapshot.db --data-dir /data/new --name cp-1 "
        "--initial-cluster cp-1=https://a:1 --initial-advertise-peer-urls https://a:1 "
        "--initial-cluster-token t --bump-revision 7000 --mark-compacted",
    ),
    "start container": (
        containerd.start_container(
            StandaloneContainer("a", "etcd:1", ("etcd", "--x=y"), (("/b,c", "/d", "rw"),))
        ),
        "ctr -n k8s.io run --detach --net-host --cgroup /a --log-uri file:///var/lib/kubeboot/a.log "
        "--mount 'type=bind,\"src=/b,c\",dst=/d,options=rbind:rw' etcd:1 a etcd --x=y",
    ),
    "start container without root": (
        containerd.start_container(StandaloneContainer("a", "lb:1", ("lb",), user=99, tmpfs=("/run/lb",))),
        "ctr -n k8s.io run --detach --net-host --cgroup /a --user 99:99 "
        "--log-uri file:///var/lib/kubeboot/a.log "
        "--mount type=tmpfs,src=tmpfs,dst=/run/lb,options=mode=1777 lb:1 a lb",
    ),
    "unmount": (commands.unmount("/a b", lazily=False), "umount -- '/a b'"),
    "unmount lazily": (commands.unmount("/a", lazily=True), "umount -l -- /a"),
    "unmount by force": (commands.force_unmount("/a"), "umount -f -l -c -i -- /a"),
    "delete link": (commands.delete_link("cni0"), "ip link delete dev cni0"),
    "delete address": (
        commands.delete_address("10.0.0.100/32", "eth1"),
        "ip address delete 10.0.0.100/32 dev eth1",
    ),
    "delete table": (commands.delete_nft_table("ip", "kube-proxy"), "nft delete table ip kube-proxy"),
}


@every("name", TABLE)
def test_each_command_has_the_expected_arguments(name: str) -> None:
    command, line = TABLE[name]
    assert shlex.join(command.argv) == line


REPEATED = {
    "stop": (commands.stop("a"), b"Failed to stop a.service: Unit a.service not loaded.\n"),
    "disable": (commands.disable("a"), b"Failed to disable unit: Unit file a.service does not exist.\n"),
    "link": (commands.delete_link("nope"), b'Cannot find device "nope"\n'),
    "address": (
        commands.delete_address("10.0.0.100/32", "eth1"),
        b"RTNETLINK answers: Cannot assign requested address\n",
    ),
    "table": (
        commands.delete_nft_table("inet", "nope"),
        b"Error: Could not process rule: No such file or directory\ndelete table inet nope\n",
    ),
    "unmounted": (commands.unmount("/etc", lazily=False), b"umount: /etc: not mounted.\n"),
    "no mount point": (commands.unmount("/x", lazily=False), b"umount: /x: no mount point specified.\n"),
    "task": (containerd.remove_task("a"), b"ctr: no running task found: task a not found\n"),
    "container": (containerd.remove_container("a"), b'ctr: container "a" in namespace "k8s.io": not found\n'),
}


@pytest.mark.parametrize("name", REPEATED)
def test_removing_something_that_does_not_exist_succeeds(name: str) -> None:
    tell, words = REPEATED[name]
    tell.verify(Result(1, b"", words), "cp-1")
    with pytest.raises(CommandFailed) as raised:
        tell.verify(Result(1, b"", b"first\nPermission denied\n"), "cp-1")
    assert str(raised.value).endswith("exited with status 1: Permission denied")
    assert (raised.value.host, raised.value.output) == ("cp-1", "first\nPermission denied")


@pytest.mark.parametrize("ask", [containerd.list_images(), containerd.list_containers()])
def test_lists_are_empty_without_containerd(ask: Query[Sequence[object]]) -> None:
    assert ask.parse_result(Result(127, b"", b"ctr: not found"), "cp-1") == ()
    assert ask.parse_result(Result(44, b"", b""), "cp-1") == ()
    with pytest.raises(CommandFailed):
        ask.parse_result(Result(1, b"", b"ctr: context deadline exceeded"), "cp-1")


def test_an_unreachable_network_has_no_source_address() -> None:
    ask = commands.route_source("2001:db8::1")
    assert ask.parse_result(Result(2, b"", b"RTNETLINK answers: Network is unreachable\n"), "cp-1") is None
    with pytest.raises(CommandFailed):
        ask.parse_result(Result(1, b"", b'Error: any valid prefix is expected rather than "x".\n'), "cp-1")


@pytest.mark.needs("linux")
def test_a_containers_process_gets_sigterm_and_is_waited_for(tmp_path: Path) -> None:
    with subprocess.Popen(("sleep", "600")) as mine, subprocess.Popen(("sleep", "600")) as other:
        rows = f"TASK PID STATUS\na {mine.pid} RUNNING\nab {other.pid} RUNNING\n"
        (tmp_path / "ctr").write_text(f"#!/bin/sh\nprintf '{rows}'\n")
        (tmp_path / "ctr").chmod(0o755)
        path = f"{tmp_path}:{os.environ['PATH']}"
        argv = commands.sh("end", containerd._STOP_TASK, "a")
        with subprocess.Popen(argv, env={"PATH": path}, stderr=subprocess.PIPE) as ends:
            assert mine.wait(60) == -signal.SIGTERM
            assert (ends.wait(60), ends.communicate()[1]) == (0, b"")
        assert other.poll() is None
        other.kill()


def test_unparsable_output_is_reported() -> None:
    with pytest.raises(CommandFailed, match=r"`ip -details -json address show` printed unexpected output"):
        commands.links().parse_result(Result(0, b"not json", b""), "cp-1")


def test_a_failure_without_output_still_has_a_message() -> None:
    with pytest.raises(CommandFailed, match="`nft list chains` exited with status 1: no output"):
        commands.nft_tables().parse_result(Result(1, b"", b"\n"), "cp-1")


def test_a_script_is_named_in_errors_and_its_text_is_not() -> None:
    tell = scripts.symlink("/a", "b")
    assert describe(tell.argv) == "symlink /a b"
    assert len(describe(("echo", "x" * 500))) < 100


@pytest.mark.needs("linux")
@settings(max_examples=40)
@given(st.text(st.characters(codec="utf-8", exclude_characters="\0", exclude_categories=["Cs"])))
def test_arguments_are_never_interpreted_as_shell_code(word: str) -> None:
    argv = commands.sh("echo", 'printf %s "$1"', word)
    direct = subprocess.run(argv, capture_output=True, check=True)
    quoted = subprocess.run(["sh", "-c", shlex.join(argv)], capture_output=True, check=True)
    assert direct.stdout == quoted.stdout == word.encode()


SCRIPTS = {name: text for part in (write, read, run) for name, text in vars(part).items() if name.isupper()}


@pytest.mark.needs("linux")
@every("name", SCRIPTS)
def test_scripts_are_plain_posix_sh(name: str) -> None:
    checked = subprocess.run(["sh", "-n"], input=SCRIPTS[name].encode(), capture_output=True)
    assert (checked.returncode, checked.stderr) == (0, b"")
    for bashism in ("[[", "function ", "local ", "&>", "<<<", "${!"):
        assert bashism not in SCRIPTS[name]


def test_modes_have_five_digits_so_that_special_bits_are_cleared() -> None:
    assert scripts.mkdir("/a", 0o711).argv[-1] == "00711"
    assert scripts.chmod("/a", 0o4755, "root:root").argv[-2:] == ("04755", "root:root")


@pytest.mark.needs("linux")
@pytest.mark.parametrize(
    ("script", "program"),
    [(read.READ, "cat"), (read.READ_END, "tail"), (read.READ_PART, "dd"), (read.STAT, "stat")],
)
@pytest.mark.parametrize(("meanwhile", "status"), [('/bin/rm "$FILE"', 44), ("", 1)])
def test_a_file_that_is_removed_during_a_read_is_reported_as_missing(
    tmp_path: Path, script: str, program: str, meanwhile: str, status: int
) -> None:
    file = tmp_path / "0.log"
    file.touch()
    (tmp_path / program).write_text(f"#!/bin/sh\n{meanwhile}\nexit 1\n")
    (tmp_path / program).chmod(0o755)
    environment = {"PATH": str(tmp_path), "FILE": str(file)}
    assert (
        subprocess.run(("/bin/sh", "-c", script, "sh", file, "0", "9"), env=environment).returncode == status
    )
