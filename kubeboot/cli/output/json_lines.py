"""Events as JSON lines on stdout, each with apiVersion and kind."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from typing import Any

from kubeboot.cli.console import Console
from kubeboot.engine.events import (
    Event,
    HostFinished,
    HostStage,
    Notice,
    RunFinished,
    RunStarted,
    StepFinished,
    StepStarted,
    StepWaiting,
    Transfer,
)

_API_VERSION = "kubeboot.io/v1alpha1"


def host_data(result: HostFinished) -> dict[str, Any]:
    """Return the result of a machine as JSON data."""
    return {name: value for name, value in dataclasses.asdict(result).items() if name != "symptoms"}


def to_json_line(kind: str, data: Mapping[str, Any]) -> str:
    """Serialise an object of the given kind as one line of JSON."""
    return json.dumps({"apiVersion": _API_VERSION, "kind": kind, **data})


class JsonReporter:
    """Prints each event as a line of JSON."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._total = 0
        self._done = 0

    def show(self, event: Event) -> None:
        """Print the event."""
        kind, data = self._data(event)
        self._console.print_data(to_json_line(kind, data))

    def close(self) -> None:
        """Nothing to close."""

    def _data(self, event: Event) -> tuple[str, dict[str, Any]]:
        match event:
            case RunStarted():
                self._total, self._done = event.steps, 0
                return "RunStarted", dataclasses.asdict(event)
            case StepStarted():
                return "StepEvent", self._step(event.step, event.host, "started", name=event.title)
            case StepWaiting():
                return "StepEvent", self._waiting(event)
            case StepFinished():
                self._done += 1
                return "StepEvent", self._finished(event)
            case Notice():
                return "Notice", dataclasses.asdict(event)
            case HostStage():
                return "HostStage", dataclasses.asdict(event)
            case HostFinished():
                return "HostFinished", host_data(event)
            case Transfer():
                return "Transfer", {
                    "host": event.host,
                    "name": event.name,
                    "from": event.route,
                    "bytes": event.done,
                    "totalBytes": event.total or None,
                    "remainingSeconds": event.seconds_left,
                    "finished": event.finished,
                }
            case RunFinished():
                fields = dataclasses.asdict(event) | {"seconds": round(event.seconds, 3)}
                return "RunFinished", {
                    k: v for k, v in fields.items() if v or k not in ("cluster", "refused")
                }

    def _waiting(self, event: StepWaiting) -> dict[str, Any]:
        fields = {"message": event.sentence, "last": event.last, "deadline": event.deadline}
        return self._step(event.step, event.host, "waiting", **fields)

    def _finished(self, event: StepFinished) -> dict[str, Any]:
        fields = {
            "name": event.title,
            "message": event.summary,
            "change": event.change,
            "impact": event.impact,
            "outage": event.outage,
            "reason": event.reason,
            "hint": event.hint,
            "diff": event.diff,
        }
        times = {"seconds": round(event.seconds, 3), "at": round(event.at, 3)}
        return self._step(event.step, event.host, event.state, **fields, **times)

    def _step(self, step: str, host: str, state: str, **fields: object) -> dict[str, Any]:
        counts = {"currentstep": self._done, "totalsteps": self._total}
        present = {name: value for name, value in fields.items() if value not in (None, "")}
        return {"step": step, "host": host, "state": state, **counts, **present}
