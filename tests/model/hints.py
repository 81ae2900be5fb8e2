"""What a command must tell the operator, and whether its advice is sound."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator

from tests.fakes.datacentre.centre import DataCentre, Result
from tests.fakes.datacentre.etcd import DATABASE
from tests.model import output
from tests.model.commands import Command, Consent, name_of
from tests.model.estate import Estate

_COMMAND = re.compile(r"`(?:sudo |KUBECONFIG=\S+ )?kubeboot ([^`]+)`")
_PLACEHOLDER = re.compile(r"\b[A-Z]{2,}\b|…|\.\.\.")
_NAMES_CLUSTER = re.compile(r" (-i|--inventory|--config|--from|--kubeconfig) \S+")
_LOCAL = ("init", "join", "reset", "etcd", "node", "upgrade node")


def quoted(text: str) -> list[str]:
    """Return the command lines in a text."""
    return list(dict.fromkeys(_COMMAND.findall(text)))


def advised(text: str) -> list[str]:
    """Return the complete command lines in a text, without the options that name a cluster."""
    lines = (_NAMES_CLUSTER.sub("", line) for line in quoted(text))
    return [line for line in lines if not _PLACEHOLDER.search(line)]


def omissions(command: Command, preview: Result, result: Result) -> Iterator[str]:
    """Yield what a successful command, or its dry run, should have said."""
    said = output.prose(result)
    yield from (f"it did not say that it leaves out {name}" for name in command.left_out if name not in said)
    if command.consent is Consent.ABSENT and "--yes" not in said:
        yield "it did not say how to confirm the rest"
    if command.restores and command.cluster.left_behind_by(command) and "kubeboot up" not in said:
        yield "it did not say that `up` must apply the restored settings"
    for fact in command.cluster.undone_by(command):
        if not all(fact.protection.keyword in text for text in (said, output.prose(preview))):
            yield f"it did not warn that `{fact.name}` is no longer {fact.protection.value}"


def bad_advice(estate: Estate, command: Command, result: Result) -> Iterator[str]:
    """Try each error's advice on a copy. An outage or an interruption must not cost a cluster its data."""
    cluster = command.cluster
    hosts = {
        line: error.get("host") or command.on
        for error in reversed(output.errors(result))
        for line in advised(f"{error.get('message')} {error.get('hint')}")
    }
    for line, host in hosts.items():
        if not name_of(line) or estate.centre.run(f"{line} --help").code:
            yield f"the advised `kubeboot {line}` is not a valid command"
        elif (
            not estate.is_calm(cluster)
            and host in estate.running(cluster.members)
            and line.startswith(_LOCAL)
        ):
            twin = estate.centre.fork()
            twin.run(f"{line} --yes", on=host)
            if _has_data(estate.centre, cluster.etcd_members) and not _has_data(twin, cluster.etcd_members):
                yield f"the advised `kubeboot {line}` on {host} deletes the last copy of the data"


def unusable_kubeconfig(centre: DataCentre, path: str) -> Iterator[str]:
    """A saved kubeconfig works, or does so after the command that its error advises."""
    run = functools.partial(centre.run, env={"KUBECONFIG": path})
    for line in quoted(run("token list").err)[:1]:
        run(line)
    if (result := run("token list")).code:
        yield f"the advice does not renew {path}: {result.err}"


def _has_data(centre: DataCentre, machines: list[str]) -> bool:
    return any(path.endswith(DATABASE) for name in machines for path in centre[name].files)
