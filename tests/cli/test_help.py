"""The content of the help, and that printing it imports no heavy libraries."""

from __future__ import annotations

import json
import pathlib
import subprocess
import sys

import click
import pytest

from kubeboot.cli import app, command
from tests.cli.support import golden, run
from tests.every import every

TOP = pathlib.Path(__file__).parents[2]
RECORDED = ((), ("token",), ("token", "create"))
"""Help pages that cover the whole format: kubeboot, a group, and a command with all kinds of options."""
HEAVY = {"paramiko", "fabric", "pydantic", "lightkube", "rich", "jinja2", "cryptography", "yaml", "logging"}


def _paths() -> list[tuple[str, ...]]:
    """Return the path of every command and group."""
    found: list[tuple[str, ...]] = [()]
    root = click.Context(app.cli)
    for name in app.COMMANDS:
        found.append((name,))
        inner = app.cli.get_command(root, name)
        if isinstance(inner, command.Group):
            found += [(name, sub) for sub in inner.list_commands(root)]
    return found


@every("path", _paths(), ids=lambda p: "-".join(p) or "kubeboot")
def test_help(path: tuple[str, ...]) -> None:
    ran = run(*path, "--help")
    assert (ran.code, ran.err, ran.log) == (0, "", None)
    assert ran.out.isascii(), "help must be readable in any locale"
    command: click.Command | None = app.cli
    for name in path:
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), name)
    assert command is not None
    options = [param for param in command.params if isinstance(param, click.Option)]
    assert [name for option in options for name in option.opts if name not in ran.out] == []


@pytest.mark.parametrize("path", RECORDED, ids=lambda p: "-".join(p) or "kubeboot")
def test_the_format_of_help(path: tuple[str, ...]) -> None:
    golden(f"cli-help-{'-'.join(path) or 'kubeboot'}.txt", run(*path, "--help").out)


@every("name", app.COMMANDS)
def test_the_summary_in_the_command_table_matches_the_help_of_the_command(name: str) -> None:
    found = app.cli.get_command(click.Context(app.cli), name)
    assert found is not None
    assert (found.help or "").splitlines()[0] == app.COMMANDS[name][1]


@every("path", [p for p in _paths() if p], ids=lambda p: "-".join(p))
def test_every_command_has_an_example(path: tuple[str, ...]) -> None:
    assert f"kubeboot {' '.join(path)}" in run(*path, "--help").out.partition("usage:")[0]


@pytest.mark.parametrize("arguments", [["--help"], ["init", "--help"], ["--version"], ["token", "--help"]])
def test_help_imports_click_and_little_else(arguments: list[str]) -> None:
    code = (
        "import sys, json; from kubeboot.cli import main; sys.argv[1:] = json.loads(sys.argv[1])\n"
        "try: main.run()\n"
        "except SystemExit as end: assert end.code == 0, end.code\n"
        "print(json.dumps(sorted({m.split('.')[0] for m in sys.modules})), file=sys.stderr)\n"
    )
    ended = subprocess.run(
        [sys.executable, "-c", code, json.dumps(arguments)], capture_output=True, text=True, check=True
    )
    modules = set(json.loads(ended.stderr))
    assert "click" in modules
    assert not modules & HEAVY


def test_no_command_at_all_shows_the_help_on_stderr() -> None:
    ran = run()
    assert (ran.code, ran.out) == (2, "")
    assert ran.err.strip() == run("--help").out.strip()


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_prints_a_script(shell: str) -> None:
    ran = run("completion", shell)
    assert (ran.code, ran.err) == (0, "")
    golden(f"cli-completion.{shell}", ran.out)


@pytest.mark.needs("linux")
def test_bash_completes_commands_options_choices_and_files(tmp_path: pathlib.Path) -> None:
    kubeboot = tmp_path / "kubeboot"
    kubeboot.write_text(f'#!/bin/sh\nexec {sys.executable} -m kubeboot "$@"\n')
    kubeboot.chmod(0o755)
    lines = ("tok", "token cr", "init --kubern", "completion z", "config validate clus", "init --config clus")
    script = 'eval "$(kubeboot completion bash)"\ncompopt() { echo "files: $1 $2"; }\n'
    for line in lines:
        words = f"kubeboot {line}".split()
        script += f"COMPREPLY=(); COMP_WORDS=({' '.join(words)}); COMP_CWORD={len(words) - 1}\n"
        script += '_kubeboot_completion kubeboot; echo "${COMPREPLY[*]}"\n'
    ended = subprocess.run(
        ["bash", "--norc", "-c", script],
        env={"PATH": f"{tmp_path}:/usr/bin:/bin", "PYTHONPATH": str(TOP)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert ended.stderr == ""
    wanted = [
        "token",
        "create",
        "--kubernetes-version",
        "zsh",
        "files: -o default",
        "",
        "files: -o default",
        "",
    ]
    assert ended.stdout.splitlines() == wanted


def test_completion_completes_a_command_name() -> None:
    ended = subprocess.run(
        [sys.executable, "-m", "kubeboot"],
        env={"_KUBEBOOT_COMPLETE": "bash_complete", "COMP_WORDS": "kubeboot jo", "COMP_CWORD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ended.stdout, ended.stderr) == ("plain,join\n", "")


def test_version() -> None:
    assert run("--version").out == "kubeboot 2.0.0\n"
    assert run("version").out.startswith(
        "kubeboot 2.0.0 (Kubernetes v1.33.x, v1.34.x, v1.35.x, v1.36.x, v1.37.x and v1.38.x; Python 3"
    )
    found = json.loads(run("version", "-o", "json").out)
    assert (found["apiVersion"], found["kind"]) == ("kubeboot.io/v1alpha1", "Version")
    assert found["kubernetes"] == ["v1.33.13", "v1.34.12", "v1.35.12", "v1.36.8", "v1.37.3", "v1.38.0-rc.0"]
