"""The kubelet's --cloud-provider is noticed in every file, because kubeboot's plans depend on it."""

from __future__ import annotations

import pytest

from kubeboot.components.network import restricted_ports
from tests.operations.doctor.test_doctor_outages import SMALL, broken
from tests.preflight import seeds
from tests.preflight.test_values_in_effect import FLAG_FILES, flags_in

pytestmark = pytest.mark.sim

NAME = "KubeletOverride-cloud-provider"


@pytest.mark.parametrize("path", [path for path in FLAG_FILES if path != "/etc/own.env"])
def test_a_new_machine_is_warned(path: str) -> None:
    for flags, warns in (("--cloud-provider external", True), ("--cloud-provider=", False)):
        stage = seeds.Stage(seeds.fit())
        flags_in(path, flags)(stage)
        found = {each.name: each.message for each in stage.findings()}
        assert (path in found.get(NAME, "")) == ("CloudProvider" in found) == warns


@pytest.mark.slow
def test_the_advice_opens_the_health_check_port() -> None:
    centre = broken(SMALL)
    centre["w-1"].write("/etc/default/kubelet", b"KUBELET_EXTRA_ARGS=--cloud-provider=external\n")
    warning = centre.run("doctor", on="w-1").text
    assert NAME in warning and "10256" in warning
    config = centre.config(
        SMALL, node={"kubeletExtraArgs": [{"name": "cloud-provider", "value": "external"}]}
    )
    centre.run(f"up --yes --config {config}").require_success()
    assert b"10256" not in (centre["w-1"].read(restricted_ports.SCRIPT) or b"10256")
    assert NAME not in centre.run("doctor", on="w-1").text
