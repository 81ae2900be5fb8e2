"""List the names that users, scripts, machines and clusters rely on, one line for each.

    cd CHECKOUT && PYTHONPATH=. python PATH/TO/tests/formats.py > formats.txt

prints them for any checkout. golden/formats.txt records those of the last release, commit b3a536a4.
"""

from __future__ import annotations

import dataclasses
import json
import os
import re
import sys
import textwrap
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, get_args
from unittest import mock

import click

import kubeboot
from kubeboot.base import errors
from kubeboot.cli import app
from kubeboot.cli.output import json_lines
from kubeboot.config import phases, schema
from kubeboot.engine import events, undo
from kubeboot.engine.plan import Plan
from kubeboot.inventory import ansible
from kubeboot.operations.status import status
from kubeboot.preflight import checks
from kubeboot.preflight.model import Finding
from tests.fakes import commands

TOP = Path(kubeboot.__file__).parents[1]

INTERFACE = {
    "commands": "scripts that call kubeboot: a command, an option with its metavar, an argument",
    "variables": "scripts that set a documented variable: the commands whose flag it sets",
    "exit codes": "scripts that look at $?",
    "reasons": "scripts that look for a reason in what went wrong",
    "findings": "--ignore-preflight-errors",
    "phases": "--skip-phases",
    "json": "programs that read -o json",
    "inventory": "inventories: groups, and variables of hosts",
    "entry points": "packages, and python -m kubeboot",
}
STORED = {
    "configuration": "descriptions that people have in files, and clusters in ConfigMap kubeboot-config",
    "journal": "reset, which reads what earlier runs wrote: runs, and undos with their fields",
    "steps": "journals",
    "machine": "machines that earlier runs made: files, links and units",
    "cluster": "clusters that earlier runs made: objects, and the keys of their data",
}
SECTIONS = INTERFACE | STORED
"""Who relies on the names in each section."""

VARIABLE = re.compile(r'"((?:ansible|kubeboot|kube|node)_[a-z_]+|access_ip|ip)"')


def collect() -> dict[str, set[str]]:
    """Return the lines of each section for this checkout."""
    made = {command.name: command for command in (commands.INIT, commands.JOIN, commands.ETCD)}
    contexts = list(_contexts(app.cli, "kubeboot", None))
    lines = {
        "commands": {line for context in contexts for line in _command(context)},
        "variables": set(_variables(contexts)),
        "exit codes": {f"{kind.exit_code}: {kind.reason}" for kind in _errors(errors.KubebootError)},
        "reasons": {f"names: {name}" for name in re.findall(r"\bKB_[A-Z_]*[A-Z]\b", _sources())},
        "findings": {f"names: {name}" for name in _findings()},
        "phases": {f"names: {name}" for name in (*phases.GROUPS, *phases._KUBEADM)},
        "json": set(_json()),
        "configuration": set(_fields(schema.json_schema())),
        "inventory": {*ansible.GROUPS, *VARIABLE.findall(_sources("inventory"))},
        "entry points": set(_entry_points()),
        "journal": set(_journal()),
        "steps": {
            f"{name}: {step}" for name, command in made.items() for step in _steps(command.steps)
        } | {f"join --control-plane: {step}" for step in _steps(commands.FURTHER.steps)},
        "machine": {
            f"{name}: {thing}" for name, command in made.items() for thing in _machine(command.clean[0])
        },
        "cluster": set(_objects(commands.INIT.clean[0])),
    }  # fmt: skip
    return {name: found | {line.partition(": ")[0] for line in found} for name, found in lines.items()}


def dump(lines: dict[str, set[str]]) -> str:
    """Format the lines as text for `load`, grouping them by the part before their first colon."""
    text = []
    for name in SECTIONS:
        text.append(f"\n== {name}: {SECTIONS[name]}")
        by_subject: dict[str, list[str]] = {}
        for subject, _, item in (line.partition(": ") for line in sorted(lines[name])):
            by_subject.setdefault(subject, []).append(item)
        for subject, items in by_subject.items():
            text.append(subject)
            text += textwrap.wrap(
                "; ".join(filter(None, items)), 110, initial_indent="    ", subsequent_indent="    ",
                break_long_words=False, break_on_hyphens=False,
            )  # fmt: skip
    return "\n".join(text).lstrip() + "\n"


def load(text: str) -> dict[str, set[str]]:
    """Parse the text that `dump` returns."""
    found: dict[str, set[str]] = {}
    for part in re.split("^== ", text, flags=re.MULTILINE)[1:]:
        title, _, body = part.partition("\n")
        lines = found.setdefault(title.partition(":")[0], set())
        for subject, items in re.findall(r"^(\S.*)\n((?: {4}.*\n)*)", body, re.MULTILINE):
            each = " ".join(items.split()).split("; ")
            lines |= {subject, *(f"{subject}: {item}" for item in each if item)}
    return found


def _contexts(command: click.Command, name: str, parent: click.Context | None) -> Iterator[click.Context]:
    context = click.Context(command, parent, name, **command.context_settings)
    yield context
    if isinstance(command, click.Group):
        for inner_name in command.list_commands(context):
            inner = command.get_command(context, inner_name)
            assert inner is not None
            yield from _contexts(inner, inner_name, context)


def _command(context: click.Context) -> Iterator[str]:
    path = context.command_path
    yield path
    for parameter in context.command.params:
        for name in (*parameter.opts, *parameter.secondary_opts):
            takes = not getattr(parameter, "is_flag", False) and not getattr(parameter, "count", False)
            yield f"{path}: {name}" + (f" {parameter.make_metavar(context)}" if takes else "")


def _variables(contexts: Iterable[click.Context]) -> Iterator[str]:
    """Yield each variable of the manual that the code reads by its name, or that sets a command's flag."""
    manual = "".join(page.read_text() for page in TOP.glob("docs/*.md") if page.name != "testing.md")
    code = _sources() + (TOP / ".ci/packagelib/unpack.py").read_text()
    parameters = [(context, each) for context in contexts for each in context.command.get_params(context)]
    for name in set(re.findall(r"\bKUBEBOOT_[A-Z0-9_]+", manual)):
        if f'"{name}"' in code:
            yield name
        with mock.patch.dict(os.environ, {name: "1"}, clear=True):
            users = [context for context, each in parameters if each.resolve_envvar_value(context)]
        yield from (f"{name}: {context.command_path.removeprefix('kubeboot ')}" for context in users)


def _errors(kind: type[errors.KubebootError]) -> Iterator[type[errors.KubebootError]]:
    yield kind
    for inner in kind.__subclasses__():
        yield from _errors(inner)


def _sources(room: str = "") -> str:
    return "".join(path.read_text() for path in sorted((TOP / "kubeboot" / room).rglob("*.py")))


def _findings() -> Iterator[str]:
    yield from (f"Unchecked-{check.name}" for check in checks.CHECKS)
    yield from re.findall(r"^\| `([A-Z][\w-]+)", (TOP / "docs/findings.md").read_text(), re.MULTILINE)


class _Lines:
    """A fake console that records the data output."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def print_data(self, text: str) -> None:
        self.lines.append(text)


def _json() -> Iterator[str]:
    console = _Lines()
    reporter = json_lines.JsonReporter(console)  # type: ignore[arg-type]
    for kind in get_args(events.Event):
        fields = {field.name: _example(str(field.type)) for field in dataclasses.fields(kind)}
        reporter.show(kind(**fields))
    for text in console.lines:
        told = json.loads(text)
        yield from (f"{told['kind']}: {name}" for name in told)
    for kind in (Finding, status.NodeStatus, status.PodStatus):
        yield from (f"{kind.__name__}: {field.name}" for field in dataclasses.fields(kind))


def _example(kind: str) -> Any:
    return {"int": 1, "float": 1.0, "bool": True, "tuple[str, ...]": ("x",)}.get(kind, "x")


def _fields(schema: dict[str, Any]) -> Iterator[str]:
    """Yield a line such as `networking: podSubnet string` for each type that a field accepts."""
    named = schema.get("$defs", {})

    def walk(path: str, node: dict[str, Any], within: tuple[str, ...] = ()) -> Iterator[str]:
        reference = node.get("$ref", "").rpartition("/")[2]
        if reference:
            if reference not in within:
                yield from walk(path, named[reference], (*within, reference))
            return
        for inner in (*node.get("anyOf", ()), *node.get("oneOf", ()), *node.get("allOf", ())):
            yield from walk(path, inner, within)
        kinds = node.get("type", ())
        yield from (f"{path} {kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds))
        yield from (f"{path} = {value}" for value in (*node.get("enum", ()), *_constant(node)))
        for name, inner in node.get("properties", {}).items():
            yield from walk(f"{path}.{name}".lstrip("."), inner, within)
        for mark, key in (("[]", "items"), (".*", "additionalProperties")):
            if isinstance(node.get(key), dict):
                yield from walk(path + mark, node[key], within)

    for line in walk("", schema):
        path, _, kind = line.partition(" ")
        above, _, name = path.rpartition(".")
        if name:
            yield f"{above or 'top'}: {name} {kind}"


def _constant(node: dict[str, Any]) -> Iterable[Any]:
    return (node["const"],) if "const" in node else ()


def _entry_points() -> Iterator[str]:
    project = tomllib.loads((TOP / "pyproject.toml").read_text())["project"]
    yield from (f"{name} = {place}" for name, place in project["scripts"].items())
    yield from (f"extra {name}" for name in project["optional-dependencies"])
    yield from ("kubeboot.__version__" for _ in (kubeboot.__version__,))
    yield from (f"python -m {path.parent.name}" for path in (TOP / "kubeboot").glob("__main__.py"))


def _journal() -> Iterator[str]:
    for kind in get_args(undo.Undo):
        yield from (f"{kind.__name__}: {field.name}" for field in dataclasses.fields(kind))
    yield from (f"run: {word}" for word in re.findall(r'\bPlan\(\s*"([a-z-]+)"', _sources()))


def _steps(plan: Plan) -> Iterator[str]:
    return (step.id for step in plan.steps)


def _machine(world: commands.World) -> Iterator[str]:
    host = world.host
    for path in (*host.files, *host.symlinks):
        if re.match(r"/(etc|usr|opt/cni|var/lib/kubeboot|var/lib/kubelet)/", path):
            yield re.sub("[0-9a-f]{64}", "SHA256", path)
    yield from (f"{name}" for name in host.systemd.units)


def _objects(world: commands.World) -> Iterator[str]:
    for obj in world.api.objects.values():
        meta = obj["metadata"]
        name = " ".join(filter(None, (obj["kind"], meta.get("namespace"), meta["name"])))
        if obj["kind"] not in ("CertificateSigningRequest", "Pod"):
            yield name
        yield from (f"{name}: {key}" for key in obj.get("data") or ())


if __name__ == "__main__":
    sys.stdout.write(dump(collect()))
