"""The comparison with which a journey checks that JSON output stays compatible."""

from __future__ import annotations

import json

import pytest

from tests.e2e.support import json_fields

BEFORE = {
    "kind": "Status",
    "seconds": 1,
    "problem": None,
    "nodes": [{"name": "a"}, {"name": "b", "note": ""}],
}


@pytest.mark.parametrize(
    ("change", "broken"),
    [
        ({"added": 1, "seconds": 1.5, "problem": "text"}, []),
        ({"nodes": []}, []),
        ({"nodes": [{"name": "c"}]}, []),
        ({"nodes": [{"name": "a"}, {"node": "b"}]}, ["Status.nodes[].name"]),
        ({"nodes": ["a"], "seconds": "1"}, ["Status.nodes[]", "Status.seconds"]),
        ({"kind": "Report"}, ["kind"]),
    ],
)
def test_only_removed_and_retyped_fields_are_reported(change: dict[str, object], broken: list[str]) -> None:
    assert json_fields.broken(json.dumps(BEFORE), json.dumps(BEFORE | change)) == broken
