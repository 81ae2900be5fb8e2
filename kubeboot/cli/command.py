"""click commands and groups with kubeboot's help format, imported only when used."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import importlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

import click
from click.core import ParameterSource

from kubeboot.base import errors, printable
from kubeboot.cli import help_layout, node_commands, variables
from kubeboot.cli.advice import Advice
from kubeboot.cli.effects import BRIEF, EFFECTS, PREVIEWS, READ_ONCE, THOROUGH, Effect
from kubeboot.cli.runtime import current_runtime

_CONTEXT = {"max_content_width": 100}
DRY_RUN = "kubeboot.dry_run"
"""The key in `ctx.meta` of --dry-run, for a command that does not define that option."""
_SHORT_HELP = "kubeboot.short_help"
_WIDEST_NAME = 30


def _store_setting(ctx: click.Context, param: click.Parameter, value: object) -> None:
    """Put a shared option into the settings; the last one on the command line wins."""
    source = ctx.get_parameter_source(param.name or "")
    if source in (ParameterSource.DEFAULT, ParameterSource.DEFAULT_MAP, None):
        return
    is_repeated = ctx.parent is not None and param.name != "output"
    if source is ParameterSource.ENVIRONMENT and is_repeated:
        return
    runtime = current_runtime(ctx)
    if param.name == "verbose" and isinstance(value, int):
        value += runtime.settings.verbose
    change: dict[str, Any] = {str(param.name): value}
    runtime.settings = dataclasses.replace(runtime.settings, **change)


def _print_help(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    if value and not ctx.resilient_parsing:
        ctx.meta[_SHORT_HELP] = "-h" in param.opts
        current_runtime(ctx).console.print_data(printable.Lines(ctx.get_help()))
        ctx.exit()


def _shared_options() -> list[click.Parameter]:
    stored: dict[str, Any] = {"expose_value": False, "callback": _store_setting}
    return [
        click.Option(
            ["-v", "--verbose"], count=True, help="print every step; -vv also prints the log", **stored
        ),
        click.Option(["-q", "--quiet"], is_flag=True, help="print only errors on stderr", **stored),
        click.Option(["--debug"], is_flag=True, help="show tracebacks", **stored),
        click.Option(
            ["--color"],
            type=click.Choice(["auto", "always", "never"]),
            default="auto",
            show_default=True,
            help="when to use colour",
            **stored,
        ),
    ]


def _yes_option(params: Sequence[click.Parameter]) -> list[click.Parameter]:
    """Return --yes for a command that does not define it, so that scripts can pass it to any command.

    A command that passes its arguments on to another program gets no -y, which may be meant for that program.
    """
    if any("--yes" in param.opts for param in params):
        return []
    passes_arguments = any(param.type is click.UNPROCESSED for param in params)
    option = click.Option(
        ["--yes"] if passes_arguments else ["-y", "--yes"],
        is_flag=True,
        expose_value=False,
        allow_from_autoenv=False,
        help="accepted for scripts; this command needs no confirmation",
    )
    return [option]


def _dry_run_option(params: Sequence[click.Parameter]) -> list[click.Parameter]:
    """Return --dry-run for a command that does not define it, so that no command can overlook a dry run."""
    if any("--dry-run" in param.opts for param in params):
        return []
    option = click.Option(
        ["--dry-run"],
        is_flag=True,
        expose_value=False,
        callback=_require_no_effect,
        help="accepted for scripts; this command changes nothing",
    )
    return [option]


def _require_no_effect(ctx: click.Context, param: click.Parameter, dry_run: bool) -> None:
    """Refuse the dry run of a command without a preview, unless it is declared to change nothing."""
    name = _full_name(ctx)
    ctx.meta[DRY_RUN] = dry_run
    if dry_run and not ctx.resilient_parsing and EFFECTS.get(name) is not Effect.NOTHING:
        raise errors.UsageProblem(
            f"`{ctx.command_path}` cannot preview its changes, so it was not run",
            hint=f"to run it, omit --dry-run and unset {param.envvar}",
        )


def _output_option(choices: Sequence[str]) -> click.Option:
    return click.Option(
        ["-o", "--output"],
        type=click.Choice(list(choices)),
        default=choices[0],
        show_default=True,
        help="how to print the result",
        expose_value=False,
        callback=_store_setting,
    )


def _full_name(ctx: click.Context) -> str:
    """Return a name such as `bundle create`. `ctx.command_path` would call `get_params` again."""
    return f"{_full_name(ctx.parent)} {ctx.info_name}".lstrip() if ctx.parent else ""


def _write_sections(formatter: click.HelpFormatter, sections: Mapping[str, list[tuple[str, str]]]) -> None:
    """Write lists under their headings, with their second columns aligned."""
    width = min(_WIDEST_NAME, max((len(name) for rows in sections.values() for name, _ in rows), default=0))
    for heading, rows in sections.items():
        if rows:
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), text) for name, text in rows], _WIDEST_NAME)


class _WithHelp(click.Command):
    """The help format (description, examples, usage, options), and the variables of the options."""

    examples: tuple[str, ...] = ()

    @functools.cached_property
    def _short_help_option(self) -> click.Option:
        """Return -h. It is an option of its own, because click does not say which name was typed."""
        return click.Option(
            ["-h"],
            is_flag=True,
            is_eager=True,
            expose_value=False,
            allow_from_autoenv=False,
            callback=_print_help,
            help="show the examples and the usual options",
        )

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Name each option's variable here, because only the context knows the command's full name."""
        params, name = [*super().get_params(ctx), self._short_help_option], _full_name(ctx)
        for param in params:
            if isinstance(param, click.Option):
                param.envvar = variables.name_of(name, param)
        return params

    def get_help_option(self, ctx: click.Context) -> click.Option | None:
        option = super().get_help_option(ctx)
        if option is not None:
            option.help = "show the examples and all options"
            option.callback = _print_help
        return option

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        formatter.write(f"{(self.help or '').strip()}\n")
        if self.examples:
            formatter.write("\nexamples:\n")
            formatter.write("".join(f"  {line}\n" for line in self.examples))
        pieces = self.collect_usage_pieces(ctx)
        formatter.write(f"\nusage: {' '.join([ctx.command_path, *pieces])}\n")
        self.format_options(ctx, formatter)
        if ctx.meta.get(_SHORT_HELP):
            formatter.write(f"\n`{ctx.command_path} --help` shows all options\n")
        else:
            self.format_epilog(ctx, formatter)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        name = _full_name(ctx)
        if ctx.meta.get(_SHORT_HELP):
            sections = {"usual options": help_layout.usual_flags(name, ctx)}
        else:
            sections = help_layout.all_flags(name, ctx)
        _write_sections(formatter, {title: [row[1:] for row in rows] for title, rows in sections.items()})


class FileName(click.ParamType[str]):
    """Any text; shells complete it as a file name."""

    name = "filename"

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[click.shell_completion.CompletionItem]:
        return [click.shell_completion.CompletionItem(incomplete, type="file")]


class Command(_WithHelp):
    """A command. `outputs` lists the values of its -o option, which is omitted if there are none."""

    def __init__(
        self,
        *args: Any,  # noqa: ANN401 - click's own
        examples: Sequence[str] = (),
        outputs: Sequence[str] = ("text", "json"),
        **kwargs: Any,  # noqa: ANN401
    ) -> None:
        kwargs.setdefault("context_settings", dict(_CONTEXT))
        super().__init__(*args, **kwargs)
        self.examples = tuple(examples)
        self.params += ([_output_option(outputs)] if outputs else []) + _yes_option(self.params)
        self.params += _dry_run_option(self.params) + _shared_options()
        for param in self.params:
            if param.metavar in ("FILE", "FILE..."):
                param.type = FileName()

    def invoke(self, ctx: click.Context) -> object:
        name = _full_name(ctx)
        node_commands.require_supported(name)
        current_runtime(ctx).advice = Advice(flag for param in self.params for flag in param.opts)
        if name == "up" and ctx.params["dry_run"]:
            name = "plan"
        from kubeboot.base import read_only, retries, waiting
        from kubeboot.migrations import formats

        with contextlib.ExitStack() as stack:
            stack.enter_context(retries.command(is_brief=name in BRIEF))
            stack.enter_context(waiting.printed_by(current_runtime(ctx).say_safely))
            if EFFECTS.get(name) is Effect.NOTHING or name in READ_ONCE:
                stack.enter_context(read_only.scope(is_thorough=name in THOROUGH))
            if EFFECTS.get(name) is Effect.CLUSTER or name in PREVIEWS:
                stack.enter_context(formats.changing())
            try:
                return super().invoke(ctx)
            except errors.KubebootError as error:
                _explain(error, ctx, name)
                raise


def _explain(error: errors.KubebootError, ctx: click.Context, name: str) -> None:
    """Look for the cause of a failure. A command that only reads is quick to report an outage instead."""
    if not error.hint:
        from kubeboot.engine import diagnosis

        error.hint = diagnosis.hint_of(error)
    if error.symptoms and name not in BRIEF and EFFECTS.get(name) is not Effect.NOTHING:
        from kubeboot.cli import causes

        causes.add_to(error, current_runtime(ctx), is_local=name in node_commands.NODE_COMMANDS)


class Group(_WithHelp, click.Group):
    """A group of commands; `lazy` maps names to `module:attribute` and one line of help.

    `headings` has the names to list under each heading, if one list would be too long.
    """

    command_class = Command

    def __init__(
        self,
        *args: Any,  # noqa: ANN401
        examples: Sequence[str] = (),
        lazy: Mapping[str, tuple[str, str]] | None = None,
        headings: Mapping[str, Sequence[str]] | None = None,
        **kwargs: Any,  # noqa: ANN401
    ) -> None:
        kwargs.setdefault("context_settings", dict(_CONTEXT))
        kwargs.setdefault("subcommand_metavar", "COMMAND ...")
        kwargs.setdefault("options_metavar", "[OPTIONS]")
        super().__init__(*args, **kwargs)
        self.examples = tuple(examples)
        self.lazy = dict(lazy or {})
        self.headings = headings
        self.params += _shared_options()

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*self.lazy, *self.commands]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.lazy:
            return super().get_command(ctx, cmd_name)
        module, _, attribute = self.lazy[cmd_name][0].partition(":")
        command = getattr(importlib.import_module(module), attribute)
        if not isinstance(command, click.Command):
            raise TypeError(f"{module}:{attribute} is not a command")
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if self.get_command(ctx, name) is None and not ctx.resilient_parsing and not name.startswith("-"):
            raise UnknownCommand(name, self.list_commands(ctx), ctx)
        return super().resolve_command(ctx, args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        headings = self.headings or {"commands": self.list_commands(ctx)}
        _write_sections(
            formatter,
            {
                title: [(name, self._summary(ctx, name)) for name in names]
                for title, names in headings.items()
            },
        )
        super().format_options(ctx, formatter)

    def _summary(self, ctx: click.Context, name: str) -> str:
        if name in self.lazy:
            return self.lazy[name][1]
        return (getattr(self.get_command(ctx, name), "help", "") or "").strip().splitlines()[0]


class UnknownCommand(click.UsageError):
    """A command that does not exist, with the closest one that does."""

    def __init__(self, name: str, known: Sequence[str], ctx: click.Context) -> None:
        super().__init__(f"no such command `{name}`", ctx)
        group = ctx.command_path.split()[1:]
        risky = [each for each in known if EFFECTS.get(" ".join((*group, each))) is Effect.CLUSTER]
        self.possibilities = guess(name, known, risky=risky)


def guess(word: str, known: Iterable[str], *, risky: Collection[str]) -> list[str]:
    """Return the most similar name, if any. A risky one is suggested only for a typing mistake."""
    import difflib

    def is_mistyped(name: str) -> bool:
        return abs(len(name) - len(word)) <= 1 and difflib.SequenceMatcher(None, name, word).ratio() >= 0.75

    return [
        name for name in difflib.get_close_matches(word, known, n=1) if name not in risky or is_mistyped(name)
    ]
