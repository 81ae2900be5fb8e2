"""Every command and flag has one heading, -h is short, and the permanent settings are marked."""

from __future__ import annotations

import re
from collections.abc import Iterable
from unittest import mock

import click
import pytest
from packagelib import manpage, reference

from kubeboot.base import errors
from kubeboot.cli import app, help_layout
from kubeboot.cluster.machine import membership
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.plans import node_settings
from tests.cli.support import run
from tests.every import every
from tests.hints.mentions import COMMANDS

GROUPS = {
    "create and remove": "up plan down adopt cloud-init",
    "inspect": "status verify doctor support",
    "maintain": "upgrade os certs backup restore",
    "use": "kubeconfig access addon open exec ssh cp",
    "on a machine": "init join reset preflight token node etcd",
    "files and tools": "config artifacts bundle completion version",
}


def long_names(params: Iterable[click.Parameter]) -> set[str]:
    return {next(n for n in p.opts if n.startswith("--")) for p in params if isinstance(p, click.Option)}


OWN = {name: long_names(p for p in command.params if p.expose_value) for name, command in COMMANDS.items()}
MANY = [name for name, flags in OWN.items() if len(flags) > 12]
KEYS = [key for keys in help_layout.FLAG_HEADINGS.values() for key in keys]


def lists(name: str, flag: str = "--help") -> dict[str, dict[str, str]]:
    """Return the lists of a help page by heading, and the text of their entries by command or long flag."""
    page = run(*name.split(), flag).out.partition("\nusage:")[2]
    return {
        heading: {
            entry: " ".join(text.split())
            for entry, text in re.findall(r"^  (?:-\w, )?([\w-]+)(.*\n(?:   .*\n)*)", body, re.MULTILINE)
        }
        for heading, body in re.findall(r"^(\w.*):\n((?:  .*\n)+)", page, re.MULTILINE)
    }


def flags_in(page: dict[str, dict[str, str]]) -> list[str]:
    return [entry for entries in page.values() for entry in entries if entry.startswith("-")]


def test_every_command_has_one_heading() -> None:
    page = lists("")
    del page["shared options"]
    assert [(heading, " ".join(names)) for heading, names in page.items()] == list(GROUPS.items())
    assert sorted(name for names in page.values() for name in names) == sorted(app.COMMANDS)


def test_the_manual_and_the_man_page_have_the_same_groups() -> None:
    for page, title, command in (
        ("\n".join(reference.commands()), r"\n## (.+)", r"\n### kubeboot (\S+)"),
        (manpage.page().replace(r"\-", "-"), r"\n\.SH COMMANDS: (.+)", r"\n\.SS kubeboot (\S+)"),
    ):
        _, *parts = re.split(title, page)
        names = (" ".join(dict.fromkeys(re.findall(command, part))) for part in parts[1::2])
        assert dict(zip(map(str.lower, parts[::2]), names, strict=True)) == GROUPS


def test_the_tables_have_every_flag_of_a_command_with_many_and_nothing_else() -> None:
    assert sorted(help_layout.USUAL) == sorted(MANY)
    used = {f"{name} {flag}" if f"{name} {flag}" in KEYS else flag for name in MANY for flag in OWN[name]}
    assert sorted(KEYS) == sorted(used), "give each flag one heading in cli/help_layout.py"


@every("name", COMMANDS)
def test_the_long_help_lists_every_flag_once(name: str) -> None:
    page = lists(name)
    assert sorted(flags_in(page)) == sorted({"-h", "--help", *long_names(COMMANDS[name].params)})
    if name not in MANY and not isinstance(COMMANDS[name], click.Group):
        assert set(page) <= {"options", "shared options"}


@every(
    ("name", "flag", "heading"),
    [
        ("up", "--worker", "machines"),
        ("up", "--ssh-key", "SSH"),
        ("up", "--service-cidr", "cluster settings"),
        ("up", "--bundle", "downloads"),
        ("up", "--drain-timeout", "disruptions"),
        ("up", "--force-unmount", "overrides"),
        ("join", "--token", "joining"),
        ("up", "--from", "machines"),
        ("bundle create", "--from", "downloads"),
    ],
)
def test_a_flag_stands_under_the_heading_of_its_meaning(name: str, flag: str, heading: str) -> None:
    assert flag in lists(name)[heading]


@every("name", COMMANDS)
def test_the_short_help_has_the_examples_and_at_most_twelve_flags(name: str) -> None:
    short, long = run(*name.split(), "-h"), run(*name.split(), "--help")
    assert (short.code, short.err, short.log) == (0, "", None)
    head, usage, _ = re.split(r"(\nusage: .*\n)", long.out)
    assert short.out.startswith(head + usage)
    assert f"`{' '.join(['kubeboot', *name.split()])} --help`" in short.out.splitlines()[-1]
    shown = flags_in(lists(name, "-h"))
    required = long_names(param for param in COMMANDS[name].params if param.required)
    assert len(set(shown)) == len(shown) <= 12
    assert (required if name in MANY else OWN[name]) <= set(shown)


@every("name", [name for name, command in COMMANDS.items() if isinstance(command, click.Group)])
def test_the_short_help_of_a_group_lists_its_commands(name: str) -> None:
    long = lists(name)
    del long["shared options"]
    assert lists(name, "-h") == long


@every("line", ["up --worker a -h", "up -vh", "up --drain-timeout soon -h"])
def test_the_short_help_wins_over_other_flags(line: str) -> None:
    assert run(*line.split()).out == run("up", "-h").out


def marked(name: str, mark: str, flag: str = "--help") -> set[str]:
    return {entry for rows in lists(name, flag).values() for entry, text in rows.items() if mark in text}


@every("name", ["up", "plan", "init"])
def test_the_settings_that_need_a_new_cluster_are_marked(name: str) -> None:
    fields = {fixed.field for fixed in existing_cluster.FIXED if fixed.needs_new_cluster}
    flags = {p.opts[0] for p in COMMANDS[name].params if ".".join(getattr(p, "field", ())) in fields}
    if "etcd.external" in fields:
        flags |= {"--external-etcd"} & OWN[name]
    assert marked(name, "[cannot change later") == flags
    assert marked(name, "except to add IPv6]") == {"--pod-network-cidr", "--service-cidr"}


def test_the_short_help_has_marks_but_a_bundle_has_no_permanent_settings() -> None:
    assert "--pod-network" in marked("up", "[cannot change later]", "-h")
    assert not marked("bundle create", "cannot change")


def test_the_settings_that_need_a_reset_are_marked() -> None:
    assert marked("join", "[only a reset changes it]") == {"--node-name", "--cri-socket"}
    with pytest.raises(errors.ConfigInvalid, match="cannot be renamed"):
        membership.require_same_name(mock.Mock(node="a"), "b")
    spec = ClusterSpec.model_validate({"node": {"criSocket": "unix:///run/b.sock"}})
    with pytest.raises(errors.ConfigInvalid, match="cannot be changed"):
        node_settings._cri_socket(spec, mock.Mock(cri_socket="unix:///run/a.sock"))
