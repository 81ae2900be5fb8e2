"""What the operator reads in a command's output."""

from __future__ import annotations

from typing import Any

from tests.fakes.datacentre.centre import Result

_BAD = ("blocked", "failed", "unreachable", "skipped")


def events(result: Result) -> list[Any]:
    """At a terminal, a command prints text instead."""
    return result.events if result.out.startswith("{") else []


def errors(result: Result) -> list[Any]:
    return [
        each
        for each in events(result)
        if each["kind"] == "Error" or each.get("level") == "error" or each.get("state") in _BAD
    ]


def complaints(result: Result) -> str:
    """Return the errors with their machines, reasons and hints."""
    return _sentences(errors(result), result)


def summary(result: Result) -> list[str]:
    return [_sentence(each) for each in errors(result) if each.get("message")][:3] or result.err.splitlines()[
        -6:
    ]


def prose(result: Result) -> str:
    """Return everything that is addressed to the operator, which excludes the list of steps."""
    return _sentences([each for each in events(result) if not each["kind"].startswith("Step")], result)


def pending(plan: Result) -> list[str]:
    """Return what a plan would change, or why it fails."""
    found = (*errors(plan), *(each for each in plan.events if each.get("state") == "drift"))
    return [_sentence(each) for each in found if each.get("message")]


def _sentences(found: list[Any], result: Result) -> str:
    return "\n".join(
        (*(_sentence(each) for each in found if each.get("message") or each.get("warnings")), result.err)
    )


def _sentence(event: Any) -> str:
    fields = ("host", "step", "message", "warnings", "output", "hint", "reason")
    commands = (f"`{each}`" for each in event.get("commands", ()))
    return ": ".join((*(str(event[name]) for name in fields if event.get(name)), *commands))
