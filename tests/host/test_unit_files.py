"""A unit's files are merged as systemd merges them."""

from __future__ import annotations

from kubeboot.host import unit_files
from kubeboot.host.unit_files import Assignment, UnitSettings
from tests.every import every
from tests.fakes.host import FakeHost

PACKAGED, LOCAL = "/usr/lib/systemd/system/a.service", "/etc/systemd/system/a.service"


def read(files: dict[str, str], planned: dict[str, bytes] | None = None) -> UnitSettings:
    host = FakeHost()
    for path, text in files.items():
        host.write(path, text.encode())
    return unit_files.read_unit(host, "a.service", planned or {})


def test_a_planned_file_hides_the_packaged_one_of_the_same_name() -> None:
    files = {
        PACKAGED: "[Service]\nLimitNOFILE=infinity\n",
        f"{PACKAGED}.d/10-a.conf": "[Service]\nNice=1\n",
        f"{PACKAGED}.d/20-b.conf": "\ufeff[Service]\r\nRestart = always\r\n",
        f"{LOCAL}.d/30-c.conf.bak": "[Service]\nRestart=no\n",
    }
    assert [name for _, name in read(files).directives] == ["LimitNOFILE", "Nice", "Restart"]
    future = read(files, {LOCAL: b"[Service]\nRestart=no\n", f"{LOCAL}.d/10-a.conf": b""})
    assert future.directives == {("Service", "Restart"): (Assignment("always", f"{PACKAGED}.d/20-b.conf"),)}


def test_an_empty_assignment_resets_a_list_but_not_dependencies() -> None:
    text = "[Unit]\nAfter=a b\nAfter=\nAfter=c\n[Service]\n" + "".join(
        f"ExecStartPre={value}\n" for value in ("x", "", "y", "z")
    )
    unit = read({LOCAL: text})
    assert unit.values("Unit", "After") == ("a", "b", "c")
    assert unit.values("Service", "ExecStartPre") == ("y", "z")


def test_the_command_uses_the_variables_of_the_last_environment_file() -> None:
    text = """[Service]
EnvironmentFile=-/etc/one
EnvironmentFile=-/etc/missing
EnvironmentFile=/etc/two
Environment="A=--lost" B='x y'
ExecStart=-/bin/a $A \\
# a comment
  --b=${B} $UNSET $$C
"""
    unit = read({LOCAL: text, "/etc/one": "A=--lost", "/etc/two": "A=--v 2 --c='d e'"})
    assert unit.command == ("/bin/a", "--v", "2", "--c=d e", "--b=x y", "$C")
    assert unit.environment["A"].path == "/etc/two"


@every(
    ("text", "value"),
    [
        ("A=", ""),
        ("A=\nB=1", ""),
        ("  A = --a  --b \n", "--a  --b"),
        ('A="--a \\\n--b"', "--a --b"),
        ('A="--a\nA=b"', "--a\nA=b"),
        ("A=--a \\\n--b", "--a --b"),
        ("A='\"x\"'", '"x"'),
        ('A=--a="x y"', '--a="x y"'),
        ("A=1\n#A=2\nexport A=3", "1"),
    ],
)
def test_environment_files(text: str, value: str) -> None:
    assert unit_files.parse_environment(text)["A"] == value
