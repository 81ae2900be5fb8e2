"""An inventory past a limit is refused quickly, and the error says how Ansible ended."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from kubeboot.base import errors, programs
from kubeboot.inventory import ansible, ansible_limits
from tests.inventory.test_ansible_programs import home as home
from tests.inventory.test_ansible_programs import program

pytestmark = pytest.mark.slow

PYTHON = sys.executable
ALIASES = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(10))


def refusal(home: Path) -> str:
    with pytest.raises(errors.ConfigInvalid) as caught:
        ansible.read(home / "hosts")
    assert caught.value.reason == "KB_INVENTORY"
    return f"{caught.value.message}\n{caught.value.output}"


@pytest.mark.parametrize(
    ("name", "text", "times", "cause"),
    [
        (
            "hosts",
            "[kube_node]\nn[1:9999999]\n",
            1,
            "hosts:2: the host ranges expand to more than 20,000 hosts",
        ),
        ("hosts", "all:\r\n hosts:\r\n  r[001:999]n[1:999]:\r\n", 1, "hosts:3: the host ranges"),
        ("hosts", '{"all": {"hosts": {"n[a:z][a:z][a:z][a:z]": null}}}', 1, "hosts:1: the host ranges"),
        ("hosts", "a[1:15000]\na[1:15000]\nb[1:15000]\n", 1, "hosts:3: the host ranges"),
        ("group_vars/all.yml", "#", 17 << 20, "all.yml: the file is larger than 16 MiB"),
        ("host_vars/a/b.yml", ALIASES, 1, "b.yml: the file has more than 1,000,000 values"),
    ],
    ids=["range", "ranges", "letters", "sum", "size", "aliases"],
)
def test_an_oversized_file_is_named_without_ansible(
    home: Path, name: str, text: str, times: int, cause: str
) -> None:
    (home / name).parent.mkdir(parents=True, exist_ok=True)
    (home / name).write_text(text * times)
    assert cause in refusal(home)


def test_comments_slices_and_ordinary_aliases_are_within_the_limits(tmp_path: Path) -> None:
    (tmp_path / "hosts.ini").write_text("# n[1:999999]\nn[1:5000] a='{{ b[0:999999] }}'\nm[0:90000:100]\n")
    (tmp_path / "hosts.yml").write_text("a: &a {hosts: {n1: }}\nb: *a\n")
    assert list(ansible_limits.find_oversized(tmp_path)) == []


@pytest.mark.parametrize("has_proc", [True, False], ids=["proc", "ps"])
@pytest.mark.parametrize(
    ("limit", "value", "cause"),
    [
        ("MAX_MEMORY", 20 << 20, "used more than 20 MiB of memory"),
        ("MAX_SECONDS", 0.2, "more than 0.2 seconds"),
    ],
)
def test_ansible_and_its_children_are_stopped_at_a_limit(
    home: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: float, cause: str, has_proc: bool
) -> None:
    monkeypatch.setattr(ansible_limits if limit == "MAX_SECONDS" else programs, limit, value)
    monkeypatch.setattr(programs, "_INTERVAL", 0.05)
    if not has_proc:
        monkeypatch.setattr(programs, "_PROC", home)
    child = f"import time; data = b'x' * (30 << 20); time.sleep(20); open('{home}/survived', 'w')"
    program(home / "bin/ansible-inventory", f'{PYTHON} -S -c "{child}"; exit 0')
    assert cause in refusal(home)
    assert not (home / "survived").exists()


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("kill -KILL $$", "ended by SIGKILL, possibly for lack of memory"),
        ("echo MemoryError >&2; exit 250", "ran out of memory"),
        ('test "$1" = --version || exit 3', "exited with status 3"),
    ],
)
def test_any_other_end_is_named(home: Path, script: str, cause: str) -> None:
    program(home / "bin/ansible-inventory", script)
    assert cause in refusal(home)
