"""The prompts that can appear during SSH logins, and the files that keep the accepted host keys."""

from __future__ import annotations

import dataclasses
import io
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, cast

import click

from kubeboot.base import errors, printable, user_files
from kubeboot.cli import prompt
from kubeboot.cli.runtime import Runtime, current_runtime

if TYPE_CHECKING:
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.host.model import Facts
    from kubeboot.host.ssh.errors import UnknownHostKey
    from kubeboot.inventory.model import Machine

_SECRETS = {
    "ask_sudo_password": ("sudo_password", "the password for sudo on the workers, or on all machines"),
    "ask_key_passphrase": ("passphrase", "the private key's passphrase"),
}
"""The parameter and the prompt of each option, in the order in which they are read from standard input."""


def create_prompter(ctx: click.Context) -> LoginPrompter:
    """Return the prompter that connects and asks for passwords and host keys. Answers are never logged."""
    from kubeboot.fleet.access.login import LoginPrompter

    runtime, params = current_runtime(ctx), ctx.params
    if "-" in params["config"] and any(params.get(option) for option in _SECRETS):
        raise errors.UsageProblem("standard input can be read only once, and --config already reads it")
    answers = {
        name: _ask_secret(runtime, question) or None
        for option, (name, question) in _SECRETS.items()
        if params.get(option)
    }
    return LoginPrompter(
        _known_hosts(runtime),
        _HostKeyPrompt(runtime, bool(params.get("accept_new_host_keys"))),
        lambda question: _ask_secret(runtime, question) or None if prompt.is_interactive(runtime) else None,
        answers.get("passphrase"),
        answers.get("sudo_password"),
        read_server_password=lambda: _read_server_password(runtime) if "sudo_password" in answers else None,
        on_connected=lambda machine, facts: _note_machine(runtime, machine, facts),
    )


def _note_machine(runtime: Runtime, machine: Machine, facts: Facts) -> None:
    runtime.console.sudo_paths.note_distribution(facts.os_ids)
    if not machine.access.local:
        runtime.advice.note_remote_machine(has_kubeboot="kubeboot" in facts.commands)


def use_inventory(
    ctx: click.Context, prompter: LoginPrompter, machines: Iterable[Machine], cluster: str
) -> None:
    """Hide the inventory's passwords in logs, and keep host keys in the cluster's own file."""
    runtime = current_runtime(ctx)
    for machine in machines:
        for password in (machine.access.password, machine.access.sudo_password):
            runtime.redactor.add_secret((password or "").rstrip("\r\n"))
    prompter.save_host_keys_in(_known_hosts(runtime, cluster))


def _known_hosts(runtime: Runtime, cluster: str = "") -> Path:
    """Return the known_hosts file of a cluster, or the one for machines whose cluster is not known yet."""
    return runtime.state_directory / cluster / "known_hosts"


@dataclasses.dataclass
class _HostKeyPrompt:
    """Asks whether to trust an unknown host key. With `trust_all`, it only prints the key."""

    runtime: Runtime
    trust_all: bool

    def __call__(self, key: UnknownHostKey, file: Path) -> bool:
        shown = f"{key.host}: {key.known_hosts_name} presents the host key {key.fingerprint}"
        if self.trust_all:
            with self.runtime.pause_output():
                self.runtime.console.say(f"{shown}; trusted from now on")
            return True
        if not prompt.is_interactive(self.runtime):
            return False
        question = f"trust it, and store it in {file}? type `yes`, or `all` for all machines: "
        answer = prompt.ask(self.runtime, printable.lines(shown, question))
        self.trust_all = answer == "all"
        return answer in ("all", "yes", "y")


def _ask_secret(runtime: Runtime, question: str) -> str:
    """Read a secret from the terminal without echo, or from a line of standard input."""
    secret: str | None
    if prompt.is_interactive(runtime):
        secret = prompt.ask_hidden(runtime, question)
    else:
        with runtime.pause_output():
            secret = _read_line(question)
    if secret is None:
        raise errors.UsageProblem(f"standard input has no line left for {question}")
    runtime.redactor.add_secret(secret)
    return secret


def _read_server_password(runtime: Runtime) -> str | None:
    """Return the next line of a pipe or a file. At a terminal, the question names the machine instead."""
    if sys.stdin is None or sys.stdin.isatty():
        return None
    secret = _read_line("the control planes' password for sudo")
    runtime.redactor.add_secret(secret or "")
    return secret or None


def _read_line(question: str) -> str | None:
    """Return None at the end. Read byte by byte: the rest belongs to the command of `kubeboot ssh`."""
    if sys.stdin is None:
        return None
    stream, line = cast(io.BufferedReader, sys.stdin.buffer), b""
    while (byte := stream.read1(1)) not in (b"", b"\n"):
        line += byte
    try:
        return user_files.decode(line).rstrip("\r") if line or byte else None
    except user_files.NotText:  # A line of UTF-16 does not end at the byte of a newline.
        hint = "convert the input with `iconv -f ENCODING -t UTF-8`"
        raise errors.UsageProblem(
            f"the line of standard input for {question} is not UTF-8", hint=hint
        ) from None
