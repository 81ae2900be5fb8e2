"""`doctor` does not call a machine healthy whose check has not run."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.artifacts.http import invalid_artifact
from kubeboot.fleet.runs.delivery import ArtifactSources
from tests.fakes.datacentre.clusters import created

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_an_unreadable_source_of_artifacts_fails_doctor() -> None:
    cluster = created("cp-1")
    assert cluster.run("doctor").code == 0
    with mock.patch.object(ArtifactSources, "source", side_effect=invalid_artifact("a.tar is damaged")):
        report = cluster.run("doctor")
    assert report.code == 1 and "a.tar is damaged" in report.findings["Drift"]
