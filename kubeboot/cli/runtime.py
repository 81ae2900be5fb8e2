"""One invocation of kubeboot: its settings, console and log."""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Callable, MutableMapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import click

from kubeboot.cli.advice import Advice
from kubeboot.cli.console import ColorChoice, Console, Terminal

if TYPE_CHECKING:
    from kubeboot.base.errors import KubebootError
    from kubeboot.base.log import Log, Redactor
    from kubeboot.config.spec import ClusterSpec
    from kubeboot.engine.events import Decision
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.inventory.model import Inventory
    from kubeboot.kube.clients.client import Client

Output = Literal["text", "json", "markdown", "short"]


@dataclasses.dataclass(frozen=True)
class Settings:
    """The options that every command shares."""

    verbose: int = 0
    quiet: bool = False
    debug: bool = False
    color: ColorChoice = "auto"
    output: Output = "text"

    @property
    def json(self) -> bool:
        return self.output == "json"


@dataclasses.dataclass(frozen=True)
class Examined:
    """What `doctor` examines for a command: its `machines`, or else this one with `kubeconfig` or `api`."""

    spec: ClusterSpec
    machines: tuple[Inventory, LoginPrompter] | None = None
    kubeconfig: str | None = None
    api: Client | None = None


class Runtime:
    """One invocation. The log is opened by commands that need it, or after a crash.

    `pause_output` pauses all other output during a prompt. The live display resumes with the next event.
    """

    def __init__(self) -> None:
        self.environ: MutableMapping[str, str] = os.environ
        self.settings = Settings()
        self.console = Console(self.environ)
        self.command = "kubeboot"
        self.advice = Advice()
        self.examined: Callable[[], Examined] | None = None
        self.decisions: list[Decision] = []
        self.is_dry_run = False
        self.report_error: Callable[[KubebootError], object] = lambda error: None
        """Prints the result of a command that must exit at once."""
        self.log: Log | None = None
        self.pause_output: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext
        self._redactor: Redactor | None = None

    @property
    def redactor(self) -> Redactor:
        if self._redactor is None:
            from kubeboot.base.log import Redactor

            self._redactor = Redactor()
        return self._redactor

    @property
    def state_directory(self) -> Path:
        """Where kubeboot keeps what it knows about the user's clusters, also if the user is root."""
        state = self.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111
        return Path(state) / "kubeboot"

    @property
    def stderr(self) -> Terminal:
        return self.console.stderr(self.settings.color)

    @property
    def stdout(self) -> Terminal:
        return self.console.stdout(self.settings.color)

    def say(self, text: str) -> None:
        """Print a message on stderr, unless -q."""
        if not self.settings.quiet:
            self.console.say(self.summarize(text))

    def warn(self, text: str) -> None:
        """Like `say`, after a coloured label."""
        self.say(f"{self.stderr.paint('warn', 'warning:')} {text}")

    @property
    def summarizes(self) -> bool:
        """Whether text may leave out the details of many machines."""
        return not (self.settings.verbose or self.settings.json)

    def summarize(self, text: str) -> str:
        """Return a text without its long lists, unless -v."""
        from kubeboot.cli.output import long_lists

        return long_lists.summarize(text) if self.summarizes else text

    def say_safely(self, text: str) -> None:
        """Like `say`, for text that quotes a server and may contain a secret."""
        self.say(self.redactor.redact(text))

    def open_log(self, *, to_disk: bool = True) -> None:
        """Start the DEBUG log. Dry runs pass `to_disk=False`, so that they leave no file behind."""
        from kubeboot.base import log

        if self.log is None:
            directory = log.default_directory(self.environ, os.geteuid()) if to_disk else None
            echo = self.settings.verbose > 1 and not self.settings.quiet
            self.log = log.start(self.command, directory, self.redactor, echo=echo)

    def close(self) -> None:
        if self.log is not None:
            self.log.close()


def current_runtime(ctx: click.Context) -> Runtime:
    """Return the invocation that a click context belongs to."""
    return ctx.ensure_object(Runtime)
