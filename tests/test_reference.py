"""The site's generated reference has every command and flag, and its variables work."""

from __future__ import annotations

import re

import click
import pytest
from packagelib import command_tree, reference


def test_every_command_and_every_flag_of_its_help_is_listed() -> None:
    commands, flags = "\n".join(reference.commands()), "\n".join(reference.flags())
    listed = set(re.findall(r"-[\w-]+", flags))
    for ctx in command_tree.walk(command_tree.root()):
        assert f"\n## {ctx.command_path}\n" in commands
        for param in ctx.command.params:
            if isinstance(param, click.Option) and not param.hidden:
                assert {*param.opts, *param.secondary_opts} <= listed, ctx.command_path
    assert "`KUBEBOOT_SERVICE_CIDR`" in flags


def test_every_listed_variable_sets_its_option(monkeypatch: pytest.MonkeyPatch) -> None:
    for ctx in command_tree.walk(command_tree.root()):
        for option, _, _ in command_tree.options(ctx, shared=False):
            for name in reference.variables(ctx, option):
                monkeypatch.setenv(name, "value")
                assert option.resolve_envvar_value(ctx) == "value", name
                monkeypatch.delenv(name)


def test_help_text_is_not_read_as_markup() -> None:
    assert reference._escape("a|b <ip>\n *.x `a|<b>`") == r"a\|b &lt;ip&gt; \*.x `a|<b>`"
