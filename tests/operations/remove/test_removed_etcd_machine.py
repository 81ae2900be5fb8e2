"""A dedicated etcd machine whose member was removed can be reset, and is never taken for a member."""

from __future__ import annotations

import pytest

from kubeboot.engine.journal import STATE_DIR
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.etcd import DATABASE
from tests.fakes.entries import File

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MEMBERS = ("e-1", "e-2", "e-3")


@built_once
def created() -> DataCentre:
    centre = DataCentre()
    config = centre.config("cp-1 e-1 e-2 e-3")
    centre.run(f"up --config {config}").require_success()
    centre.run(f"backup create prod.backup {PASSPHRASE} --config {config}").require_success()
    return centre


def removed(name: str, *, has_noticed: bool = True) -> DataCentre:
    """Remove a member. Unless it `has_noticed`, its database is from before the removal."""
    centre, path = created(), f"/var/lib/etcd/{DATABASE}"
    earlier = centre[name].read(path) or b""
    centre.run(f"etcd remove {name}", on=min({*MEMBERS} - {name})).require_success()
    if not has_noticed:
        centre[name].files[path] = File(earlier)
    return centre


@pytest.mark.parametrize("has_noticed", [True, False])
@pytest.mark.parametrize("name", MEMBERS)
def test_reset_needs_no_force_and_changes_only_that_machine(name: str, has_noticed: bool) -> None:
    centre = removed(name, has_noticed=has_noticed)
    done = centre.run("reset --yes", on=name).require_success()
    assert {change.where for change in done.changes} == {centre[name]}
    assert centre[name].stat(STATE_DIR) is None


@pytest.mark.parametrize("has_noticed", [True, False])
def test_without_etcd_a_reset_needs_force_only_if_the_machine_may_be_a_member(has_noticed: bool) -> None:
    centre = removed("e-1", has_noticed=has_noticed)
    centre["e-2"].power_off()
    done = centre.run("reset --yes", on="e-1")
    if not has_noticed:
        assert done.code != 0 and "reset --force" in done.text and done.disruptions == []
        done = centre.run("reset --force", on="e-1")
        assert "kubeboot etcd remove e-1" in done.text
    done.require_success()
    assert centre["e-1"].stat(STATE_DIR) is None


def test_the_first_member_leaves_etcd_although_it_is_down() -> None:
    centre = created()
    centre["e-1"].remove("/etc/kubernetes/pki/etcd/server.crt")
    centre["e-1"].end(centre["e-1"].programs["etcd"])
    centre.run("reset --yes", on="e-1").require_success()
    assert {member["name"] for member in centre.cluster_of("cp-1").members.values()} == {"e-2", "e-3"}


@pytest.mark.parametrize("name", ["e-1", "e-3"])
def test_restore_is_refused_until_the_machine_is_reset(name: str) -> None:
    centre = removed(name)
    centre["cp-1"].power_off()
    centre.wait()
    config = centre.config("cp-2 e-1 e-2 e-3")
    restore = f"restore prod.backup {PASSPHRASE} --config {config}"
    for option in ("--dry-run", "--yes"):
        refused = centre.run(f"{restore} {option} -o json")
        assert refused.code != 0 and "KB_ETCD_REMOVED" in refused.text and refused.changes == []
    centre.run("reset --yes", on=name).require_success()
    centre.run(restore).require_success()
    centre.run(f"plan --config {config}").require_success()
    assert len(centre.cluster_of("cp-2").members) == 3
