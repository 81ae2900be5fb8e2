"""`kubeboot preflight` checks a member in its own role, with its cluster's settings."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import DataCentre, roles

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_healthy_members_have_no_findings_although_the_defaults_do_not_fit() -> None:
    centre, machines = DataCentre(), roles("cp-1 e-1 lb-1 w-1")
    for name in machines:
        centre.install(name)
    config = centre.config(machines, networking={"podSubnet": "10.32.0.0/16"})
    centre.run(f"up --config {config}").require_success()
    for name in ("cp-1", "w-1"):
        centre[name].leave("/run/flannel/subnet.env", b"FLANNEL_NETWORK=10.32.0.0/16\n")

    def check(name: str) -> tuple[list[str], int]:
        result = centre.run("preflight -o json", on=name).events[-1]
        return [each["name"] for each in result["findings"]], result["checks"]

    assert {name: check(name)[0] for name in machines} == {name: [] for name in machines}
    all_checks = check("w-1")[1]
    centre["cp-1"].unreachable = True
    findings, fewer_checks = check("w-1")
    assert findings == [] and fewer_checks < all_checks
