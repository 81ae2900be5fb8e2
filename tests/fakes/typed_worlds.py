"""Machines on which `kubeboot init` was typed, by what was said then, and what has become of them since."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import json
import threading
from collections.abc import Iterator, Mapping
from typing import Any
from unittest import mock

from kubeboot.actions.machine import run_plan
from kubeboot.engine import failpoints
from kubeboot.engine.failpoints import FailpointCallback, PlaceCallback
from tests.fakes.deaths import Killed, Killer, Place, Recorder
from tests.fakes.typed import type_init
from tests.fakes.world import State, World

Said = Mapping[str, Any]
"""A description as plain data, in the words of the file."""


def text(said: Said) -> str:
    """As lines of a file: JSON is YAML."""
    return "".join(f"{name}: {json.dumps(value)}\n" for name, value in said.items())


def together(first: Said, second: Said) -> dict[str, Any]:
    """Both said at once: mappings are merged, of all else the second counts."""
    merged = copy.deepcopy(dict(first))
    for name, value in second.items():
        there = merged.get(name)
        both = isinstance(there, dict) and isinstance(value, dict)
        merged[name] = together(there, value) if both else value  # type: ignore[arg-type]
    return merged


@functools.cache
def _made(lines: str) -> State:
    world = World("cp-1")
    type_init(world, lines)
    return world.save()


def made_with(said: Said) -> World:
    """A control plane that was made with these settings."""
    world = World("cp-1")
    world.restore(_made(text(said)))
    return world


@contextlib.contextmanager
def _watched(reach: PlaceCallback, stop: threading.Event) -> Iterator[None]:
    with (
        mock.patch.object(failpoints, "create_hook", lambda *given: FailpointCallback(reach)),
        mock.patch.object(run_plan, "interruptible", lambda emit: contextlib.nullcontext(stop)),
    ):
        yield


@functools.cache
def _places(lines: str) -> tuple[Place, ...]:
    recorder = Recorder()
    with _watched(recorder, threading.Event()):
        type_init(World("cp-1"), lines)
    return tuple(sorted(set(recorder.places)))


def places(said: Said) -> tuple[Place, ...]:
    """Where an init with these settings can be killed."""
    return _places(text(said))


def killed_at(said: Said, place: Place) -> World:
    """What an init leaves that is killed there."""
    world, stop = World("cp-1"), threading.Event()
    with contextlib.suppress(Killed), _watched(Killer(place, stop), stop):
        type_init(world, text(said))
    return world


def sound(world: World) -> None:
    """Nothing has happened since."""


def silent(world: World) -> None:
    """Its API server does not answer: etcd's manifest was taken away."""
    del world.host.files["/etc/kubernetes/manifests/etcd.yaml"]
    world.turn()


def stopped(world: World) -> None:
    """Its kubelet is down, and with it all that it runs."""
    world.host.stop("kubelet.service")
    world.api.unavailable = "connection refused"


def renamed(world: World) -> None:
    """Somebody has given the machine another name."""
    world.host.known_facts = dataclasses.replace(world.host.facts(), hostname="new-name")
