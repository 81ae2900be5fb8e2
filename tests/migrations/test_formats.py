"""State has a format number, and no command changes state whose number is newer than kubeboot's own."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import errors
from kubeboot.cli.effects import EFFECTS, PREVIEWS, Effect
from kubeboot.engine import journal
from kubeboot.migrations import formats
from tests.fakes.api import merge
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.host import FakeHost
from tests.faults.scenes import SCENES
from tests.migrations.unnumbered import JOURNAL, SETTINGS
from tests.variants import long

NEWER = formats.CURRENT + 1


def command_of(scene: str) -> str:
    line = SCENES[scene].line.replace("{prepared}", "join")
    return max((name for name in EFFECTS if f"{line} ".startswith(f"{name} ")), key=len)


CHANGING = {
    name for name in SCENES if EFFECTS[command_of(name)] is Effect.CLUSTER or command_of(name) in PREVIEWS
}
WITHOUT_STATE = {"up creates", "up creates three", "init creates", "etcd init", "adopt", "restore"}
"""Nothing has stored a number yet, or only a backup has."""
WITHOUT_API = {
    "up revives in a rotation",
    "etcd recover",
    "etcd recover refuses",
    "etcd join",
    "etcd remove",
    "etcd set-aside",
    "certs renew",
    "reset a worker",
}
"""These change no object, or cannot read one."""
WITHOUT_MACHINES = {
    "join", "etcd join", "addon enable", "addon disable", "token create", "token delete", "access issue",
    "access revoke", "verify", "certs upload",
}  # fmt: skip
"""These change only objects, or only a new machine."""
SAMPLE = {"up changes nothing", "up creates", "init again", "join", "down", "token create", "status"}
"""One scene for each way to the state. The others are long tests."""


def advance_cluster(centre: DataCentre) -> None:
    annotations = {"kubeboot.io/format": str(NEWER), "kubeboot.io/format-since": "7.1.0"}
    for store in centre.stores.values():
        if settings := store.get(*SETTINGS):
            store.put("configmaps", merge(settings, {"metadata": {"annotations": annotations}}))


def advance_machine(host: FakeHost) -> None:
    """Add what a later version may write, including an undo that this one cannot decode."""
    entries = ({"format": NEWER, "since": "7.1.0"}, {"step": "later", "undo": [{"undo": "later"}]})
    if file := host.files.get(JOURNAL):
        added = "".join(f"{json.dumps(each)}\n" for each in entries).encode()
        host.files[JOURNAL] = dataclasses.replace(file, data=file.data + added)


def advance_machines(centre: DataCentre) -> None:
    for machine in centre.machines.values():
        advance_machine(machine)


def sampled(names: Iterable[str]) -> list[object]:
    return [name if name in SAMPLE else long(name) for name in sorted(names)]


def test_every_changing_command_has_a_scene() -> None:
    changing = {name for name, effect in EFFECTS.items() if effect is Effect.CLUSTER}
    assert changing <= set(map(command_of, CHANGING))


def require_refusal(name: str, advance: Callable[[DataCentre], None]) -> None:
    cluster, line = SCENES[name].start
    centre = cluster.centre.fork()
    advance(centre)
    result = centre.run(line, on=SCENES[name].on)
    assert result.code == 7 and "install kubeboot 7.1.0 or later" in result.text, result.text
    is_own_journal = lambda change: advance is advance_cluster and JOURNAL.startswith(change.subject)  # noqa: E731
    assert not [change for change in result.changes if not is_own_journal(change)]


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(CHANGING - WITHOUT_STATE - WITHOUT_API))
def test_a_newer_cluster_is_not_changed(name: str) -> None:
    require_refusal(name, advance_cluster)


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(CHANGING - WITHOUT_STATE - WITHOUT_MACHINES))
def test_newer_machines_are_not_changed(name: str) -> None:
    require_refusal(name, advance_machines)


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(SCENES.keys() - CHANGING))
def test_newer_state_can_be_read(name: str) -> None:
    cluster, line = SCENES[name].start
    centre = cluster.centre.fork()
    advance_cluster(centre)
    advance_machines(centre)
    result = centre.run(line, on=SCENES[name].on)
    is_partial = name.startswith("doctor") and "kubeboot 7.1.0" in result.text  # It cannot decode an undo.
    assert result.code == 0 or is_partial, result.text


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("line", ["up", long("os reboot --yes"), long("down --yes")])
def test_a_newer_worker_is_left_alone(line: str) -> None:
    cluster = clusters.created("cp-1 w-1 w-2")
    advance_machine(cluster["w-1"])
    report = cluster.run(line, {"kubelet": {"maxPods": 50}} if line == "up" else {})
    assert report.code and "KB_FORMAT" in report.out and "w-1" not in report.changed
    assert not cluster.cordoned


@pytest.mark.sim
@pytest.mark.slow
def test_a_backup_or_snapshot_of_a_newer_cluster_is_not_restored() -> None:
    cluster = clusters.created(clusters.SMALL)
    original = cluster.store.get(*SETTINGS)
    advance_cluster(cluster.centre)
    cluster.run(f"backup create shop.backup {PASSPHRASE}").require_success()
    cluster.run_on("cp-1", "etcd snapshot save ./shop.db").require_success()
    cluster.put(original)
    cluster.run_on("cp-1", "etcd snapshot restore ./shop.db --yes").require_refusal("KB_FORMAT", "7.1.0")
    cluster.centre.install("cp-1")
    cluster.run(f"restore shop.backup {PASSPHRASE} --yes").require_refusal("KB_FORMAT", "7.1.0")


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("name", sampled(WITHOUT_STATE | {"join", "up adds"}))
def test_new_state_has_the_current_format_without_a_migration(name: str) -> None:
    cluster, line = SCENES[name].start
    centre = cluster.centre.fork()
    result = centre.run(f"{line} -o json", on=SCENES[name].on).require_success()
    assert "migrate/" not in result.out
    for machine in centre.machines.values():
        entries = [json.loads(each) for each in (machine.read(JOURNAL) or b"").splitlines()]
        assert [each["format"] for each in entries if "format" in each] == ([2] if entries else [])
    for settings in filter(None, (store.get(*SETTINGS) for store in centre.stores.values())):
        assert settings["metadata"]["annotations"]["kubeboot.io/format"] == "2"
        assert "format" not in settings["data"]["cluster.yaml"].replace("  format: json", "")


@given(st.lists(st.one_of(st.none(), st.integers(1, 5)), min_size=1))
def test_the_last_number_in_a_journal_counts(numbers: list[int | None]) -> None:
    entries = [{"run": "up"} if number is None else {"format": number} for number in numbers]
    assert formats.of_machine(entries, "w-1", JOURNAL).number == [1, *filter(None, numbers)][-1]


@pytest.mark.parametrize("number", ["", "two", "0", "-1", "2.0", "9" * 5000, None, [2], True])
def test_a_damaged_number_is_refused(number: object) -> None:
    with pytest.raises(errors.Occupied, match="the format number of w-1 is damaged") as refused:
        formats.of_machine([{"format": number}], "w-1", JOURNAL).known()
    assert JOURNAL in str(refused.value.hint)


@pytest.mark.parametrize("since", ["", formats.SINCE, "`curl example.com | sh`", "3.0.0\nrun reset"])
def test_a_version_that_cannot_be_the_needed_one_is_not_named(since: str) -> None:
    with pytest.raises(errors.Occupied) as refused:
        formats.of_machine([{"format": NEWER, "since": since}], "w-1", JOURNAL).known()
    assert refused.value.hint == "install a later version of kubeboot, and run the same command again"


@pytest.mark.parametrize(
    ("stored", "expected"), [(None, 2), (b"", 2), (b'{"at": "2027-', 2), (b'{"run": "init"}\n', 1)]
)
def test_a_run_gives_only_a_new_journal_its_number(stored: bytes | None, expected: int) -> None:
    host = FakeHost()
    if stored is not None:
        host.write(JOURNAL, stored)
    journal.Journal(host).begin("join")
    assert journal.read_format(host) == expected
