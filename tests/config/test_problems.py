"""The formatting of configuration problems, and the field names that the schema provides."""

from __future__ import annotations

import difflib
from unittest import mock

import pytest

from kubeboot.config import schema as config_schema
from kubeboot.config.problems import (
    ConfigProblems,
    Origin,
    Problem,
    did_you_mean,
    escape_unprintable,
    format_path,
)
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.validate import field_names
from tests.config.support import load
from tests.malformed.curated import HEAD


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ((), "clusterName"),
        (("networking",), "podSubnet"),
        (("apiServer", "extraArgs", 0), "value"),
        (("node", "taints", 3), "effect"),
    ],
)
def test_field_names_lists_the_fields_at_a_path(path: tuple[str | int, ...], expected: str) -> None:
    assert expected in field_names(path)


@pytest.mark.parametrize(
    "path", [("node", "labels"), ("clusterName",), ("nonsense", "x"), ("apiServer", "extraArgs")]
)
def test_field_names_is_empty_for_a_path_without_fields(path: tuple[str | int, ...]) -> None:
    assert field_names(path) == []


def test_a_problem_is_formatted_with_its_origin_path_and_fix() -> None:
    problem = Problem(("a", 0, "b"), "is wrong", "write c", Origin("f.yaml", 3))
    assert str(problem) == "f.yaml:3: a[0].b: is wrong (write c)"
    assert str(Problem(("a",), "is wrong", None, Origin("--a", field="--a"))) == "--a: is wrong"
    assert str(Problem((), "is empty", None, Origin("f"))) == "f: is empty"
    assert format_path(("apiServer", "extraArgs", 0, "name")) == "apiServer.extraArgs[0].name"
    assert escape_unprintable("a\x1b[31m\n") == "a\\x1b[31m\\n"


@pytest.mark.parametrize(
    "lines",
    [
        [f"clusterNam{number}: x" for number in range(200)],
        ["kubelet:", "  featureGates:", *(f"    NodeSwap{number}: true" for number in range(200))],
        ["apiServer:", "  extraArgs:", *(f"  - {{name: etcd-server{n}, value: x}}" for n in range(200))],
    ],
    ids=["fields", "feature gates", "flags"],
)
def test_only_the_first_fifty_problems_are_explained(lines: list[str]) -> None:
    """Searching for a similar name takes a millisecond, and ten thousand lines are too many to read."""
    look = mock.Mock(wraps=difflib.get_close_matches)
    with mock.patch.object(difflib, "get_close_matches", look), pytest.raises(ConfigProblems) as caught:
        load("\n".join([HEAD, *lines]))
    *shown, last = str(caught.value.output).splitlines()
    assert (caught.value.message, last) == ("200 problems in the configuration", "and 150 more")
    assert len(shown) == 50 and "did you mean" in shown[0] and look.call_count <= 50


@pytest.mark.parametrize(
    "line",
    [
        "clusterName: {}",
        "kubernetesVersion: {}",
        "node: {{labels: {{a: {}}}}}",
        "{}: 1",
        "dns: {{upstream: [{}]}}",
    ],
)
def test_a_file_that_was_pasted_into_a_field_is_not_printed(line: str) -> None:
    with pytest.raises(ConfigProblems) as caught:
        load(f"{HEAD}{line.format('x_' * 50_000)}\n")
    assert len(str(caught.value.output)) < 4000


@pytest.mark.parametrize(
    ("word", "found"),
    [
        ("cluster_name", "did you mean `clusterName`?"),
        ("clusterNmae", "did you mean `clusterName`?"),
        ("zzz", None),
    ],
)
def test_did_you_mean_suggests_a_similar_name(word: str, found: str | None) -> None:
    assert did_you_mean(word, ["clusterName", "networking"]) == found


def test_the_json_schema_has_every_top_level_field_of_the_configuration() -> None:
    schema = config_schema.json_schema()
    assert schema["$schema"] == "https://json-schema.org/draft/2020-12/schema"
    assert set(config_schema.to_full_document(ClusterSpec())) <= set(schema["properties"])
