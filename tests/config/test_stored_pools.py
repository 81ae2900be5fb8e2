"""What is read from a cluster or a machine selects nothing on the workstation, and grants no trust."""

from __future__ import annotations

import itertools
import json
from typing import Any

import pytest

from kubeboot.config import pools, stored_pools
from kubeboot.config.node import ROLES
from kubeboot.config.rules import pool_members
from kubeboot.config.spec import ClusterSpec, MachineFile, Placement, Pool

SOURCES = ({"content": "x"}, {"fromFile": "/root/.ssh/id_ed25519"}, {"fromEnv": "SSH_KEY"})


@pytest.mark.parametrize("source", SOURCES)
def test_a_forged_source_or_command_is_not_read(source: dict[str, str]) -> None:
    files = {"files": [{"path": "/etc/a", **source}]}
    pool = stored_pools.parse({"a": {**files, "healthCheck": "reboot"}})["a"]
    assert pool.health_check and pool.check_command is None
    assert not any(each.files[0].has_source for each in (pool, stored_pools.parse_entry(files).own))


@pytest.mark.parametrize(
    ("field", "value"),
    [*itertools.product(("claimed", "entry", "pools", "files"), (None, 1, ["a b", "\x1b"], {"$(x)": []}))],
)
def test_a_malformed_record_names_no_pool(field: str, value: Any) -> None:
    record = stored_pools.parse_record(
        json.dumps(json.loads(stored_pools.Record().encode()) | {field: value})
    )
    assert not (record.pools or record.placement.claimed or record.placement.listed)


@pytest.mark.parametrize(("role", "is_listed"), [*itertools.product(("worker", "lb"), (True, False))])
def test_a_record_gets_a_machine_no_content_and_no_other_role(role: str, is_listed: bool) -> None:
    names = ("a", *ROLES)
    spec = ClusterSpec(pools={n: Pool(files=(MachineFile(path=f"/etc/{n}", content="x"),)) for n in names})
    forged = Placement(True, names, names, kept=tuple(f"/etc/{name}" for name in names))
    placement = pools.over_recorded(Placement(is_listed), forged, ROLES[role])
    found = pools.resolve(spec.placed(placement), ROLES[role])
    assert found.names == ("all", role, "a") and not stored_pools.entry(placement)
    assert [each.path for each in found.files if each.has_source] == ([f"/etc/{role}"] if is_listed else [])


@pytest.mark.parametrize("name", ["Big", "a b", "-a", "", "a" * 64, "!a", "control_plane", "kube-node"])
def test_a_name_that_limit_could_misread_is_refused(name: str) -> None:
    assert [each.path for each in pool_members.check_names(ClusterSpec(pools={name: Pool()}))] == [
        ("pools", name)
    ]
