"""Machines on which `kubeboot init` has run with given settings, and later events that change them."""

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

from kubeboot.cluster.machine import run_plan
from kubeboot.engine import failpoints
from kubeboot.engine.failpoints import FailpointCallback, PlaceCallback
from tests.fakes.deaths import Killed, Killer, Place, Recorder
from tests.fakes.typed import type_init
from tests.fakes.world import State, World

Said = Mapping[str, Any]
"""A configuration as plain data, with the field names of the cluster file."""


def text(said: Said) -> str:
    """Return the settings as lines of a cluster file. The values are JSON, which is valid YAML."""
    return "".join(f"{name}: {json.dumps(value)}\n" for name, value in said.items())


def together(first: Said, second: Said) -> dict[str, Any]:
    """Combine two configurations: mappings are merged, and for other values the second wins."""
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
    """Return a control plane that was created with these settings."""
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
    """Return the failpoints at which an `init` with these settings can be killed."""
    return _places(text(said))


def killed_at(said: Said, place: Place) -> World:
    """Return the machine after an `init` that was killed at this failpoint."""
    world, stop = World("cp-1"), threading.Event()
    with contextlib.suppress(Killed), _watched(Killer(place, stop), stop):
        type_init(world, text(said))
    return world


def sound(world: World) -> None:
    """Leave the machine unchanged."""


def silent(world: World) -> None:
    """Make the API server unavailable by removing etcd's manifest."""
    del world.host.files["/etc/kubernetes/manifests/etcd.yaml"]
    world.turn()


def stopped(world: World) -> None:
    """Stop the kubelet, and with it everything that it runs."""
    world.host.stop("kubelet.service")
    world.api.unavailable = "connection refused"


def renamed(world: World) -> None:
    """Change the machine's hostname."""
    world.host.known_facts = dataclasses.replace(world.host.facts(), hostname="new-name")
