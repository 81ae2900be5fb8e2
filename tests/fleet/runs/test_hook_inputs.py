"""A hook is current only if all its inputs are."""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.config import existing_cluster, loader, schema
from kubeboot.fleet.runs import hooks
from kubeboot.inventory import ansible
from kubeboot.inventory.model import Inventory
from tests.fakes.datacentre.clusters import created

FILES = ("book.yml", "storage.yml", "roles/a/tasks.yml", "roles/a/.hidden", "vars/x/a.yml", "vars/notes.txt")
HOOK = {"playbook": "book.yml", "inputs": ["storage.yml", "roles", "vars/**/*.yml"], "env": ["S3_KEY"]}


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("S3_KEY", "first")
    for name in FILES:
        (tmp_path / "site" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "site" / name).write_text("abc")
    return tmp_path / "site"


@pytest.fixture
def cheap_scrypt(monkeypatch: pytest.MonkeyPatch) -> None:
    """The real parameters make each digest expensive on purpose."""
    scrypt = hashlib.scrypt
    monkeypatch.setattr(hashlib, "scrypt", lambda data, **given: scrypt(data, **given | {"n": 2}))


def read(site: Path, hook: object, name: str = "before_host") -> Any:
    document = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hooks": {name: hook}}
    (site / "cluster.yaml").write_text(json.dumps(document))
    return loader.load(loader.Sources(files=[str(site / "cluster.yaml")])).spec


def digest(site: Path, hook: object = HOOK) -> str:
    return hooks.load(read(site, hook), Inventory("", ()), lambda event: None).digests["before_host"]


@pytest.mark.parametrize("hook", ["book.yml", {"playbook": "book.yml", "inputs": [], "env": []}])
def test_a_hook_without_inputs_keeps_the_digest_of_release_1_4(hook: object, site: Path) -> None:
    """Commit b3a536a4 stores the SHA-256 of the playbook. This is the standard's value for `abc`."""
    assert digest(site, hook) == "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
    assert schema.to_document(read(site, hook))["hooks"] == {"before_host": str(site / "book.yml")}


def test_a_hook_is_read_back_from_its_document(site: Path) -> None:
    spec = read(site, HOOK)
    assert existing_cluster.from_data({"hooks": schema.to_document(spec)["hooks"]}).hooks == spec.hooks


CHANGES: dict[str, Callable[[Path], object]] = {
    **{name: lambda site, name=name: (site / name).write_text("new") for name in FILES[:-1]},  # type: ignore[misc]
    "added": lambda site: (site / "vars/b.yml").touch(),
    "renamed": lambda site: (site / "roles/a").rename(site / "roles/b"),
    "deleted": lambda site: (site / "roles/b/.hidden").unlink(),
}


@pytest.mark.usefixtures("cheap_scrypt")
def test_each_change_of_an_input_changes_the_digest(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = [digest(site)]
    for change in CHANGES.values():
        change(site)
        seen.append(digest(site))
    monkeypatch.setenv("S3_KEY", "second")
    assert len({*seen, digest(site)}) == len(CHANGES) + 2


@pytest.mark.slow
def test_another_checkout_has_the_same_digest(site: Path) -> None:
    other = shutil.copytree(site, site.parent / "deep" / "job[2]")
    (other / "vars/notes.txt").write_text("not an input")
    (other / "roles/__pycache__").mkdir()
    (other / "roles/__pycache__/a.pyc").touch()
    (other / "roles/a/loop").symlink_to("..")
    assert digest(other, {**HOOK, "inputs": HOOK["inputs"][::-1]}) == digest(site)


@pytest.mark.parametrize(
    ("field", "name"),
    [
        ("inputs", "no.yml"),
        ("inputs", "vars/*.no"),
        ("inputs", "no/a.yml"),
        ("env", "UNSET"),
        ("env", "EMPTY"),
    ],
)
def test_a_missing_input_is_named(field: str, name: str, site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("EMPTY", "")
    with pytest.raises(errors.ConfigInvalid) as raised:
        digest(site, {**HOOK, field: [name]})
    assert name in raised.value.message and raised.value.reason == "KB_HOOK"
    assert not hooks.load(
        read(site, {**HOOK, field: [name]}), Inventory("", ()), print, skip={"hook"}
    ).playbooks


@pytest.mark.parametrize("name", ["before_init", "after_init", "before_reset"])
def test_a_hook_that_runs_once_has_no_inputs(name: str, site: Path) -> None:
    with pytest.raises(errors.ConfigInvalid):
        read(site, HOOK, name)


def test_ansible_s_output_loses_the_values() -> None:
    secret, seen = 'line "one"\nline two', list[object]()
    part = hooks.PlaybookRun(Inventory("", ()), mock.Mock(), Path("book.yml"), "w-1", "hook/x", (secret,))
    events = hooks.AnsibleEvents(part, seen.append)
    data = {"task": f"use {secret}", "res": {"stderr": secret}}
    events.handle({"event": "runner_on_failed", "stdout": json.dumps(data), "event_data": data})
    failure = events.failure("failed")
    assert "line " not in f"{seen} {part} {failure.message} {failure.output}"


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.usefixtures("cheap_scrypt")
def test_a_rotated_key_runs_the_hook_again_and_stays_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, ran = created("cp-1"), []
    monkeypatch.setattr(hooks, "run_playbook", lambda part, emit: ran.append(part.step))
    monkeypatch.setattr(ansible, "require_ansible", lambda *_: "")
    book = cluster.centre.write("book.yml", "[]")
    settings = {"hooks": {"before_host": {"playbook": book, "env": ["KEY"]}, "after_init": book}}
    cluster.run("up", settings, env={"KEY": "first-key"}).require_success()
    assert cluster.run("plan", settings, env={"KEY": "first-key"}).code == 0
    assert cluster.run("plan", settings, env={"KEY": "second-key"}).code == 10
    for command in ("plan", "up"):
        cluster.run(command, settings, env={"KEY": ""}).require_refusal("KB_HOOK", "KEY")
    report = cluster.run("up -v", settings, env={"KEY": "second-key"})
    assert ran == ["hook/before_host", "hook/after_init", "hook/before_host"]
    assert report.code == 0 and "second-key" not in report.text
