"""Text from machines and clusters is data: it controls no terminal, and forges no colour and no row."""

from __future__ import annotations

import ast
import dataclasses
import io
import json
import random
import re
import unicodedata
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from rich.console import Console as RichConsole

import kubeboot
from kubeboot.base import errors, printable
from kubeboot.cli import app, prompt
from kubeboot.cli.commands import status
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import command_output, live, reporters, results
from kubeboot.cli.runtime import Runtime, Settings
from kubeboot.engine import events
from kubeboot.operations.status.status import NodeStatus, Status
from kubeboot.preflight.model import Finding

FORGED = "FORGED"
CONTROLS = [chr(n) for n in range(0xA0) if unicodedata.category(chr(n)) == "Cc"]
SEQUENCES = ["\x1b[0m", "\x1b[32m", "\x1b[31;1m", "\x1b]52;c;eA==\x07", "\x9b2J", "\r\n", "\u2028", "\u202e"]
_OWN_COLOUR = re.compile(r"\x1b\[[\d;]+m")


def hostile_texts() -> Iterator[str]:
    pieces, chance = [*CONTROLS, *SEQUENCES], random.Random(16)  # noqa: S311
    yield from (f"a{piece}{FORGED}" for piece in pieces)
    yield from (f"a{''.join(chance.choices(pieces, k=4))}{FORGED}" for _ in range(20))


def run_events(text: str) -> list[events.Event]:
    finished = events.StepFinished(text, text, text, "drift", 1.0, 1.0, text, hint=text, outage=text)
    return [
        events.RunStarted("up", text, 2, (text, "w-1")),
        events.HostStage(text, text),
        events.StepStarted(text, text, text),
        events.StepWaiting(text, text, text, 5.0, text),
        events.Transfer(text, text, "site", 1, 2, 3),
        *(events.Notice(level, text, text) for level in ("info", "warning", "error")),
        finished,
        dataclasses.replace(finished, state="failed"),
        events.HostFinished(text, "failed", message=text, hint=text),
    ]


def print_events(runtime: Runtime, text: str, *, dry_run: bool = False) -> None:
    with reporters.open_feed(runtime, dry_run=dry_run) as emit:
        for event in run_events(text):
            emit(event)


def print_status(runtime: Runtime, text: str) -> None:
    names = {each.name: text for each in dataclasses.fields(NodeStatus) if "str" in str(each.type)}
    node = NodeStatus(**{**names, "ready": False, "cordoned": False, "reboot": (text,)})  # type: ignore[arg-type]
    command_output.print_output(runtime, "Status", {}, lambda: status._text(Status(nodes=(node,))))


def print_findings(runtime: Runtime, text: str) -> None:
    finding = Finding("NodeNotReady", text, text, host=text)
    data = {"findings": [results.finding_data(finding)]}
    command_output.print_output(runtime, "Diagnosis", data, lambda: results.format_findings([finding], 1))


def print_error(runtime: Runtime, text: str) -> None:
    error = errors.KubebootError(text, hint=text, host=text, step=text)
    runtime.console.say(app.format_error(error, None, runtime.stderr))


WAYS: dict[str, Callable[[Runtime, str], object]] = {
    "progress": print_events,
    "plan": lambda runtime, text: print_events(runtime, text, dry_run=True),
    "status": print_status,
    "findings": print_findings,
    "error": print_error,
    "warning": lambda runtime, text: runtime.say(f"{runtime.stderr.paint('warn', 'warning:')} {text}"),
    "preview": lambda runtime, text: command_output.print_preview(runtime, [text]),
    "question": lambda runtime, text: prompt.agrees(runtime, text),
}


def controls_in(text: str) -> set[str]:
    return {c for c in text if unicodedata.category(c) in ("Cc", "Zl", "Zp") or c == "\u202e"} - {"\n"}


@pytest.mark.parametrize("way", WAYS)
def test_text_from_a_machine_adds_no_control_character_no_colour_and_no_row(
    way: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def printed(text: str) -> str:
        monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
        runtime = Runtime()
        runtime.settings = Settings(color="always", verbose=1)
        WAYS[way](runtime, text)
        return "".join(capsys.readouterr())

    honest = printed("a-FORGED")
    for text in hostile_texts():
        shown = printed(text)
        assert FORGED in shown
        assert controls_in(_OWN_COLOUR.sub("", shown)) == set(), repr(text)
        assert _OWN_COLOUR.findall(shown) == _OWN_COLOUR.findall(honest), repr(text)
        assert shown.count("\n") == honest.count("\n"), repr(text)


@pytest.mark.parametrize("fleet", [False, True])
def test_the_live_display_shows_text_from_a_machine_as_data(fleet: bool) -> None:
    text, file = f"a{''.join((*SEQUENCES, *CONTROLS))}", io.StringIO()
    screen = RichConsole(file=file, width=5000, force_terminal=False)
    reporter = live.LiveReporter(Terminal(supports_live=True), screen=screen)
    for event in (events.RunStarted("up", "up", 1, (text,), fleet), *run_events(text)[1:]):
        reporter.show(event)
        assert not any(controls_in(row) or "\n" in row for row in reporter._board.rows(5000))
    reporter.close()
    assert r"a\x1b[0m\x1b[32m" in file.getvalue()
    assert controls_in(file.getvalue()) == set()


def test_quoted_output_and_diffs_stay_indented(capsys: pytest.CaptureFixture[str]) -> None:
    runtime = Runtime()
    runtime.settings = Settings(verbose=1)
    for text in hostile_texts():
        runtime.console.say(app.format_error(errors.KubebootError("failed", output=text), None, Terminal()))
        with reporters.open_feed(runtime, dry_run=True) as emit:
            emit(events.StepFinished("step", "w-1", "title", "drift", 1.0, 1.0, diff=f"+{text}\n"))
        shown = "".join(capsys.readouterr())
        assert controls_in(shown) == set()
        assert [line[:2] for line in shown.split("\n") if FORGED in line] == ["  ", "  "]


def test_json_values_and_verbatim_data_are_unchanged(capsys: pytest.CaptureFixture[str]) -> None:
    runtime = Runtime()
    runtime.settings = Settings(output="json")
    for text in hostile_texts():
        command_output.print_output(runtime, "Status", {"value": text}, str)
        assert json.loads(capsys.readouterr().out)["value"] == text
        runtime.console.print_verbatim(text)
        assert capsys.readouterr().out == f"{text}\n"


def test_only_the_line_breaks_of_the_layout_are_printed() -> None:
    text = "note: " + printable.blocks(printable.lines("a\nb", "c\td"), "", "üß🔑\x07") + "\n"
    assert printable.render(text) == "note: a\\nb\nc       d\n\nüß🔑\\x07\\n"
    assert (
        printable.render(printable.continued("failed\n  w-1: down\nhint:")) == "failed\n  w-1: down\\nhint:"
    )


def test_a_table_stays_aligned() -> None:
    table = results.format_table(("A", "B"), [("\x1b\n", "1")])
    assert printable.render(table) == "A       B\n\\x1b\\n  1"


_WRITER = re.compile(
    r"print|input|click\.(echo\w*|secho|prompt|confirm)|getpass\.getpass|(Rich)?Console\.print|RichConsole"
    r"|sys\.(__)?std(out|err)(__)?|.*\bconsole\.(out|err|print_verbatim)|traceback\.print_\w+|warnings\.warn"
)
_CANDIDATE = re.compile(
    r"\b(print|input)\(|echo|click\.(pr|conf)|getpass|Console|sys\._*std[oe]|console\.|print_exc"
)
_WRITERS = {
    "cli/console.py": "renders all text",
    "cli/prompt.py": "renders the question for getpass",
    "cli/output/live.py": "renders its lines and rows",
    "base/log.py": "escapes each record",
    "cli/app.py": "only asks whether stdout has failed",
    "cli/commands/exec.py": "the output of the user's command",
    "cli/commands/ssh.py": "the output of the user's command",
    "cli/commands/access.py": "a kubeconfig",
    "cli/commands/addon.py": "an addon's objects, as YAML with escapes",
    "cli/commands/kubeconfig.py": "a kubeconfig",
    "cli/commands/etcd_member.py": "an exported file",
    "cli/commands/config.py": "a Cluster file or the schema",
    "cli/commands/completion.py": "a script",
}


def test_no_other_code_writes_to_the_streams() -> None:
    """Print with `Runtime.say`, `Console.print_data` or `prompt`."""
    top = Path(kubeboot.__file__).parent
    found = {
        str(path.relative_to(top))
        for path in top.rglob("*.py")
        if _CANDIDATE.search(source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Name | ast.Attribute) and _WRITER.fullmatch(ast.unparse(node))
    }
    assert found == _WRITERS.keys()
