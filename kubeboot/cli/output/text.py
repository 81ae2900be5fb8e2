"""Events as lines of text."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Sequence

from kubeboot.base import printable
from kubeboot.cli.console import Style, Terminal
from kubeboot.engine.events import (
    Event,
    HostFinished,
    HostStage,
    Notice,
    RunFinished,
    RunStarted,
    StepFinished,
    StepWaiting,
)

_TITLE_WIDTH = 56
_CLUSTER = "@cluster"
CHANGES = {"create": "+", "change": "~", "remove": "-"}
"""The sign of each kind of change in a plan."""
_SENTENCES = ("title", "summary", "diff", "sentence", "last", "message", "hint", "stage")


def map_sentences(event: Event, change: Callable[[str], str]) -> Event:
    """Return the event with `change` applied to its text, but not to the names of machines and steps."""
    texts = {name: text for name in _SENTENCES if isinstance(text := getattr(event, name, None), str)}
    changed = {name: new for name, text in texts.items() if (new := printable.edited(text, change)) != text}
    replace: Callable[..., Event] = dataclasses.replace
    return replace(event, **changed) if changed else event


def format_seconds(value: float) -> str:
    """Format a measured duration, such as `0.4s` or `2m5s`."""
    if value < 100:
        return f"{value:.1f}s"
    return f"{int(value) // 60}m{int(value) % 60}s"


def _time_limit(value: float) -> str:
    """Format a time limit, such as `5s`, `1m30s` or `4m0s`."""
    whole = round(value)
    return f"{whole // 60}m{whole % 60}s" if whole >= 60 else f"{whole}s"


def host_label(name: str) -> str:
    """Return the name of a step's machine, or `cluster`."""
    return "cluster" if name == _CLUSTER else name


def format_hosts(names: Iterable[str]) -> str:
    """List machines in natural order, in which worker-2 precedes worker-10."""
    ordered = sorted(set(names), key=lambda name: (re.sub(r"\d+", lambda n: n[0].zfill(20), name), name))
    return ", ".join(map(host_label, ordered))


def host_prefix(name: str, hosts: Sequence[str]) -> str:
    """Return the machine name as a line prefix, if the run has more than one machine."""
    return f"{host_label(name)}  " if len(hosts) > 1 else ""


def format_run_start(event: RunStarted, terminal: Terminal) -> str:
    """Format the first line of a run."""
    dot = f" {terminal.symbols.separator} "
    place = ", ".join(event.hosts) if len(event.hosts) <= 3 else f"{len(event.hosts)} machines"
    steps = f"{event.steps} steps" if event.steps != 1 else "1 step"
    details = [place, "" if event.fleet else steps]
    return dot.join([terminal.paint("bold", event.title), *filter(None, details)])


def format_step(
    event: StepFinished, terminal: Terminal, hosts: Sequence[str], counter: str = "", *, waited: bool = False
) -> str:
    """Format the line of a finished step."""
    failed = event.state == "failed"
    mark = terminal.symbols.failed if failed else terminal.symbols.done
    title = f"{host_prefix(event.host, hosts)}{event.title}"
    if failed:
        title += f" ({event.step})"
    elif event.state == "ok" and not waited:
        title += " (unchanged)"
    duration = terminal.paint("dim", format_seconds(event.seconds))
    return (
        f"{counter}{terminal.paint('bad' if failed else 'good', mark)} {_padded(title, terminal)}  {duration}"
    )


def format_phase(title: str, seconds: float, terminal: Terminal) -> str:
    """Format the line of a completed phase."""
    mark, duration = terminal.paint("good", terminal.symbols.done), format_seconds(seconds)
    return f"{mark} {_padded(title, terminal)}  {terminal.paint('dim', duration)}"


def _padded(text: str, terminal: Terminal) -> str:
    return text if terminal.width and terminal.width < _TITLE_WIDTH + 24 else f"{text:<{_TITLE_WIDTH}}"


def format_wait(event: StepWaiting, terminal: Terminal, hosts: Sequence[str]) -> str:
    """Format a wait with its condition, its time limit and the last observed state."""
    limit = f"{terminal.symbols.up_to}{_time_limit(event.deadline)}"
    text = f"{host_prefix(event.host, hosts)}waiting {limit} for {event.sentence}: {event.last}"
    return f"{terminal.paint('note', terminal.symbols.waiting)} {text}"


def format_notice(event: Notice, terminal: Terminal) -> str:
    """Format a notice, a warning or an error."""
    place = f"{host_label(event.host)}: " if event.host else ""
    if event.level == "error":
        return f"{terminal.paint('bad', 'error:')} {place}" + printable.continued(event.message)
    if event.level == "warning":
        return f"{terminal.paint('warn', 'warning:')} {place}" + event.message
    return place + event.message


def format_summary(event: RunFinished) -> str:
    """Format the last line of a run."""
    counts = (
        (event.changed, "changed"),
        (event.ok, "unchanged"),
        (event.failed, "failed"),
        (event.skipped, "skipped"),
    )
    details = ", ".join(f"{count} {state}" for count, state in counts if count)
    if event.interrupted:
        return f"interrupted after {format_seconds(event.seconds)}: {details or 'nothing was done'}"
    if event.failed:
        return f"stopped after {format_seconds(event.seconds)}: {details}"
    if not event.changed:
        return f"nothing changed: all {event.ok} steps were already done, in {format_seconds(event.seconds)}"
    return f"done in {format_seconds(event.seconds)}: {details}"


HOST_STATES: dict[str, tuple[str, Style]] = {
    "ok": ("unchanged", "good"),
    "changed": ("done", "good"),
    "failed": ("failed", "bad"),
    "unreachable": ("unreachable", "bad"),
    "skipped": ("skipped", "warn"),
    "drift": ("would change", "warn"),
}
"""The text and colour of each result of a machine."""


def format_stage(event: HostStage, terminal: Terminal) -> str:
    """Format the stage that a machine has entered."""
    return terminal.paint("dim", f"{event.host}  {event.stage}")


def format_host_result(event: HostFinished, terminal: Terminal) -> list[str]:
    """Format the result of a machine, with a hint if there is one."""
    state, color = HOST_STATES[event.state]
    if event.changed:
        state += f", {event.changed} changed"
    reason = ": " + printable.continued(event.message) if event.message else ""
    duration = f"  {terminal.paint('dim', format_seconds(event.seconds))}" if event.seconds else ""
    line = f"{host_label(event.host)}  {terminal.paint(color, state)}" + reason + duration
    return [line, f"  {terminal.paint('note', 'hint:')} {event.hint}"] if event.hint else [line]


def format_fleet_summary(event: RunFinished) -> str:
    """Format the last line of a fleet run, which counts machines instead of steps."""
    counts = (
        (event.changed, "changed"),
        (event.ok, "unchanged"),
        (event.failed, "failed or unreachable"),
        (event.skipped, "skipped"),
    )
    details = ", ".join(f"{count} {state}" for count, state in counts if count) or "none"
    end = "interrupted after" if event.interrupted else "stopped after" if event.failed else "done in"
    return f"{end} {format_seconds(event.seconds)}: machines: {details}"


def format_fleet_plan_summary(event: RunFinished) -> str:
    """Format the last line of a fleet plan."""
    if unread := event.failed - event.refused:
        return f"{unread} {'machine' if unread == 1 else 'machines'} could not be examined"
    if event.failed:
        return "a real run would fail"
    if event.changed:
        machines = event.changed - event.cluster
        objects = "cluster objects and " if event.cluster else ""
        return f"dry run: {objects}{machines} of {event.ok + machines} machines would change"
    return f"nothing would change on any of {event.ok} machines"


def format_planned_step(event: StepFinished, terminal: Terminal) -> str:
    """Format a step of a plan: its sign, the change, and the impact on running components."""
    sign, color = _sign(event)
    line = f"{terminal.paint(color, sign)} {event.step:<34} {event.summary or event.title}"
    is_drain = event.impact == "drain" and event.state != "ok"
    if is_drain or (event.impact != "none" and event.change == "change"):
        line += f"  {terminal.paint('warn', f'[{event.impact}]')}"
    if event.outage:
        line += f"; {terminal.paint('warn', 'outage:')} {event.outage}"
    return f"{line}; {terminal.paint('note', 'hint:')} {event.hint}" if event.hint else line


def _sign(event: StepFinished) -> tuple[str, Style]:
    match event.state:
        case "ok":
            return "=", "dim"
        case "later":
            return "?", "note"
        case "blocked" | "failed":
            return "!", "bad"
    sign = CHANGES.get(event.change, "~")
    return sign, "good" if sign == "+" else "bad" if sign == "-" else "warn"
