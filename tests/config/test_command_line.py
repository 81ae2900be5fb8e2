"""Command lines are parsed as the Kubernetes components parse them."""

from __future__ import annotations

import pytest

from kubeboot.config import command_line

TYPES = {"v": "Level", "node-ip": "string", "feature-gates": "mapStringBool", "fail-swap-on": "bool"}


@pytest.mark.parametrize(
    ("words", "flags"),
    [
        (["--node-ip=10.0.0.1"], [("node-ip", "10.0.0.1")]),
        (["--node-ip", "10.0.0.1", "--v=2"], [("node-ip", "10.0.0.1"), ("v", "2")]),
        (["--node_ip=10.0.0.1"], [("node-ip", "10.0.0.1")]),
        (["--feature-gates", "A=true,B=false"], [("feature-gates", "A=true,B=false")]),
        (["--fail-swap-on", "--v", "2"], [("fail-swap-on", "true"), ("v", "2")]),
        (["-v=2"], [("v", "2")]),
        (["-v", "2"], [("v", "2")]),
        (["-v2"], [("v", "2")]),
        (["-name=a"], [("name", "a")]),
        (["--gone", "--v=2"], [("gone", "true"), ("v", "2")]),
        (["word", "-", "--v=2", "--", "--node-ip=10.0.0.1"], [("v", "2")]),
    ],
)
def test_flags_are_parsed_as_the_components_parse_them(
    words: list[str], flags: list[tuple[str, str]]
) -> None:
    assert list(command_line.read_flags(words, TYPES)) == flags


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('KUBELET_EXTRA_ARGS="--feature-gates SidecarContainers=true"\n',
         ["--feature-gates", "SidecarContainers=true"]),
        ("KUBELET_EXTRA_ARGS=--v=2 --fail-swap-on\n", ["--v=2", "--fail-swap-on"]),
        ("KUBELET_EXTRA_ARGS=--v=2\nKUBELET_EXTRA_ARGS=--v=3\n", ["--v=3"]),
        ("# KUBELET_EXTRA_ARGS=--v=2\nOTHER=--v=4\n", None),
        ("KUBELET_EXTRA_ARGS=\n", []),
        ("KUBELET_EXTRA_ARGS='--v=2\n", []),
    ],
)  # fmt: skip
def test_a_variable_in_an_environment_file_is_split_into_arguments(
    text: str, words: list[str] | None
) -> None:
    assert command_line.read_variable(text, "KUBELET_EXTRA_ARGS") == words
