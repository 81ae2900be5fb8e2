"""The parsers of what a worker can write, and the direction in which guards take a malformed value."""

from __future__ import annotations

import json
import time
from collections.abc import Callable

import pytest

from kubeboot.base import bugs, clocks, errors, malformed, waiting, yaml_text
from kubeboot.components.workloads import heartbeats, replicas
from kubeboot.engine import journal
from kubeboot.fleet.access import connect
from kubeboot.kube.objects import cluster, object_status
from kubeboot.pki import pem
from tests.fakes.host import FakeHost

YEAR_0 = "0000-01-01T00:00:00.000000Z"


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("1970-01-01T00:01:00Z", 60),
        ("1970-01-01T01:00:01.500000000+01:00", 1.5),
        *((each, None) for each in (None, "", YEAR_0, "-0001-12-31T23:00:00Z", "10000-01-01T00:00:00Z")),
        *((each, None) for each in ("0001-01-01T00:00:00+01:00", "2026-01-01T00:00:00", "soon")),
    ],
)
def test_a_time_is_parsed_or_unknown(text: str | None, seconds: float | None) -> None:
    assert clocks.seconds_of(text) == seconds


def test_a_malformed_lease_is_no_heartbeat() -> None:
    def lease(node: str, renewed: str) -> heartbeats.Lease | None:
        return heartbeats.lease_of({"metadata": {"name": node}, "spec": {"renewTime": renewed}})[1]

    beats, valid = heartbeats.Heartbeats(), "2026-01-01T00:00:00Z"
    beats.note(lease("w-1", valid), lease("w-1", YEAR_0))
    beats.note(lease("w-2", valid), lease("w-2", valid.replace(":00Z", ":10Z")))
    later = waiting.CLOCK.now() + 3600
    assert not beats.has_renewed("w-1") and beats.has_renewed("w-2")
    assert beats.is_silent("w-1", later) and beats.clock_of("w-1", later) is None


def test_a_malformed_time_does_not_hide_a_crash() -> None:
    ended = {"exitCode": 1, "startedAt": YEAR_0, "finishedAt": "2026-01-01T00:00:00Z"}
    container = {
        "name": "main",
        "state": {"running": {"startedAt": YEAR_0}},
        "lastState": {"terminated": ended},
    }
    pod = {
        "metadata": {"namespace": "a", "name": "b"},
        "spec": {},
        "status": {"containerStatuses": [container]},
    }
    assert replicas.replica_of(pod).crash == (0, None)


def test_addresses_that_only_go_accepts_are_corrected_or_left_out() -> None:
    node = {"spec": {"podCIDRs": ["010.244.001.00/024", "0fd00::1/64"]}}
    assert cluster.pod_ranges(node) == ("10.244.1.0/24", "fd00::/64")
    status = {"podIP": "010.244.1.5", "podIPs": [{"ip": "010.244.1.5"}, {"ip": "fd00::5"}]}
    assert object_status.pod_addresses({"status": status}) == ("fd00::5",)


@pytest.mark.parametrize(
    ("load", "text"),
    [
        *((malformed.load_json, "[" * depth + "]" * depth) for depth in (100, 200_000)),
        (malformed.load_toml, "a = " + "[" * 3000 + "]" * 3000),
        (yaml_text.load_untrusted, "&a [*a]"),
        (
            yaml_text.load_untrusted,
            "- &a0 [x]\n" + "".join(f"- &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60)),
        ),
    ],
    ids=["deep JSON", "deeper JSON", "deep TOML", "a cycle", "aliases"],
)
def test_a_document_that_cannot_be_walked_is_invalid(load: Callable[[str], object], text: str) -> None:
    with pytest.raises(ValueError, match=r"nested|values"):
        load(text)


def test_ordinary_aliases_are_read() -> None:
    assert yaml_text.load_untrusted("a: &a [1]\nb: [*a, *a]") == {"a": [1], "b": [[1], [1]]}


def test_blocks_without_an_end_are_skipped_quickly() -> None:
    block, start = b"-----BEGIN KEY-----\nAA\n-----END KEY-----\n", time.process_time()
    assert pem.blocks(b"-----BEGIN CERTIFICATE-----\n" * 20_000 + block, "KEY") == (block,)
    assert time.process_time() - start < 2


@pytest.mark.parametrize(
    "entry",
    [
        {"run": ["join"]},
        {"adopted": 7},
        {"wrote": []},
        {"wrote": {"/a": [["digest", "mode"]]}},
        {"undo": [{"undo": "RemovePath", "path": "/a"}]},
        {"step": "a", "undo": [{"undo": "RemovePath", "path": 7}]},
        {"step": "a", "undo": [{"undo": "RemovePath"}]},
        {"step": "a", "before": [{"undo": "Unknown"}]},
    ],
    ids=json.dumps,
)
def test_a_journal_entry_of_another_shape_is_a_damaged_line(entry: object) -> None:
    host = FakeHost("w-1")
    host.mkdir(journal.STATE_DIR)
    host.write(journal.PATH, f'{{"run": "join"}}\n{json.dumps(entry)}\n'.encode())
    assert journal.read_entries(host) == ({"run": "join"},)
    with pytest.raises(errors.KubebootError, match=f"{journal.PATH}:2"):
        journal.read_undos(host)


def test_the_boundary_names_the_file_and_keeps_other_errors() -> None:
    with (
        pytest.raises(malformed.MalformedFile, match="/etc/a is malformed") as caught,
        malformed.interpreting("/etc/a", host="w-1"),
    ):
        int("x")
    assert caught.value.host == "w-1"
    with pytest.raises(NameError), malformed.interpreting("/etc/a", host="w-1"):
        raise NameError


def test_a_bug_fails_one_machine_and_is_called_a_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bugs, "confined", [])
    done, failed = connect.map_parallel({"w-1": "x", "w-2": "2"}, int)
    assert done == {"w-2": 2} and failed["w-1"].reason == "KB_BUG"
    assert [type(each) for each in bugs.confined] == [ValueError]
