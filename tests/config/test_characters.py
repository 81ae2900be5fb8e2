"""Cluster files altered by editors, web pages or terminals are read, or refused with the line and cause."""

from __future__ import annotations

import pathlib

import pytest

from kubeboot.config.problems import ConfigProblems
from tests.config.support import load

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
SPACE = "contains U+00A0 (no-break space), which YAML treats as ordinary text (type a space instead)"
TAB = "invalid YAML: the line is indented with a tab, which YAML does not allow (indent with spaces)"
FENCE = "invalid YAML: the line is a Markdown code fence (remove the line)"
QUOTES = 'has typographic quotes, which YAML treats as ordinary text (write `"` instead)'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_common_encodings_and_line_endings_are_accepted(encoding: str, end: str) -> None:
    text = f"{HEAD}clusterName: prod\n".replace("\n", end)
    assert load(text.encode(encoding)).spec.cluster_name == "prod"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (
            f"{HEAD}networking:\n\u00a0\u00a0podSubnet: 10.1.0.0/16\n",
            rf"<stdin>:4: `\xa0\xa0podSubnet` {SPACE}",
        ),
        (f"{HEAD}networking:\n \u00a0podSubnet: a\n", rf"<stdin>:4: networking: `\xa0podSubnet` {SPACE}"),
        (f"{HEAD}clusterName:\u00a0prod\n", f"<stdin>:3: invalid YAML: the line {SPACE}"),
        (f"{HEAD}clusterName: prod\u00a0\n", rf"<stdin>:3: clusterName: `prod\xa0` {SPACE}"),
        (f"{HEAD}networking:\n\tpodSubnet: 10.1.0.0/16\n", f"<stdin>:4: {TAB}"),
        (f"{HEAD}networking:\n  podSubnet: 10.1.0.0/16\n\tdnsDomain: a\n", f"<stdin>:5: {TAB}"),
        (f"```yaml\n{HEAD}```\n", f"<stdin>:1: {FENCE}"),
        (f"{HEAD}```\n", f"<stdin>:3: {FENCE}"),
        (f"{HEAD}clusterName: “prod”\n", f"<stdin>:3: clusterName: `“prod”` {QUOTES}"),
        (
            f"{HEAD}clusterName:prod\n",
            "<stdin>:3: invalid YAML: the line has no space after the colon (write `: `)",
        ),
        (
            f"{HEAD}dns:\n  upstream:\n  -10.0.0.1\n  \u2013\u2009a\n",
            "<stdin>:6: invalid YAML: the line begins with a typographic dash (write `- `)",
        ),
        (
            f"{HEAD}<<<<<<< HEAD\nclusterName: a\n=======\nclusterName: b\n>>>>>>> b\n",
            "<stdin>:3: invalid YAML: the line is a Git conflict marker (resolve the conflict)",
        ),
        (
            f"{HEAD}clusterName: a\n\x1a",
            "<stdin>:4: contains the control character U+001A (remove it, and save the file as UTF-8)",
        ),
    ],
)
def test_an_easily_overlooked_character_is_reported_as_one_problem_with_its_line(
    text: str, problem: str
) -> None:
    with pytest.raises(ConfigProblems) as caught:
        load(text)
    assert caught.value.output == problem


def test_a_windows_code_page_is_reported_with_the_line_number() -> None:
    with pytest.raises(ConfigProblems) as caught:
        load(f"{HEAD}clusterName: büro\n".encode("cp1252"))
    assert caught.value.output.startswith("<stdin>: cannot be read: line 3 is not UTF-8 or UTF-16 text;")


def test_special_characters_in_quotes_or_comments_are_accepted() -> None:
    text = f"{HEAD}# \u00a0“a”\napiServer:\n  extraEnvs:\n  - {{name: A, value: '“a\u00a0b”\u00a0'}}\n"
    assert load(text).spec.api_server.extra_envs[0].value == "“a\u00a0b”\u00a0"


def test_patches_are_read_in_the_same_encodings(tmp_path: pathlib.Path) -> None:
    patch = tmp_path / "etcd.yaml"
    text = f"{HEAD}patches: {{directory: {tmp_path}}}\n"
    patch.write_bytes("metadata: {labels: {a: b}}\n".encode("utf-16"))
    assert load(text).spec.patches.inline[0].patch == "metadata: {labels: {a: b}}\n"
    patch.write_bytes("metadata:\n  annotations: {a: büro}\n".encode("cp1252"))
    with pytest.raises(ConfigProblems) as caught:
        load(text)
    assert f"{patch} cannot be read: line 2 is not UTF-8 or UTF-16 text;" in caught.value.output
