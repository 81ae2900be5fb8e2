"""The record from which a resumed run learns what it was waiting for."""

from __future__ import annotations

import base64
import gzip
import json
import random

import pytest

from kubeboot.components.workloads import record
from kubeboot.components.workloads.replicas import Workload
from tests.fakes.api import FakeApi


def awaited(workloads: int) -> record.Awaited:
    draw = random.Random(workloads)  # noqa: S311
    nodes = [f"worker-{number}.example.org" for number in range(1000)]
    names = (f"app-{draw.getrandbits(64):x}" for _ in range(workloads))
    expected = [
        record.Row(
            Workload(f"team-{draw.randrange(500)}", name, "Deployment", "apps/v1"),
            draw.choice(nodes), draw.randrange(20), draw.randrange(99),
        )
        for name in names
    ]  # fmt: skip
    return record.Awaited(nodes[:2], expected, nodes)


def test_each_command_reads_what_it_wrote_last() -> None:
    api = FakeApi()
    record.write(api, "os", awaited(5))
    record.write(api, "os", awaited(2))
    assert (record.read(api, "os"), record.read(api, "upgrade")) == (awaited(2), None)
    record.delete(api, "os")
    assert not api.objects


@pytest.mark.slow
def test_ten_thousand_workloads_fit_into_a_config_map() -> None:
    api = FakeApi()
    record.write(api, "up", awaited(10_000))
    assert len(json.dumps(api.list("v1", "ConfigMap"))) < 1 << 20


PACKED = gzip.compress(b"{}", mtime=0)


@pytest.mark.parametrize(
    "content",
    [b"", b"text", PACKED, PACKED[:-9], PACKED[:10] + b"\xff" * 12, gzip.compress(b"[]")],
    ids=["empty", "not compressed", "no fields", "truncated", "corrupt", "a list"],
)
def test_a_damaged_record_is_an_empty_one(content: bytes) -> None:
    api = FakeApi()
    record.write(api, "os", awaited(1))
    (stored,) = api.objects.values()
    stored["binaryData"] = dict.fromkeys(stored["binaryData"], base64.b64encode(content).decode())
    assert record.read(api, "os") == record.Awaited()
