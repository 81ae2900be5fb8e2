"""Every Cluster file in the manual is valid, and so is every part of one once it has a header."""

from __future__ import annotations

import contextlib
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.base import templating
from kubeboot.config import addons, validate, workstation_paths
from kubeboot.config.problems import FieldPath
from tests.cli.support import run
from tests.manual import pages

_HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
_CONTENTS = {
    "policyFile": "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}",
    "configFile": "{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: []}",
}


def _examples(page: Path) -> Iterator[str]:
    """Yield the blocks with a Cluster file's header or fields. Other YAML must be objects or a workflow."""
    fields = set(validate.field_names(()))
    for language, block in _BLOCK.findall(page.read_text()):
        text = textwrap.dedent(block)
        keys = set(re.findall(r"(?m)^(\w+):", text))
        if "apiVersion" in keys:
            if language != "console" and re.search(r"(?m)^kind: Cluster$", text):
                yield text
        elif "jobs" not in keys and (language == "yaml" or (not language and keys and keys <= fields)):
            yield _HEAD + text


def _files(at: FieldPath, data: Any) -> dict[str, str]:
    """Return what the reader has at the path of this setting."""
    if at[0] == "addonTemplates":
        names = data.get("addons", {}).keys() - addons.shipped().keys() or {"own"}
        objects = "{apiVersion: v1, kind: Namespace, metadata: {name: own}}"
        files = {
            addons.DESCRIPTION: templating.template("addons/headlamp/addon.yaml"),
            addons.OBJECTS: objects,
        }
        return {f"{name}/{file}": text for name in names for file, text in files.items()}
    if at[-1] == "directory":
        return {"etcd.yaml": "metadata: {labels: {team: a}}"}
    return {"": "- {hosts: all, tasks: []}" if at[0] == "hooks" else _CONTENTS.get(str(at[-1]), "")}


@pytest.mark.parametrize("page", [each for each in pages.ALL if any(_examples(each))], ids=lambda p: p.name)
def test_the_cluster_files_of_a_page_are_valid(page: Path, tmp_path: Path) -> None:
    for number, text in enumerate(_examples(page)):
        _validate(text, tmp_path / str(number))


def _validate(text: str, site: Path) -> None:
    data = yaml.safe_load(text)

    def create(at: FieldPath, path: str) -> str:
        nonlocal text
        inside = path.lstrip("~/")
        text = text.replace(path, inside)
        for name, content in _files(at, data).items():
            (site / inside / name).parent.mkdir(parents=True, exist_ok=True)
            (site / inside / name).write_text(content)
        return path

    site.mkdir()
    workstation_paths.replaced(data, create)
    (site / "cluster.yaml").write_text(text)
    with contextlib.chdir(site.parent):
        ran = run("config", "validate", f"{site.name}/cluster.yaml")
    *warnings, last = ran.err.splitlines()
    assert (ran.code, last) == (0, f"{site.name}/cluster.yaml: valid"), text
    assert not warnings or "locked: true" in text, warnings  # The lock file here is empty.
