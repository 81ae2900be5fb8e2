"""The first control plane, whose address is the endpoint, is recreated from its user data."""

from __future__ import annotations

import datetime
from pathlib import Path

import pytest

from kubeboot.base import clocks, yaml_text
from tests.fakes.datacentre.centre import DataCentre, Result
from tests.fakes.datacentre.copies import built_once

pytestmark = [pytest.mark.sim, pytest.mark.slow]

FIRST = "first-control-plane"
KEY = "--certificate-key-file user-data/certificate-key"
OVERRIDE = " --ignore-preflight-errors UserDataAge"
OTHERS = {"cp-2": "control-plane", "cp-3": "control-plane", "w-1": "worker"}


def boot(centre: DataCentre, name: str, role: str, flags: str = "") -> Result:
    """Do what the user data's script does."""
    for file in yaml_text.load(Path(centre.directory, "user-data", f"{role}.yaml").read_text())[
        "write_files"
    ]:
        base = Path(file["path"]).name
        centre.write(base, file["content"])
        path = f"/etc/kubernetes/pki/{base}" if base.startswith("ca.") else file["path"]
        centre[name].write(path, file["content"].encode())
    script = Path(centre.directory, "run.sh").read_text()
    return centre.run(script.splitlines()[-2].removeprefix("kubeboot ") + flags, on=name)


@built_once
def created() -> DataCentre:
    centre = DataCentre()
    centre.run(f"cloud-init --control-plane-endpoint {centre['cp-1'].address}").require_success()
    for name, role in {"cp-1": FIRST, **OTHERS}.items():
        boot(centre, name, role).require_success()
    centre.run_timers()
    return centre


def reinstalled(*off: str) -> DataCentre:
    centre = created()
    centre.install("cp-1")
    for name in off:
        centre[name].power_off()
    centre.wait()
    return centre


def assert_refused(result: Result) -> None:
    assert result.code == 7 and "KB_CLUSTER_EXISTS" in result.err and not result.changes, result.text


@pytest.mark.parametrize("off", ["", "cp-2 cp-3", "cp-2 w-1"])
def test_any_running_member_prevents_a_second_cluster(off: str) -> None:
    assert_refused(boot(reinstalled(*off.split()), "cp-1", FIRST))


def test_old_user_data_needs_the_override(monkeypatch: pytest.MonkeyPatch) -> None:
    centre, later = reinstalled(*OTHERS), clocks.utc_now() + datetime.timedelta(hours=25)
    monkeypatch.setattr(clocks, "utc_now", lambda: later)
    refused = boot(centre, "cp-1", FIRST, " --ignore-preflight-errors all")
    assert_refused(refused)
    assert OVERRIDE.strip() in " ".join(refused.err.split())
    boot(centre, "cp-1", FIRST, OVERRIDE).require_success()


def test_the_override_does_not_apply_to_a_running_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    centre, later = reinstalled(), clocks.utc_now() + datetime.timedelta(hours=25)
    monkeypatch.setattr(clocks, "utc_now", lambda: later)
    refused = boot(centre, "cp-1", FIRST, OVERRIDE)
    assert_refused(refused)
    assert "UserDataAge" not in refused.err


def test_the_file_is_refused_at_another_address() -> None:
    assert_refused(boot(created(), "cp-4", FIRST))


def test_the_first_control_plane_can_repeat_its_command() -> None:
    boot(created(), "cp-1", FIRST).require_success()


def test_declared_control_planes_are_found_although_they_do_not_connect() -> None:
    centre = DataCentre()
    first, second = centre["cp-1"].address, centre["cp-2"].address
    config = centre.config("", controlPlaneEndpoint=first, apiServer={"certSANs": [second]})
    centre.run(f"cloud-init --config {config}").require_success()
    boot(centre, "cp-1", FIRST).require_success()
    boot(centre, "cp-2", "control-plane").require_success()
    centre["cp-1"].power_off()
    assert_refused(boot(centre, "cp-3", FIRST))


def test_the_documented_replacement_keeps_the_cluster_and_its_user_data() -> None:
    centre = reinstalled()
    original = centre.cluster_of("w-1")
    assert_refused(boot(centre, "cp-1", FIRST))
    for file in ("ca.crt", "ca.key"):
        centre["cp-1"].remove(f"/etc/kubernetes/pki/{file}")
    centre.run("node remove cp-1", on="cp-2").require_success()
    assert "is this machine" in boot(centre.fork(), "cp-1", "control-plane").err
    centre.run(f"certs upload {KEY}", on="cp-2").require_success()
    join = centre.run(f"token create --print-join-command {KEY}", on="cp-2").out
    centre.run(join.partition("kubeboot ")[2], on="cp-1").require_success()
    boot(centre, "w-2", "worker").require_success()
    assert all(centre.cluster_of(name) is original for name in ("cp-1", "w-1", "w-2"))
    assert len(original.members) == 3
    centre.run("status --kubeconfig user-data/admin.conf").require_success()


@pytest.mark.long
def test_the_replacement_boots_unattended_if_the_endpoint_survives() -> None:
    centre = DataCentre()
    centre.names["api.example.org"] = centre["cp-1"].address
    centre.run("cloud-init --control-plane-endpoint api.example.org").require_success()
    for name, role in {"cp-1": FIRST, **OTHERS}.items():
        boot(centre, name, role).require_success()
    centre.run_timers()
    centre.names["api.example.org"] = centre["cp-2"].address
    centre["cp-1"].power_off()
    centre.wait()
    for line in ("node remove cp-1", f"certs upload {KEY}"):
        centre.run(line, on="cp-2").require_success()
    boot(centre, "cp-4", "control-plane").require_success()
    assert centre.cluster_of("cp-4") is centre.cluster_of("w-1")


def test_doctor_reports_a_haproxy_with_servers_of_two_clusters() -> None:
    assert "BackendClusters" not in created().run("doctor", on="w-1").text
    centre = reinstalled(*OTHERS)
    boot(centre, "cp-1", FIRST).require_success()  # Nothing distinguishes this from the first boot.
    for name in OTHERS:
        centre[name].power_on()
    centre.wait()
    for name in ("w-1", "cp-2"):
        result = centre.run("doctor", on=name)
        assert result.code == 1 and "different cluster IDs" in result.text
        assert f"switch off the control plane of {centre['cp-1'].address}:6443 now" in result.text
        assert "print-join-command" not in result.text


@pytest.mark.long
def test_doctor_reports_two_clusters_behind_a_dedicated_load_balancer() -> None:
    centre = DataCentre()
    config = centre.config(
        "",
        controlPlaneEndpoint=centre["lb-1"].address,
        loadBalancer={"mode": "machines"},
        node={"advertiseAddress": centre["cp-1"].address},
    )
    centre.run(f"cloud-init --config {config}").require_success()
    others = {"lb-1": "load-balancer", "cp-2": "control-plane", "cp-3": "control-plane"}
    for name, role in {"cp-1": FIRST, **others}.items():
        boot(centre, name, role).require_success()
    centre.run_timers()
    assert "BackendClusters" not in centre.run("doctor", on="lb-1").text
    for name in others:
        centre[name].power_off()
    centre.install("cp-1")
    boot(centre, "cp-1", FIRST).require_success()
    for name in others:
        centre[name].power_on()
    centre.wait()
    assert "different cluster IDs" in centre.run("doctor", on="lb-1").text
