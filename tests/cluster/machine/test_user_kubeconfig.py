"""The files in KUBECONFIG are merged by kubectl's rules."""

from __future__ import annotations

import json
import os
import random
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine import user_kubeconfig


@pytest.mark.parametrize("seed", range(10))
def test_the_first_file_wins_and_paths_are_relative_to_it(tmp_path: Path, seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311 - test data
    paths = [tmp_path / str(number) / "config" for number in range(4)]
    context, authorities = "", {}
    for path in reversed(paths):
        names, current = draw.sample("abcd", draw.randint(1, 3)), draw.choice(("", "x", "y"))
        rows = [{"name": name, "cluster": {"certificate-authority": "ca.crt"}} for name in names]
        path.parent.mkdir()
        text = json.dumps({"current-context": current, "clusters": rows, "users": None}, indent=1)
        path.write_text(text, draw.choice(("utf-8", "utf-8-sig", "utf-16")), newline="\r\n")
        context = current or context
        authorities |= dict.fromkeys(names, str(path.parent / "ca.crt"))
    (tmp_path / "empty").touch()
    listed = ("", tmp_path / "missing", tmp_path / "empty", *paths)
    found = user_kubeconfig.find({"KUBECONFIG": os.pathsep.join(map(str, listed))})
    assert found is not None and found.context == context
    merged = {row["name"]: row["cluster"]["certificate-authority"] for row in found.document["clusters"]}
    assert merged == authorities


def test_the_home_directory_is_read_only_without_the_variable(tmp_path: Path) -> None:
    (tmp_path / ".kube").mkdir()
    (tmp_path / ".kube/config").write_text("[damaged")
    assert user_kubeconfig.find({"HOME": str(tmp_path), "KUBECONFIG": str(tmp_path / "missing")}) is None
    with pytest.raises(errors.ConfigInvalid, match=r"\.kube/config:2: invalid YAML"):
        user_kubeconfig.find({"HOME": str(tmp_path), "KUBECONFIG": ""})


def test_the_cluster_file_that_up_saved_is_used_while_it_exists(tmp_path: Path) -> None:
    file = tmp_path / "cluster.yaml"
    extension = {"name": "kubeboot.io/cluster", "extension": {"config": str(file)}}
    document = {
        "current-context": "x",
        "contexts": [{"name": "x", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"extensions": [extension]}}],
    }
    found = user_kubeconfig.UserKubeconfig("config", document)
    assert found.cluster_file() is None
    file.touch()
    assert found.cluster_file() == str(file)
