"""No command downgrades a cluster that an earlier kubeboot created with higher pins."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from kubeboot.artifacts import releases
from tests.artifacts.test_recorded import with_versions
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = pytest.mark.slow

PLUGIN, MACHINES = "/opt/cni/bin/flannel", "cp-1 w-1"
HIGHER = {"cni-flannel": "v1.10.0-flannel1", "addon-headlamp-server": "v0.46.0"}
"""The pins of commits 874e1e2c and a4b2c445."""


@built_once
def _earlier() -> DataCentre:
    centre, find = DataCentre(), releases.find_release
    config = centre.config(MACHINES, kubernetesVersion="v1.37.1", addons={"headlamp": {}})
    with mock.patch.object(releases, "find_release", lambda *given: with_versions(find(*given), HIGHER)):
        centre.run(f"up --config {config}").require_success()
    return centre


def dashboard(centre: DataCentre) -> Any:
    return centre.cluster_of("cp-1").get("deployments", "headlamp/headlamp")


def dashboard_version(centre: DataCentre) -> str:
    return str(dashboard(centre)["spec"]["template"]["spec"]["containers"][0]["image"].rpartition(":")[2])


def run(centre: DataCentre, line: str) -> None:
    if line == "join":
        printed = centre.run("token create --print-join-command", on="cp-1").text
        centre.run(printed[printed.index("join ") :].splitlines()[0], on="w-1").require_success()
    elif line.startswith(("init", "addon")):
        centre.run(line, on="cp-1").require_success()
    else:
        centre.run(f"{line} --config {centre.config(MACHINES)}").require_success()


@pytest.mark.parametrize(
    "lines",
    [
        "init; join; addon enable headlamp",
        "upgrade apply v1.37.3 --yes",
        long("up; addon enable local-path; up; plan"),
        long("upgrade apply v1.37.3 --yes; up; plan; upgrade abort --yes"),
    ],
)
def test_the_higher_versions_stay(lines: str) -> None:
    centre = _earlier()
    for line in lines.split("; "):
        run(centre, line)
        assert dashboard_version(centre) == "v0.46.0", line
        for name in MACHINES.split():
            assert centre[name].content(PLUGIN) == b"cni-flannel v1.10.0-flannel1", line
        assert [each.pinned for each in centre["w-1"].images() if "v0.46.0" in each.name] == [True], line


def test_a_repair_of_the_dashboard_keeps_its_version() -> None:
    centre = _earlier()
    live = dashboard(centre)
    centre.cluster_of("cp-1").put("deployments", {**live, "spec": {**live["spec"], "replicas": 0}})
    run(centre, "addon enable headlamp")
    assert (dashboard(centre)["spec"]["replicas"], dashboard_version(centre)) == (1, "v0.46.0")


def test_a_damaged_plugin_and_a_new_dashboard_get_the_pinned_versions() -> None:
    centre = _earlier()
    centre["cp-1"].write(PLUGIN, b"damaged", 0o755)
    for line in ("init", "addon disable headlamp", "addon enable headlamp"):
        run(centre, line)
    assert centre["cp-1"].content(PLUGIN) == b"cni-flannel v1.9.1-flannel1"
    assert dashboard_version(centre) == "v0.45.0"
