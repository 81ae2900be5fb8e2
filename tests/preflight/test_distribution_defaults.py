"""What distributions enable by default: nm-cloud-setup, unattended-upgrades, and a profile for curl."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.kubelet.kubelet_service import CONFIG_DIR
from kubeboot.preflight import machine
from tests.preflight import seeds
from tests.preflight.seeds import Seed, Stage, put

pytestmark = pytest.mark.sim

UPGRADES = "/usr/lib/systemd/logind.conf.d/unattended-upgrades-logind-maxdelay.conf"
MINUTE = {"shutdownGracePeriod": "1m"}
BY_PRIORITY = [{"priority": priority, "shutdownGracePeriodSeconds": 20} for priority in (0, 1000)]


def hints(*faults: Seed) -> dict[str, str]:
    seeds.all_of(*faults)(stage := Stage(seeds.fit()))
    return {finding.name: finding.hint for finding in stage.findings()}


def delay(path: str, span: str) -> Seed:
    return put(path, f"[Login]\nInhibitDelayMaxSec={span}\n")


def test_nm_cloud_setup_is_accepted_and_the_fix_keeps_other_unmanaged_devices() -> None:
    units = (seeds.run("NetworkManager.service"), seeds.run("nm-cloud-setup.timer"))
    [hint] = hints(*units).values()
    text = hint.split("'")[1].replace("\\n", "\n")
    assert "unmanaged-devices+=" in text
    assert hints(*units, put("/etc/NetworkManager/conf.d/kubeboot.conf", text)) == {}


@pytest.mark.parametrize(("kubelet", "path", "span", "is_reported"), [
    (MINUTE, UPGRADES, "30", True),
    (MINUTE, UPGRADES, "45 sec", True),
    (MINUTE, UPGRADES, "1min", False),
    (MINUTE, UPGRADES, "infinity", False),
    (MINUTE, "/etc/systemd/logind.conf.d/10-early.conf", "30", False),
    ({"shutdownGracePeriodByPodPriority": BY_PRIORITY}, UPGRADES, "30", True),
    ({}, UPGRADES, "30", False),
])  # fmt: skip
def test_a_later_drop_in_with_a_shorter_delay_is_reported(
    kubelet: dict[str, Any], path: str, span: str, is_reported: bool
) -> None:
    assert ("ShutdownDelay" in hints(seeds.spec(kubelet=kubelet), delay(path, span))) == is_reported


def test_the_fix_allows_the_period_from_a_drop_in_of_the_kubelet() -> None:
    fault = (put(f"{CONFIG_DIR}/50-own.conf", "shutdownGracePeriod: 90s"), delay(UPGRADES, "30"))
    _, text, redirection = hints(*fault)["ShutdownDelay"].split("'")
    assert "ShutdownDelay" not in hints(*fault, put(redirection.split()[1], text.replace("\\n", "\n")))


@pytest.mark.parametrize(("mode", "own_rules", "downloads", "is_reported"), [
    ("enforce", "# Site-specific additions\n", True, True),
    ("enforce", "/var/** rw,\n", True, False),
    ("enforce", "", False, False),
    ("complain", "", True, False),
])  # fmt: skip
def test_an_enforced_curl_profile_is_reported_if_curl_is_needed(
    mode: str, own_rules: str, downloads: bool, is_reported: bool
) -> None:
    seeds.all_of(
        seeds.facts(apparmor=True),
        put(machine.APPARMOR_PROFILES, f"ping (enforce)\ncurl ({mode})\n"),
        put("/etc/apparmor.d/local/curl", own_rules),
    )(stage := Stage(seeds.fit(), downloads=downloads))
    assert ("AppArmorCurl" in {finding.name for finding in stage.findings()}) == is_reported
