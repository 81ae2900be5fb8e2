"""A cluster whose stored catalog predates one of the current components."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.artifacts.api import Source
from kubeboot.base import errors
from kubeboot.cluster.machine import artifact_source
from kubeboot.config.spec import ClusterSpec, NetworkPolicies
from kubeboot.engine.events import Event, Notice
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.migrations.artifacts import LATER_IMAGES
from tests.fakes.source import FakeSource

NOW = FakeSource().catalog()
BEFORE = dataclasses.replace(NOW, images=tuple(i for i in NOW.images if i.component not in LATER_IMAGES))
[NAME] = LATER_IMAGES


def source(told: list[Event], spec: ClusterSpec = ClusterSpec()) -> Source:  # noqa: B008 - frozen
    stored = {"amd64": BEFORE}
    return ArtifactSources(spec, told.append, dry_run=False, stored_catalogs=stored).source("amd64")


def test_the_missing_image_is_fetched_and_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    upstream = FakeSource()
    monkeypatch.setattr(artifact_source, "open_source", lambda *_, **__: upstream)
    found = source([])
    assert {i.component for i in found.catalog().images} == {i.component for i in NOW.images}
    assert b"".join(found.image(found.catalog().image(NAME)))
    assert upstream.asked == [NAME]


def test_if_the_image_is_unavailable_the_catalog_is_unchanged_and_a_warning_is_printed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def unreachable(*_: object, **__: object) -> Source:
        raise errors.Unreachable("no way out")

    monkeypatch.setattr(artifact_source, "open_source", unreachable)
    told: list[Event] = []
    assert source(told).catalog() == BEFORE
    assert told == [Notice("warning", f"{NAME} is not installed: no way out")]


def test_nothing_is_fetched_if_the_cluster_does_not_need_the_image(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(artifact_source, "open_source", None)
    assert source([], ClusterSpec(network_policies=NetworkPolicies(enforced=False))).catalog() == BEFORE
