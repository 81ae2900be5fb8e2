"""The generic file steps converge from any initial state, show the difference, and can be undone."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kubeboot.engine.journal import Journal
from kubeboot.engine.step import Blocked, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import EmptyTree, RemoveTree
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Unit
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import files, undo
from tests.fakes.entries import Dir, File
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

NEW = b"a: 1\nb: 2\n"


def file(**more: object) -> files.EnsureFile:
    given = {"id": "f", "title": "Write f", "on": "cp-1", "path": "/etc/k/f.yaml", "data": NEW, **more}
    return files.EnsureFile(**given)  # type: ignore[arg-type]


def directory(**more: object) -> files.EnsureDir:
    return files.EnsureDir(**{"id": "d", "title": "Make d", "on": "cp-1", "path": "/srv/a/d", **more})  # type: ignore[arg-type]


def view(host: FakeHost) -> View:
    return View(host, NoApi())


def check(step: Step, host: FakeHost) -> object:
    return step.check(view(host), Values())


def with_file(data: bytes = NEW, mode: int = 0o644, owner: str = "root:root") -> FakeHost:
    host = FakeHost()
    host.dirs["/etc/k"] = Dir()
    host.files["/etc/k/f.yaml"] = File(data, mode, owner)
    return host


def with_link(target: str) -> FakeHost:
    host = with_file()
    del host.files["/etc/k/f.yaml"]
    host.symlinks["/etc/k/f.yaml"] = target
    return host


FILES = {
    "absent, with its directory": (FakeHost, "create", "create /etc/k/f.yaml"),
    "other bytes": (lambda: with_file(b"a: 1\n"), "change", "change /etc/k/f.yaml"),
    "other mode": (lambda: with_file(mode=0o600), "change", "mode 0600 → 0644"),
    "other owner": (lambda: with_file(owner="990:990"), "change", "owner 990:990 → 0:0"),
    "a link": (lambda: with_link("elsewhere"), "change", "not a regular file"),
}


@pytest.mark.parametrize("case", FILES)
def test_a_file_converges_and_undo_restores_the_previous_state(case: str) -> None:
    made, change, words = FILES[case]
    found = converges(file(), made())
    assert found.change == change
    assert words in found.summary


@settings(max_examples=60, deadline=None)
@given(old=st.binary(max_size=40), new=st.binary(max_size=40), mode=st.sampled_from([0o600, 0o644, 0o755]))
def test_any_bytes_replace_any_bytes(old: bytes, new: bytes, mode: int) -> None:
    host = with_file(old, 0o640)
    converges(file(data=new, mode=mode), host)
    file(data=new, mode=mode).apply(Target(host, NoApi()), Values())
    assert host.files["/etc/k/f.yaml"] == File(new, mode)


def test_an_up_to_date_file_is_left_alone() -> None:
    host = with_file()
    assert check(file(), host) == Ok()
    assert host.changes == []


def test_a_files_diff_is_unified() -> None:
    found = check(file(), with_file(b"a: 1\nb: 3"))
    assert isinstance(found, Drift)
    assert found.diff == ("--- /etc/k/f.yaml\n+++ /etc/k/f.yaml\n@@ -1,2 +1,2 @@\n a: 1\n-b: 3\n+b: 2\n")


def test_a_new_file_is_shown_in_full() -> None:
    found = check(file(), FakeHost())
    assert isinstance(found, Drift)
    assert found.diff == "--- /dev/null\n+++ /etc/k/f.yaml\n@@ -0,0 +1,2 @@\n+a: 1\n+b: 2\n"


def test_binary_content_has_no_diff() -> None:
    found = check(file(data=b"\xff\xfe"), with_file())
    assert isinstance(found, Drift)
    assert found.diff is None


def test_a_secret_is_shown_nowhere() -> None:
    step = file(data=b"hunter2", secret=True, mode=0o600)
    found = check(step, with_file(b"hunter1"))
    assert isinstance(found, Drift)
    assert "hunter" not in f"{step!r} {found!r}"


def test_a_directory_at_a_files_path_blocks_the_step() -> None:
    assert isinstance(check(file(path="/etc"), FakeHost()), Blocked)


def test_a_file_at_a_directorys_path_blocks_the_step() -> None:
    found = check(directory(path="/etc/hostname"), FakeHost())
    assert isinstance(found, Blocked)
    assert found.hint


@pytest.mark.parametrize("tree", [False, True])
def test_a_directory_is_created_with_its_parents_and_undo_removes_them(tree: bool) -> None:
    converges(directory(mode=0o700, owns_content=tree), FakeHost())


def test_a_directorys_mode_and_owner_are_corrected_and_undo_restores_them() -> None:
    host = FakeHost()
    host.dirs |= {"/srv": Dir(), "/srv/a": Dir(), "/srv/a/d": Dir(0o755, "1:1")}
    assert converges(directory(mode=0o700), host).summary == "/srv/a/d/: mode 0755 → 0700, owner 1:1 → 0:0"


def test_a_symlink_to_a_relocated_directory_is_accepted() -> None:
    host = FakeHost()
    host.dirs |= {"/data": Dir(), "/data/etcd": Dir(0o700)}
    host.symlinks["/var/lib/etcd"] = "/data/etcd"
    step = directory(path="/var/lib/etcd", mode=0o700, owns_content=True)
    assert check(step, host) == Ok()
    host.dirs["/data/etcd"] = Dir(0o755)
    converges(step, host)
    step.apply(Target(host, NoApi()), Values())
    assert host.dirs["/data/etcd"].mode == 0o700
    assert host.symlinks["/var/lib/etcd"] == "/data/etcd"


def test_undo_of_an_owned_directory_removes_content_that_was_added_later() -> None:
    host = FakeHost()
    step = directory(path="/var/lib/d", owns_content=True)
    assert RemoveTree("/var/lib/d") in step.undo(view(host))
    host.dirs["/var/lib/d"] = Dir(0o700)
    assert EmptyTree("/var/lib/d") in step.undo(view(host))


def test_undo_keeps_a_created_directory_that_contains_foreign_files() -> None:
    host = FakeHost()
    before = host.snapshot()
    changes = file().undo(view(host))
    file().apply(Target(host, NoApi()), Values())
    host.files["/etc/k/theirs"] = File(b"theirs")
    for change in reversed(changes):
        undo.undo_change(change, Target(host, NoApi()))
    assert host.files["/etc/k/theirs"] == File(b"theirs")
    assert "/etc/k/f.yaml" not in host.files
    del host.files["/etc/k/theirs"], host.dirs["/etc/k"]
    assert host.snapshot() == before


@pytest.mark.parametrize("after", [False, True])
def test_the_next_run_finishes_an_interrupted_write(after: bool) -> None:
    host = FakeHost()
    target = Target(host, NoApi())
    journal = Journal(host)
    journal.begin("test")
    host.fail_at("/etc/k/f.yaml", after=after)
    with pytest.raises(CommandFailed):
        file().apply(target, Values())
    host.faults.clear()
    assert isinstance(check(file(), host), Ok if after else Drift)
    file().apply(target, Values())
    assert check(file(), host) == Ok()


def test_a_digest_depends_on_the_boundaries_between_its_parts() -> None:
    assert files.digest("ab", "c") != files.digest("a", "bc")
    assert files.digest("ab") == files.digest(b"ab") != files.digest("ab", "")


def test_a_directory_under_run_that_is_missing_after_a_reboot_is_not_drift() -> None:
    for path, found in (("/run/netns", Ok()), ("/var/lib/cni", Drift("create /var/lib/cni"))):
        host = FakeHost()
        target = Target(host, NoApi())
        step = files.EnsureDataDir(id=f"trees{path}", title="", on="cp-1", path=path)
        assert step.check(target.view, Values()) == Drift(f"create {path}")
        record = Journal(host)
        record.begin("init")
        record.record_undo(step.id, step.undo(target.view))
        host.systemd.units["containerd.service"] = Unit("containerd.service", loaded=True, active="active")
        assert step.check(target.view, Values()) == found
