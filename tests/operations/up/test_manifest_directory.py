"""Every kubelet has its static pod directory, even on a machine without static pods."""

from __future__ import annotations

import pytest

from kubeboot.base.paths import MANIFEST_DIR
from tests.fakes.datacentre.centre import DataCentre

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_the_directory_is_created_and_removed() -> None:
    centre, names = DataCentre(), ("cp-1", "e-1", "lb-1", "w-1")
    config = centre.config(" ".join(names))
    centre.run(f"up --config {config}").require_success()
    assert all(centre[name].stat(MANIFEST_DIR) for name in names)
    assert not centre["w-1"].listdir(MANIFEST_DIR)
    centre.run(f"plan --config {config}").require_success()
    centre.run(f"down --yes --config {config}").require_success()
    assert not any(centre[name].stat("/etc/kubernetes") for name in names)


def test_an_existing_directory_keeps_its_mode() -> None:
    centre = DataCentre()
    config = centre.config("cp-1 lb-1 w-1")
    centre["w-1"].mkdir(MANIFEST_DIR, 0o700)
    centre.run(f"up --config {config}").require_success()
    found = centre["w-1"].stat(MANIFEST_DIR)
    assert found and found.mode == 0o700
