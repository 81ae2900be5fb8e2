"""Any generated configuration is either valid or refused with problems that name their location."""

from __future__ import annotations

from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import yaml_text
from kubeboot.config import component_schema, versions, yaml_document
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.rules import all_rules
from kubeboot.config.validate import field_names
from tests.config.support import load
from tests.malformed.curated import HEAD

YAML_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=12) | st.dates(),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=6) | st.integers(), inner, max_size=4)
    ),
    max_leaves=12,
)


def _paths(at: tuple[str, ...] = ()) -> list[str]:
    """Return the path of every field of the cluster configuration, including the component sections."""
    found = []
    for name in field_names(at):
        found += [".".join((*at, name)), *_paths((*at, name))]
    return found


TYPES = component_schema.for_minor(versions.DEFAULT).types
PATHS = st.sampled_from(
    [*_paths(), "nonsense", *(f"kubelet.{n}" for n in TYPES["KubeletConfiguration"]),
     *(f"kubeProxy.{n}" for n in TYPES["KubeProxyConfiguration"]), "kubelet.authentication.x509.clientCAFile"]
)  # fmt: skip


def _refused_or_valid(text: str | bytes) -> None:
    """Assert that the loader returns a valid spec, or reports problems that each have an origin."""
    try:
        found = load(text)
    except ConfigProblems as error:
        assert error.problems
        assert all(p.origin is not None and p.message for p in error.problems)
        assert all(line.isprintable() for line in (error.output or "").split("\n"))
    else:
        assert all_rules.check(found.spec) == []


@pytest.mark.slow
@given(st.lists(st.tuples(PATHS, YAML_VALUES), max_size=3))
def test_any_values_in_any_fields_are_valid_or_refused(values: list[tuple[str, Any]]) -> None:
    data: dict[str, Any] = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster"}
    for path, value in values:
        inner = data
        *above, last = path.split(".")
        for part in above:
            if not isinstance(inner.get(part), dict):
                inner[part] = {}
            inner = inner[part]
        inner[last] = value
    _refused_or_valid(yaml.safe_dump(data, allow_unicode=True))


@given(st.binary(max_size=80))
def test_any_bytes_are_valid_or_refused(data: bytes) -> None:
    _refused_or_valid(data)
    _refused_or_valid(HEAD.encode() + data)


@given(st.text("abc:-[]{}&*!|>'\"%@`#?,\n\t 01~=<", max_size=60))
def test_any_punctuation_is_valid_or_refused(text: str) -> None:
    _refused_or_valid(text)
    _refused_or_valid(HEAD + text)


LONG = HEAD + "\n".join(
    [
        "clusterName: prod", 'kubernetesVersion: "v1.37.3"', "networking:", "  podSubnet: 10.10.0.0/16",
        "  dnsDomain: corp.local", "apiServer:", "  certSANs: [a.example.org]", "  extraArgs:", "  - name: v",
        '    value: "4"', "etcd: {dataDir: /data/etcd}", "node:", "  labels: {a: b}",
        "  taints: [{key: a, effect: NoSchedule}]",
    ]
)  # fmt: skip


@given(st.integers(0, len(LONG)), st.integers(0, 6), st.text("ab:-[]{}&*'\"\n 0~", max_size=4))
def test_a_damaged_file_is_valid_or_refused(at: int, gone: int, instead: str) -> None:
    _refused_or_valid(LONG[:at] + instead + LONG[at + gone :])


def test_the_undamaged_file_is_valid() -> None:
    assert load(LONG).spec.cluster_name == "prod"


@given(st.integers(1, 400))
def test_depth_never_exhausts_the_stack(depth: int) -> None:
    for text in ("[" * depth + "]" * depth, "{a: " * depth + "b" + "}" * depth, "- " * depth + "a"):
        documents, problems = yaml_document.parse(text, "x")
        assert bool(problems) is (depth > yaml_text.MAX_DEPTH)
        assert bool(documents) is not bool(problems)
