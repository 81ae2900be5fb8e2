"""The addon in docs/writing-addons.md works with only the two files that the page shows."""

from __future__ import annotations

import pathlib

import pytest

from kubeboot.config import loader
from kubeboot.config.loader import Sources
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import ClusterSpec
from tests.fakes.example_addon import write_files
from tests.fakes.optional_addons import a_cluster, disable, enable


def load(directory: pathlib.Path, addons: str) -> ClusterSpec:
    path = directory / "cluster.yaml"
    head = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
    path.write_text(f"{head}addonTemplates: {{directory: {directory}/addons}}\naddons: {addons}\n")
    return loader.load(Sources(files=[str(path)])).spec


def test_the_documented_addon_is_enabled_and_disabled(tmp_path: pathlib.Path) -> None:
    write_files(tmp_path)
    spec = load(tmp_path, "{hello: {greeting: welcome}}")
    api = a_cluster()
    before = api.snapshot()
    api.answers["/api/v1/namespaces/hello/services/hello:80/proxy/index.json"] = {"greeting": "welcome"}
    assert enable(api, "hello", spec, **spec.addons["hello"]).failures == ()
    config_map = api.get("v1", "ConfigMap", "hello", "hello")
    assert config_map is not None and config_map["data"] == {"index.json": '{"greeting": "welcome"}'}
    assert disable(api, "hello").failures == ()
    assert api.snapshot() == before


@pytest.mark.parametrize(
    ("file", "old", "new", "words"),
    [
        ("addon.yaml", "busybox:1.37.0", "busybox:latest", "must have a registry and a version"),
        ("addon.yaml", "title: a greeting", "titel: a greeting", "titel: unknown field"),
        ("addon.yaml", "  path: /api", "  path: api", "question.path"),
        ("addon.yaml", "default: hello", "type: number\n    default: hello", "must be a number"),
        ("addon.yaml", "question:", "question", "addon.yaml"),
        ("objects.yaml.j2", "", "\xff", "is not UTF-8"),
    ],
)
def test_a_mistake_in_a_file_is_reported(
    tmp_path: pathlib.Path, file: str, old: str, new: str, words: str
) -> None:
    path = write_files(tmp_path) / "hello" / file
    path.write_bytes(path.read_text().replace(old, new, 1).encode("latin-1"))
    with pytest.raises(ConfigProblems) as caught:
        load(tmp_path, "{hello: {}}")
    assert words in str(caught.value.message) + str(caught.value.output)
