"""What happens to a test on a computer that lacks something."""

from __future__ import annotations

import os
import sys
import tomllib

import pytest

from tests import needs

SKIP, FAIL = pytest.skip.Exception, pytest.fail.Exception


@pytest.mark.parametrize(
    ("names", "platform", "ci", "outcome", "reason"),
    [
        ("sh no-such-tool", "linux", "", SKIP, "needs the program no-such-tool"),
        ("root no-such-tool", "linux", "false", SKIP, "needs root and the program no-such-tool"),
        ("linux no-such-tool", "linux", "true", FAIL, "needs the program no-such-tool"),
        ("root", "linux", "true", FAIL, "needs root"),
        ("no-such-tool", "darwin", "true", FAIL, "needs the program no-such-tool"),
        ("root no-such-tool linux", "darwin", "true", SKIP, "needs Linux"),
    ],
)
def test_ci_skips_only_the_tests_for_another_system(names, platform, ci, outcome, reason):
    with pytest.MonkeyPatch.context() as patch, pytest.raises((SKIP, FAIL), match=reason) as raised:
        patch.setattr(os, "geteuid", lambda: 1000)
        patch.setattr(sys, "platform", platform)
        patch.setenv("CI", ci)
        needs.require(*names.split())
    assert raised.type is outcome


def test_the_mark_is_checked_before_fixtures_start(pytester, monkeypatch):
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeini("[pytest]\nmarkers = needs\naddopts = -p no:unraisableexception")
    pytester.makepyfile("""
        import pytest
        pytestmark = pytest.mark.needs("sh")

        @pytest.fixture(scope="module")
        def server(): raise FileNotFoundError

        @pytest.mark.needs("no-such-tool")
        def test_without(server): pass

        def test_with(): pass
    """)
    pytester.inline_run(plugins=[needs]).assertoutcome(passed=1, skipped=1)


def test_the_dev_extra_installs_the_same_packages_as_the_dev_group(pytestconfig):
    project = tomllib.loads(pytestconfig.inipath.read_text())
    assert project["project"]["optional-dependencies"]["dev"] == project["dependency-groups"]["dev"]
