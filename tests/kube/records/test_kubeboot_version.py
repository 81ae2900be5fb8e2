"""A cluster records the version of kubeboot that last changed it."""

from __future__ import annotations

import pytest

import kubeboot
from kubeboot.kube.records.kubeboot_version import ANNOTATION
from tests.fakes.site import Site

pytestmark = pytest.mark.sim


def recorded(site: Site) -> str:
    settings = site.api.get("v1", "ConfigMap", "kubeboot-config", "kube-system")
    return settings["metadata"]["annotations"][ANNOTATION]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["init_and_join", "up"])
def test_only_a_run_that_changes_something_is_recorded(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    site, first = Site(), kubeboot.__version__
    run = getattr(site, command)
    run({})
    assert recorded(site) == first

    monkeypatch.setattr(kubeboot, "__version__", "99.0.0")
    run({})
    assert recorded(site) == first

    site.api.delete("v1", "ConfigMap", "coredns", "kube-system")
    run({})
    assert recorded(site) == "99.0.0"
