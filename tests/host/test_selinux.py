"""Every local and remote write sets the SELinux label of what it creates. The tests use a fake restorecon."""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kubeboot.host import selinux, transfer
from kubeboot.host.api import HOST_WRITES, HostTarget
from kubeboot.host.command import Result
from kubeboot.host.local import LocalHost
from kubeboot.host.ssh.host import SshHost
from tests.every import every
from tests.fakes.owners import OWNER

pytestmark = [pytest.mark.ssh, pytest.mark.needs("linux")]

SUM = hashlib.sha256(b"data").hexdigest()
RESTORECON = """\
#!/bin/sh
dry=
while [ "$1" != -- ]; do [ "$1" != -n ] || dry=1; shift; done
shift
for path; do
    path=${path%/}
    [ -e "$path" ] || [ -L "$path" ] || continue
    label="$(stat -c %i -- "$path") $path"
    grep -qxF -- "$label" "${0%/*}/labels" && continue
    if [ "$dry" ]; then
        echo "Would relabel $path from unconfined_u:object_r:var_lib_t:s0 to unconfined_u:object_r:other_t:s0"
    else
        chmod u+r -- "$path" 2>/dev/null
        echo "$label" >>"${0%/*}/labels"
    fi
done
"""
"""As with the real restorecon, a label belongs to an inode.

The label is correct only for the path that it was set for. Setting it changes the ctime.
"""

WRITES: dict[str, Callable[[HostTarget, str, str], object]] = {
    "write": lambda host, path, source: host.write(path, b"data", owner=OWNER),
    "append": lambda host, path, source: host.append(path, b"data"),
    "put": lambda host, path, source: host.put(path, (b"data",), SUM),
    "mkdir": lambda host, path, source: host.mkdir(path),
    "symlink": lambda host, path, source: host.symlink(path, source),
    "copy_file": lambda host, path, source: host.copy_file(source, path, SUM),
}
"""The write operations that create their parent directories."""


@pytest.fixture(params=["local", "ssh"])
def host(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> HostTarget:
    """Return a host on which SELinux is enabled while the file `enforce` exists."""
    machine: LocalHost | SshHost = (
        request.getfixturevalue("remote") if request.param == "ssh" else LocalHost()
    )
    tools, run, real = tmp_path / "tools", machine._runner, selinux.ENFORCE
    tools.mkdir()
    for name, text in {"restorecon": RESTORECON, "labels": "", "enforce": "1"}.items():
        (tools / name).write_text(text)
    (tools / "restorecon").chmod(0o755)
    with_tools = ("sh", "-c", f'PATH={shlex.quote(str(tools))}:$PATH; exec "$@"', "sh")

    def run_with_tools(argv: tuple[str, ...], *args: Any) -> Result:
        return run((*with_tools, *(word.replace(real, f"{tools}/enforce") for word in argv)), *args)

    monkeypatch.setattr(machine, "_runner", run_with_tools)
    if isinstance(machine, SshHost):
        monkeypatch.setattr(machine.connection, "run", run_with_tools)
    monkeypatch.setattr(selinux, "ENFORCE", f"{tools}/enforce")
    monkeypatch.setattr(transfer, "CHECKSUMS_PATH", str(tools / "sums"))
    (tmp_path / "source").write_bytes(b"data")
    return machine


@every("write", WRITES)
def test_the_path_and_its_new_parents_are_labelled(host: HostTarget, tmp_path: Path, write: str) -> None:
    path = tmp_path / write / "a b" / "new"
    created = (str(path), str(path.parent), str(path.parent.parent))
    for _ in range(2):  # the second time a file is replaced
        WRITES[write](host, str(path), str(tmp_path / "source"))
        assert host.mislabelled((*created, str(tmp_path))) == (str(tmp_path),)


def test_what_is_renamed_or_copied_gets_the_label_of_its_new_path(host: HostTarget, tmp_path: Path) -> None:
    first, second, third = (str(tmp_path / name) for name in ("first", "second", "third"))
    host.mkdir(first)
    host.rename(first, second)
    host.copy_tree(second, third)
    assert host.mislabelled((first, second, third)) == ()
    assert {*WRITES, "rename", "copy_tree"} <= HOST_WRITES


def test_a_checksum_is_cached_after_labelling_has_changed_the_ctime(host: HostTarget, tmp_path: Path) -> None:
    host.put(str(tmp_path / "tool"), (b"data",), SUM)
    assert transfer.noted_checksum(str(tmp_path / "tool"), transfer.CHECKSUMS_PATH) == SUM


def test_wrong_labels_are_found_and_restored(host: HostTarget, tmp_path: Path) -> None:
    paths = (str(tmp_path / "source"), str(tmp_path / "absent"))
    assert host.mislabelled(paths) == paths[:1]
    host.restore_labels(paths)
    assert host.mislabelled(paths) == ()


def test_without_selinux_restorecon_is_never_run(host: HostTarget, tmp_path: Path) -> None:
    Path(selinux.ENFORCE).unlink()
    for name, write in WRITES.items():
        write(host, str(tmp_path / name / "new"), str(tmp_path / "source"))
    assert (tmp_path / "tools" / "labels").read_text() == ""
