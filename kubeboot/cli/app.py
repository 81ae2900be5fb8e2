"""Runs a command line and turns its result or error into an exit code, never into a traceback."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Sequence
from typing import Any

import click
from click.core import ParameterSource

import kubeboot
from kubeboot.base import bugs, errors, printable
from kubeboot.cli import help_layout
from kubeboot.cli.command import Group, guess
from kubeboot.cli.console import Terminal
from kubeboot.cli.habits import translate
from kubeboot.cli.runtime import Runtime

_COMMANDS = "kubeboot.cli.commands"
COMMANDS = {
    "up": (f"{_COMMANDS}.up:up", "create or update a whole cluster over SSH"),
    "plan": (f"{_COMMANDS}.up:plan", "show what `up` would do on each machine, without changing anything"),
    "down": (f"{_COMMANDS}.up:down", "remove a whole cluster from its machines"),
    "init": (f"{_COMMANDS}.init:init", "make this machine the first control plane of a new cluster"),
    "join": (f"{_COMMANDS}.join:join", "make this machine a node of an existing cluster"),
    "reset": (f"{_COMMANDS}.reset:reset", "undo everything that kubeboot did to this machine"),
    "cloud-init": (
        f"{_COMMANDS}.cloud_init:cloud_init",
        "write the credentials and user data for machines that boot unattended",
    ),
    "upgrade": (
        f"{_COMMANDS}.upgrade:upgrade",
        "upgrade a cluster to another Kubernetes version, or roll it back",
    ),
    "os": (
        f"{_COMMANDS}.operating_system:operating_system",
        "update and reboot the machines' operating systems, a few at a time",
    ),
    "adopt": (f"{_COMMANDS}.adopt:adopt", "take over a kubeadm cluster while its pods keep running"),
    "backup": (f"{_COMMANDS}.backup:backup", "save everything that a restore needs in one encrypted file"),
    "restore": (
        f"{_COMMANDS}.restore:restore",
        "restore a cluster from a backup onto empty control plane machines",
    ),
    "exec": (f"{_COMMANDS}.exec:exec_", "run a command on the machines of a cluster"),
    "ssh": (f"{_COMMANDS}.ssh:ssh", "open a shell on a machine of a cluster, or run a command there"),
    "cp": (f"{_COMMANDS}.ssh:cp", "copy files to or from a machine of a cluster"),
    "status": (f"{_COMMANDS}.status:status", "show nodes, components, versions and certificates"),
    "doctor": (f"{_COMMANDS}.doctor:doctor", "diagnose problems with a cluster and its machines"),
    "verify": (
        f"{_COMMANDS}.verify:verify",
        "test the network, DNS, policies and storage from pods on every Node",
    ),
    "preflight": (f"{_COMMANDS}.preflight:preflight", "check whether this machine can become a node"),
    "token": (
        f"{_COMMANDS}.token:token",
        "create, list and delete the bootstrap tokens that machines join with",
    ),
    "certs": (f"{_COMMANDS}.certs:certs", "show, renew and share certificates; rotate CAs and keys"),
    "node": (f"{_COMMANDS}.node:node", "remove machines from the cluster"),
    "etcd": (f"{_COMMANDS}.etcd:etcd", "show, save, restore and recover etcd; run it on dedicated machines"),
    "kubeconfig": (
        f"{_COMMANDS}.kubeconfig:kubeconfig",
        "print the administrator's kubeconfig, or add it to your own",
    ),
    "access": (f"{_COMMANDS}.access:access", "issue, list and revoke personal kubeconfigs"),
    "config": (f"{_COMMANDS}.config:config", "print, validate and describe the configuration"),
    "addon": (f"{_COMMANDS}.addon:addon", "manage addons such as metrics, storage and logging"),
    "open": (f"{_COMMANDS}.open:open_", "open an addon's web page in the browser, until you press Ctrl-C"),
    "artifacts": (f"{_COMMANDS}.artifacts:artifacts", "list, lock and download binaries and images"),
    "bundle": (f"{_COMMANDS}.bundle:bundle", "create, check and push bundles for offline sites"),
    "support": (
        f"{_COMMANDS}.support:support",
        "collect logs, versions and state in a support archive, without secrets",
    ),
    "completion": (f"{_COMMANDS}.completion:completion", "print a completion script for your shell"),
    "version": (f"{_COMMANDS}.version:version", "print the version"),
}
"""The `module:attribute` and help line of each command, so that --help does not import any command."""


def _version(ctx: click.Context, _param: click.Parameter, value: bool) -> None:
    if value and not ctx.resilient_parsing:
        ctx.ensure_object(Runtime).console.print_data(f"kubeboot {kubeboot.__version__}")
        ctx.exit()


@click.command(
    cls=Group,
    name="kubeboot",
    lazy=COMMANDS,
    headings=help_layout.COMMAND_HEADINGS,
    help="turn Linux machines into a Kubernetes cluster with one command: `kubeboot up`",
    examples=(
        "kubeboot up --control-plane ops@10.0.0.11 --worker ops@10.0.0.12 --worker ops@10.0.0.13",
        "kubeboot verify --config cluster.yaml   # test the cluster; `up` has saved this file",
        "kubeboot up --config cluster.yaml       # apply your edits of the file",
        "sudo kubeboot init                      # without SSH: run this on the first machine",
    ),
    epilog="options can also be set in the environment, such as KUBEBOOT_SERVICE_CIDR for --service-cidr",
)
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="print the version"
)
def cli() -> None:
    """Do nothing; the subcommands do the work."""


def main(arguments: Sequence[str], runtime: Runtime) -> int:
    """Run a command line, and return its exit code."""
    runtime.report_error = lambda error: _report_error(error, runtime)
    try:
        exit_code = _invoke(arguments, runtime)
        _require_output(runtime)
        return exit_code
    except errors.KubebootError as error:
        return _report_error(error, runtime)
    finally:
        runtime.close()


def _invoke(arguments: Sequence[str], runtime: Runtime) -> int:
    try:
        exit_code = cli.main(_translate(arguments, runtime), "kubeboot", standalone_mode=False, obj=runtime)
    except click.exceptions.NoArgsIsHelpError as error:
        runtime.console.say(printable.Lines(error.message))
        return error.exit_code
    except click.ClickException as error:
        raise convert_click_error(error) from None
    except (KeyboardInterrupt, click.Abort):
        raise errors.Interrupted("interrupted", hint=_INTERRUPTED_HINT) from None
    except errors.KubebootError as error:
        _log_traceback(error, runtime)
        raise
    except Exception as error:
        raise _log_bug(error, runtime) from error
    finally:
        confined, bugs.confined = bugs.confined, []
        for each in {repr(each): each for each in confined}.values():
            bug = _log_bug(each, runtime)
            runtime.say(f"warning: {bug.message}; {bug.hint}")
    return exit_code if isinstance(exit_code, int) else 0


def _log_bug(error: Exception, runtime: Runtime) -> errors.KubebootError:
    runtime.open_log()
    _log_traceback(error, runtime)
    return unexpected_error(error, logged=runtime.log is not None and runtime.log.path is not None)


def _translate(arguments: Sequence[str], runtime: Runtime) -> list[str]:
    """Return the arguments in kubeboot's spelling, and warn about flags that have no effect."""
    translation = translate.translate(cli, arguments)
    if {"-q", "--quiet"}.isdisjoint(arguments):
        for warning in translation.warnings:
            runtime.say(f"warning: {warning}")
    return list(translation.arguments)


def _log_traceback(error: BaseException, runtime: Runtime) -> None:
    """Write the traceback to the log if it is open, and to stderr with --debug."""
    if runtime.log is not None:
        import logging

        logging.getLogger("kubeboot").debug("failed: %s", getattr(error, "output", ""), exc_info=error)
    if runtime.settings.debug:
        import traceback

        text = runtime.redactor.redact("".join(traceback.format_exception(error)).rstrip())
        runtime.console.say(printable.Lines(text))


def _require_output(runtime: Runtime) -> None:
    """Raise KubebootError if results could not be written; a closed pipe is not an error."""
    failed = runtime.console.out.failed
    if failed is not None:
        raise errors.KubebootError(
            f"cannot write to standard output: {os.strerror(failed.errno or 0)}",
            hint="check the disk (df -h) or the program that reads the pipe",
            reason="KB_OUTPUT",
        )


# How every error is printed: message, host and step, last lines of output, hint, log, exit code.

_LAST_LINES = 20
_RISKY_OPTIONS = ("force", "yes", "undo", "replace", "delete-volumes", "no-drain")
_LIMITS = {errno.EMFILE: "open files", errno.ENFILE: "open files", errno.ENOMEM: "memory"}
_INTERRUPTED_HINT = "run the same command again; finished steps are kept"


def _report_error(error: errors.KubebootError, runtime: Runtime) -> int:
    """Print an error on stderr, and as JSON or Markdown also on stdout. Return its exit code."""
    log = str(runtime.log.path) if runtime.log is not None and runtime.log.path else None
    clean = runtime.redactor.redact
    error.hint = error.hint and runtime.advice.adapt(error.hint)
    if error.output:
        lists_problems = isinstance(error, errors.ConfigInvalid)
        error.output = (runtime.advice.adapt if lists_problems else runtime.advice.adapt_fixes)(error.output)
    runtime.console.say(format_error(error, log, runtime.stderr, clean, runtime.summarize))
    if runtime.settings.json:
        from kubeboot.cli.output import json_lines

        runtime.console.print_data(json_lines.to_json_line("Error", _error_data(error, log, clean)))
    elif runtime.settings.output == "markdown":
        from kubeboot.cli.output import markdown

        runtime.console.print_data(markdown.of_error(_error_data(error, log, clean)))
    return error.exit_code


def format_error(
    error: errors.KubebootError,
    log: str | None,
    terminal: Terminal,
    clean: Callable[[str], str] = str,
    summarize: Callable[[str], str] = str,
) -> str:
    """Format an error. `clean` removes secrets from its text, but not from machine and step names."""
    message = summarize(clean(error.message))
    if isinstance(error, errors.ConfigInvalid | errors.UsageProblem):
        summarize = str  # Their advice lists the valid choices.
    lines: list[str] = [f"{terminal.paint('bad', 'error:')} " + printable.continued(message)]
    place = [f"{name}   {value}" for name, value in (("host", error.host), ("step", error.step)) if value]
    lines += [f"  {'   '.join(place)}"] if place else []
    lines += [f"  {line}" for line in _last_lines(error, summarize(clean(error.output or "")))]
    if error.hint:
        lines += ["", f"{terminal.paint('note', 'hint:')} {summarize(clean(error.hint))}"]
    tail = f"exit {error.exit_code}, reason {error.reason}"
    lines.append(terminal.paint("dim", f"log: {log}   {tail}" if log else tail))
    return printable.lines(*lines)


def _last_lines(error: errors.KubebootError, output: str) -> list[str]:
    lines = re.split(r"\r?\n", output.rstrip()) if output.strip() else []
    if isinstance(error, errors.ConfigInvalid | errors.UsageProblem | errors.PreflightFailed):
        return lines
    omitted = len(lines) - _LAST_LINES
    if omitted <= 0:
        return lines
    return [f"(the first {omitted} of {len(lines)} lines are left out)", *lines[-_LAST_LINES:]]


def _error_data(
    error: errors.KubebootError, log: str | None, clean: Callable[[str], str] = str
) -> dict[str, Any]:
    """Return an error as JSON data, omitting the fields that are not set."""
    data = {
        "message": clean(error.message),
        "hint": clean(error.hint) if error.hint is not None else None,
        "reason": error.reason,
        "exitCode": error.exit_code,
        "host": error.host,
        "step": error.step,
        "output": clean(error.output) if error.output is not None else None,
        "log": log,
    }
    return {key: value for key, value in data.items() if value is not None}


def convert_click_error(error: click.ClickException) -> errors.KubebootError:
    """Convert a click usage error into a kubeboot error with a hint."""
    message = _rephrase(error.message if hasattr(error, "possibilities") else error.format_message())
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else "kubeboot"
    if variable := _environment_variable(error):
        hint = f"the value comes from the environment variable {variable}"
    elif closest := _closest(error):
        hint = f"did you mean `{closest}`?"
    else:
        hint = f"see `{path} --help`"
    return errors.UsageProblem(message, hint=hint)


def _closest(error: click.ClickException) -> str | None:
    """Return the closest of click's suggestions. Dashes are ignored, as they would dominate short options."""
    suggested: Sequence[str] = getattr(error, "possibilities", None) or ()
    if not isinstance(error, click.NoSuchOption):
        return suggested[0] if suggested else None
    names = {option.lstrip("-"): option for option in suggested}
    closest = guess(error.option_name.lstrip("-"), names, risky=_RISKY_OPTIONS)
    return names[closest[0]] if closest else None


def _environment_variable(error: click.ClickException) -> str | None:
    """Return the environment variable that an invalid value comes from, if any."""
    if not isinstance(error, click.BadParameter) or error.ctx is None or error.param is None:
        return None
    if error.ctx.get_parameter_source(error.param.name or "") is not ParameterSource.ENVIRONMENT:
        return None
    return str(error.param.envvar)


def _rephrase(message: str) -> str:
    """Rewrite a click message in kubeboot's style: lower case, options in backquotes, no full stop."""
    text = re.sub(r"'(-{1,2}[\w-]+)'", r"`\1`", message.strip())
    text = re.sub(r"is not a valid boolean.*", "is not true or false", text)
    text = text[:1].lower() + text[1:]
    return text.removesuffix(".").replace("no such option: ", "no such option ")


def unexpected_error(error: BaseException, *, logged: bool) -> errors.KubebootError:
    """Convert an unhandled exception into an error about a system limit, or else about a bug."""
    if limit := _exceeded_limit(error):
        return errors.KubebootError(
            f"kubeboot has reached the system limit for {limit}",
            hint="raise the limit (`ulimit -a` shows it), then run the same command again",
            reason="KB_LIMIT",
        )
    return bugs.as_error(error, logged=logged)


def _exceeded_limit(error: BaseException) -> str | None:
    if isinstance(error, MemoryError):
        return "memory"
    if isinstance(error, RuntimeError) and "start new thread" in str(error):
        return "threads"
    return _LIMITS.get(error.errno or 0) if isinstance(error, OSError) else None
