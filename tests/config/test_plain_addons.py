"""A directory of manifests is read as `kubectl apply -R` reads it, or refused with the file and the line."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, loader
from kubeboot.config.loader import LoadedConfig, Sources
from kubeboot.config.problems import ConfigProblems
from kubeboot.kube.clients.api import Object

MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: team}\n"
ROLE = "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: r}\n"
KIND = """apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: dbs.example.org}
spec: {group: example.org, scope: Namespaced, names: {kind: Db}}
"""


def load(home: Path, files: Mapping[str, str], enabled: str = "{site: {}}") -> LoadedConfig:
    for name, text in files.items():
        (home / "addons" / name).parent.mkdir(parents=True, exist_ok=True)
        (home / "addons" / name).write_text(text)
    head = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\naddonTemplates: {directory: addons}\n"
    (home / "cluster.yaml").write_text(f"{head}addons: {enabled}\n")
    return loader.load(Sources(files=[str(home / "cluster.yaml")]))


def objects_of(loaded: LoadedConfig) -> tuple[Object, ...]:
    return objects.load(addons.find(loaded.spec, "site"), loaded.spec, {})


def test_every_form_of_manifest_is_read(tmp_path: Path) -> None:
    def named(name: str) -> Object:
        return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}

    files = {
        "site/a.yaml": f"---\n# nothing\n---\n{MAP}data: {{t: '{{{{ x }}}} {{% if', d: 2024-01-31}}\n---\n",
        "site/b.yml": json.dumps({"apiVersion": "v1", "kind": "List", "items": [named("b"), named("c")]}),
        "site/deep/er/d.json": json.dumps(named("d"), indent="\t"),
        "site/README.md": "# {{ not YAML",
        "site/.hidden/e.yaml": "{{",
        "README.md": "",
        ".shared/f.yaml": json.dumps(named("f")),
    }
    (tmp_path / "addons/site").mkdir(parents=True)
    (tmp_path / "addons/site/linked").symlink_to("../.shared")
    (tmp_path / "addons/site/loop").symlink_to(".")
    found = objects_of(load(tmp_path, files))
    assert [obj["metadata"]["name"] for obj in found] == list("abcdf")
    assert found[0]["data"] == {"t": "{{ x }} {% if", "d": "2024-01-31"}


def test_an_exported_workload_keeps_its_pods_as_written(tmp_path: Path) -> None:
    spec = {"paused": True, "template": {"metadata": {"labels": {"app": "web"}}}}
    meta = {"name": "web", "namespace": "team"}
    written = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": meta, "spec": spec}
    exported = {**written, "metadata": {**meta, "uid": "1", "resourceVersion": "2"}, "status": {}}
    found = objects_of(load(tmp_path, {"site/a.yaml": json.dumps(exported).replace("true", "y")}))
    assert found == ({**written, "metadata": {**meta, "labels": {"kubeboot.io/addon": "site"}}},)


def test_comments_and_file_names_are_no_change(tmp_path: Path) -> None:
    one = load(tmp_path / "1", {"site/a.yaml": f"{MAP}---\n{ROLE}"})
    other = load(tmp_path / "2", {"site/x.yaml": f"# why\n{ROLE}", "site/y/z.yml": MAP})
    assert one.spec.addon_templates == other.spec.addon_templates


DB = "apiVersion: example.org/v1\nkind: Db\nmetadata: {name: d}\n"
TEMPLATE = {"site/objects.yaml.j2": MAP}
REFUSED = [
    ({}, "enabled: false"),
    ({"other/a.yaml": MAP}, "cluster.yaml:4: addons.site: there is no such addon, and no directory"),
    ({"site/README.md": ""}, "addons/site: the directory is empty"),
    ({"site/a.yaml": "# none\n---\nkind: List\nitems: []\n"}, "addons/site: the directory is empty"),
    ({"site/a.yaml": MAP, "site/kustomization.yaml": ""}, "site/kustomization.yaml: kubeboot does not run"),
    ({"site/x/Chart.yaml": "name: x"}, "site/x/Chart.yaml: a Helm chart"),
    (TEMPLATE, "site/objects.yaml.j2: a template needs addon.yaml"),
    ({"site/a.yaml": MAP, "site/b.yaml": f"{ROLE}---\n{MAP}"}, "site/b.yaml:5: ConfigMap a is also in"),
    ({"site/a.yaml": f"{ROLE}---\n{ROLE.replace('r}', 'r, namespace: x}')}"}, "a.yaml:5: ClusterRole r is"),
    ({"site/a.yaml": MAP + ROLE}, "site/a.yaml: line 4: a key is repeated"),
    (
        {"site/a.yaml": MAP.replace(", namespace: team", "")},
        "a.yaml:1: ConfigMap a has no metadata.namespace",
    ),
    ({"site/a.yaml": DB, "site/b.yaml": KIND}, "site/a.yaml:1: Db d has no metadata.namespace"),
    ({"site/a.yaml": f"{MAP}---\nreplicas: 2\n"}, "site/a.yaml:5: a document needs apiVersion"),
    ({"site/a.yaml": f"{MAP}data: [hunter2\n"}, "site/a.yaml: line "),
    ({**TEMPLATE, "site/addon.yaml": "title: t\nqestion: {}\n"}, "site/addon.yaml:2: qestion: unknown field"),
    ({**TEMPLATE, "site/addon.yaml": "title: t\nimages:\n  a: b\n"}, "site/addon.yaml:3: images.a: "),
    ({**TEMPLATE, "site/addon.yaml": "needs: []\n"}, "site/addon.yaml:1: title: "),
]


@pytest.mark.parametrize(("files", "words"), REFUSED)
def test_a_mistake_is_reported_where_it_was_made(tmp_path: Path, files: dict[str, str], words: str) -> None:
    with pytest.raises(ConfigProblems) as caught:
        load(tmp_path, files)
    (problem,) = map(str, caught.value.problems)
    assert words in problem
    assert "inline" not in problem and "hunter2" not in problem


def test_a_template_needs_no_question(tmp_path: Path) -> None:
    assert len(objects_of(load(tmp_path, {**TEMPLATE, "site/addon.yaml": "title: t\n"}))) == 1


@pytest.mark.parametrize("files", [{}, {"README.md": ""}, {"site/README.md": ""}])
def test_an_addon_that_is_removed_needs_no_files(tmp_path: Path, files: dict[str, str]) -> None:
    assert load(tmp_path, files, "{site: {enabled: false}}").warnings == ()


def test_an_unlisted_directory_is_refused_only_when_it_is_used(tmp_path: Path) -> None:
    loaded = load(tmp_path, {"site/a.yaml": MAP + ROLE, "My Notes/a.txt": ""}, "{}")
    assert len(loaded.warnings) == 2
    with pytest.raises(errors.ConfigInvalid, match=r"site/a\.yaml: line 4"):
        objects_of(loaded)
