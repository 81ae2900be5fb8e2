"""Run whole commands in memory, and search for keys and tokens wherever they must not appear."""

from __future__ import annotations

import base64
import dataclasses
import datetime
import functools
import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import log, timeouts
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.cluster_access import create_token
from kubeboot.cluster.options import TokenCreateOptions
from kubeboot.engine import dry_run, journal
from kubeboot.engine.events import Event
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import CLUSTER
from kubeboot.engine.values import Secret
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import pem, tokens
from tests.fakes import commands
from tests.fakes.commands import Command
from tests.fakes.world import World

pytestmark = pytest.mark.sim

MADE = (commands.INIT, commands.JOIN, commands.ETCD, commands.FURTHER)
COMMANDS = (*MADE, *map(commands.reset_of, MADE))
KEY = "5e" * 32
OWN = ("/etc/kubernetes/", "/var/lib/kubelet/", "/var/lib/etcd/")
"""The directories that may contain a machine's own secrets."""


@dataclasses.dataclass
class Ran:
    """The state after a command, with its events, its log and the secrets that it could have leaked."""

    world: World
    events: list[Event]
    log: str
    canaries: list[bytes]


def secrets(world: World) -> Iterator[bytes]:
    """Yield the token, the certificate key, and parts of each private key, plain and base64-encoded."""
    yield from (commands.TOKEN.reveal().secret.encode(), KEY.encode())
    for file in world.host.files.values():
        for block in pem.blocks(file.data, "PRIVATE KEY"):
            yield block.splitlines()[1][24:60]
            yield base64.b64encode(block)[60:100]


@functools.cache
def ran(command: Command, logs: Path) -> Ran:
    """Run the command with its usual log, but with a redactor that knows no secrets."""
    world, events = command.make(), list[Event]()
    before = list(secrets(world))
    kept = log.start(command.name.replace(" ", "-"), logs, log.Redactor())
    try:
        logging.getLogger("kubeboot").debug("plan: %r", command.steps)
        _look(command.steps, world, events)
        assert _go(command.steps, world, events)
        logging.getLogger("kubeboot").debug("events: %r", events)
    finally:
        kept.close()
    assert kept.path is not None
    return Ran(world, events, kept.path.read_text(), [*before, *secrets(world)])


def _look(plan: Plan, world: World, events: list[Event]) -> None:
    views = {name: world.target(name).view for name in (world.host.name, CLUSTER)}
    dry_run.preview(plan, views, events.append)


def _go(plan: Plan, world: World, events: list[Event]) -> bool:
    book = journal.Journal(world.host)
    book.begin(plan.command)
    here = world.target(world.host.name)
    own = dataclasses.replace(here, api=NoApi()) if plan.command == "reset" else here
    sites = {world.host.name: HostContext(own, book), CLUSTER: HostContext(world.target(CLUSTER), book)}
    with timeouts.scaled_by(0.02):
        return run(plan, sites, events.append).failures == ()


def held(canaries: list[bytes], text: bytes) -> list[bytes]:
    return [canary for canary in canaries if canary in text]


@pytest.fixture(params=COMMANDS, ids=lambda command: command.name.replace(" ", "-"))
def done(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Ran:
    return ran(request.param, tmp_path_factory.getbasetemp() / "logs")


def test_there_are_secrets_to_search_for(done: Ran) -> None:
    assert len(set(done.canaries)) >= 4 and all(len(canary) >= 16 for canary in done.canaries)


def test_no_event_plan_or_log_contains_a_secret(done: Ran) -> None:
    assert held(done.canaries, "\n".join(map(repr, done.events)).encode()) == []
    assert held(done.canaries, done.log.encode()) == []


def test_secrets_are_only_in_files_that_only_their_owner_can_access(done: Ran) -> None:
    for path, file in done.world.host.files.items():
        if held(done.canaries, file.data):
            assert path.startswith(OWN), path
            assert file.mode & 0o077 == 0, f"{path}: {file.mode:o}"


def test_the_journal_and_its_saved_files_contain_no_secret(done: Ran) -> None:
    kept = {
        p: f.data
        for p, f in done.world.host.files.items()
        if p.startswith((journal.STATE_DIR, "/tmp/", "/var/log/"))
    }
    assert {path for path, data in kept.items() if held(done.canaries, data)} == set()


def test_only_secret_objects_contain_secrets(done: Ran) -> None:
    for obj in done.world.api.snapshot().values():
        if obj["kind"] != "Secret":
            assert held(done.canaries, json.dumps(obj).encode()) == [], obj["metadata"]["name"]


def test_the_files_uploaded_for_control_planes_are_encrypted() -> None:
    world = commands.after(commands.INIT)()
    before = set(map(str, world.api.snapshot()))
    cluster_access.upload_shared_files(world.api, world.host, KEY)
    canaries = list(secrets(world))
    new = [obj for key, obj in world.api.snapshot().items() if str(key) not in before]
    assert {obj["metadata"]["name"] for obj in new} >= {"kubeadm-certs"}
    for obj in new:
        data = b"\n".join(base64.b64decode(value) for value in obj.get("data", {}).values())
        assert held(canaries, data + json.dumps(obj).encode()) == []


def test_a_token_secret_is_stored_only_in_its_own_secret_object() -> None:
    world = commands.after(commands.INIT)()
    given = tokens.generate()
    wanted = TokenCreateOptions(Secret(given.text), datetime.timedelta(hours=1), usages=("authentication",))
    made = create_token(world.api, wanted)
    assert given.secret not in repr(made)
    holds = [o for o in world.api.snapshot().values() if given.secret in json.dumps(o)]
    coded = base64.b64encode(given.secret.encode()).decode()
    holds += [o for o in world.api.snapshot().values() if coded in json.dumps(o)]
    assert {obj["metadata"]["name"] for obj in holds} == {f"bootstrap-token-{given.id}"}
