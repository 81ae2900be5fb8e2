"""The cluster knows its members however they joined, and only a removal ends a membership."""

from __future__ import annotations

import base64
import copy
import json
import re
from typing import Any

import pytest

from kubeboot.components.node import first_boot
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.machine import Machine
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
of_both_versions = pytest.mark.parametrize("is_earlier", [False, True], ids=["current", "earlier"])
FLEET, BALANCERS = "kube-system/kubeboot-fleet", "kube-system/kubeboot-load-balancers"
PLAIN, BALANCED, BY_HAND = "cp-1 w-1 w-2", "cp-1 lb-1 lb-2 w-1", "cp-1 e-1 lb-1 w-1"
ROTATE = "certs rotate-ca ca --yes"


def run(centre: DataCentre, command: str, machines: str, **settings: object) -> Result:
    return centre.run(f"{command} --config {centre.config(machines, **settings)}")


def join(centre: DataCentre, name: str) -> None:
    line = centre.run("token create --print-join-command", on="cp-1").require_success().out
    options = line[line.index("--token") :].strip() + (" --role lb" if name.startswith("lb-") else "")
    centre.run(f"join {centre['cp-1'].address}:6443 {options}", on=name).require_success()


def join_etcd(centre: DataCentre, name: str) -> None:
    centre.run(f"etcd export --for members {name}.join", on="e-1").require_success()
    centre.run(f"etcd join {name}.join", on=name).require_success()


@built_once
def _created(listed: str, joined: str) -> DataCentre:
    if listed:
        centre = clusters.created(listed).centre
    elif joined:
        centre = _created("", "")
    else:
        centre = DataCentre()
        balanced = f"--load-balancer machines --control-plane-endpoint {centre['lb-1'].address}"
        centre.run("etcd init", on="e-1").require_success()
        centre.run("etcd export etcd.access", on="e-1").require_success()
        centre.run(f"init --external-etcd etcd.access {balanced}", on="cp-1").require_success()
    for name in joined.split():
        (join_etcd if name.startswith("e-") else join)(centre, name)
    return centre


def created(listed: str, joined: str = "", *, is_earlier: bool = False) -> DataCentre:
    """Return a cluster of `up`, or without `listed` one of `init`. Earlier versions recorded less."""
    centre = _created(listed, joined)
    store = centre.cluster_of("cp-1")
    if is_earlier:
        store.delete("configmaps", BALANCERS)
    if is_earlier and listed:
        machines = [
            {key: value for key, value in each.items() if key not in ("machine_id", "member_name")}
            for each in stored(centre).values()
        ]
        secret = copy.deepcopy(store.get("secrets", FLEET))
        secret["data"]["machines.json"] = base64.b64encode(json.dumps(machines).encode()).decode()
        store.put("secrets", secret, store.tables["secrets"][FLEET].key)
    return centre


def stored(centre: DataCentre) -> dict[str, Any]:
    text = centre.cluster_of("cp-1").get("secrets", FLEET)["data"]["machines.json"]
    return {each["name"]: each for each in json.loads(base64.b64decode(text))}


def running(centre: DataCentre) -> set[str]:
    return {name for name, machine in centre.machines.items() if machine.programs}


def nodes(centre: DataCentre) -> set[str]:
    return set(centre.cluster_of("cp-1").tables["nodes"])


def named(result: Result) -> set[str]:
    return set(re.findall(r"\b(?:cp|w|e|lb)-\d\b", result.text))


def assert_refused(result: Result, reason: str, name: str) -> None:
    assert result.code and reason in result.text and name in result.text, result.text[-2000:]
    assert result.changes == []


def replace(centre: DataCentre, old: str, new: str) -> None:
    """Terminate a machine, and give its address to a new one."""
    centre.machines[new] = Machine(centre, new, centre.machines.pop(old).address)
    centre.wait()


@pytest.mark.parametrize(
    "command",
    [
        "up --yes",
        "down --dry-run",
        "os upgrade --dry-run",
        "certs rotate-ca front-proxy-ca --dry-run",
        "doctor",
        *map(long, ("plan", "upgrade plan", "os reboot --yes", "support", "up --limit cp-1", "plan -o json")),
    ],
)
def test_a_command_names_the_members_that_it_leaves_out(command: str) -> None:
    centre = created(BY_HAND, "w-2 lb-2 e-2")
    result = run(centre, command, BY_HAND)
    assert named(result) >= {"w-2", "lb-2", "e-2"}, result.text[-2000:]
    assert running(centre) >= {"w-2", "lb-2", "e-2"}


def test_a_run_names_the_machines_outside_of_its_limit_or_its_addresses() -> None:
    centre = created("cp-1", "w-1")
    assert "w-1" in named(run(centre, "plan --limit cp-1", "cp-1 w-1"))
    assert "w-1" in named(centre.run(f"up --control-plane {centre['cp-1'].address}"))


@pytest.mark.parametrize(
    ("listed", "joined", "is_earlier"),
    [("", "lb-1 w-1", False), ("", "lb-1 w-1", True), (BY_HAND, "w-2 lb-2 e-2", False)],
)
def test_from_includes_all_members(listed: str, joined: str, is_earlier: bool) -> None:
    centre = created(listed, joined, is_earlier=is_earlier)
    centre.run("down --yes --from cp-1").require_success()
    assert running(centre) == set()


@pytest.mark.parametrize("is_earlier", [False, long(True)])
def test_workers_keep_the_api_after_a_rotation_with_from(is_earlier: bool) -> None:
    centre = created("", "lb-1 w-1", is_earlier=is_earlier)
    centre.run(f"{ROTATE} --from cp-1").require_success()
    centre.run("certs renew", on="cp-1").require_success()
    assert centre.cluster_of("w-1") is centre.cluster_of("cp-1") is not None


@of_both_versions
@pytest.mark.parametrize("command", [ROTATE, f"{ROTATE} --dry-run", "certs rotate-ca sa --yes"])
def test_a_rotation_does_not_start_without_a_load_balancer(command: str, is_earlier: bool) -> None:
    centre = created("", "lb-1 w-1", is_earlier=is_earlier)
    assert_refused(run(centre, command, "cp-1 e-1 w-1"), "KB_ROTATION", centre["lb-1"].address)


@pytest.mark.parametrize("name", ["w-1", "lb-2"])
@pytest.mark.parametrize("flags", [long(""), "--dry-run"])
def test_a_rotation_does_not_start_without_an_unlisted_or_dead_member(name: str, flags: str) -> None:
    centre = created(BALANCED)
    assert_refused(run(centre, f"{ROTATE} {flags}", BALANCED.replace(name, "")), "KB_ROTATION", name)
    centre[name].power_off()
    assert_refused(run(centre, f"{ROTATE} {flags}", BALANCED), "KB_ROTATION", name)


@pytest.mark.parametrize("name", ["lb-1", "e-1"])
def test_down_does_not_start_without_a_running_member(name: str) -> None:
    assert_refused(run(created(BY_HAND), "down --yes", BY_HAND.replace(name, "")), "KB_FLEET_PART", name)


@pytest.mark.parametrize("command", ["up --yes", long("plan")])
def test_the_endpoint_does_not_move_without_all_workers(command: str) -> None:
    assert_refused(run(created(BALANCED, "w-2"), command, "cp-1 lb-2 w-1"), "KB_ENDPOINT_IN_USE", "w-2")


@pytest.mark.parametrize("is_earlier", [False, long(True)], ids=["current", "earlier"])
@pytest.mark.parametrize("command", ["up", long("up --yes --limit cp-1")])
def test_a_machine_stays_in_the_record_until_it_is_removed(command: str, is_earlier: bool) -> None:
    centre = created(PLAIN, is_earlier=is_earlier)
    skipping = run(centre, command, "cp-1 w-1")
    assert "w-2" in named(skipping) and skipping.code == (0 if "--limit" in command else 1)
    run(centre, "up --yes", "cp-1 w-1").require_success()
    assert running(centre) == nodes(centre) == set(stored(centre)) == {"cp-1", "w-1"}
    assert centre.cluster_of("cp-1").get("validatingadmissionpolicies", "kubeboot-removed-w-2")
    assert "w-2" not in named(run(centre, "plan", "cp-1 w-1").require_success())


def test_a_machine_whose_removal_fails_stays_in_the_record() -> None:
    centre = created("cp-1 e-1 e-2 e-3")
    centre["e-2"].power_off()
    assert run(centre, "up --yes", "cp-1 e-1 e-2").code
    assert "e-3" in running(centre) & set(stored(centre))


def test_deleting_a_node_does_not_end_its_membership() -> None:
    centre = created(PLAIN)
    centre["w-2"].power_off()
    centre.cluster_of("cp-1").delete("nodes", "w-2")
    assert_refused(run(centre, ROTATE, "cp-1 w-1"), "KB_ROTATION", "w-2")


def test_up_with_from_does_not_make_a_file_responsible_for_other_members() -> None:
    centre = created("cp-1", "w-1")
    centre.run("up --from cp-1").require_success()
    run(centre, "up --yes", "cp-1").require_success()
    assert nodes(centre) == {"cp-1", "w-1"}


@pytest.mark.parametrize(
    ("heir", "history"),
    [
        ("w-9", "removed"),
        ("w-9", "removed earlier"),
        ("w-2", "removed"),
        *(
            long("w-9", each)
            for each in ("removed silent", "removed listed", "removed listed earlier", "deleted")
        ),
    ],
)
def test_the_heir_of_an_address_is_not_removed(heir: str, history: str) -> None:
    centre = created(PLAIN, is_earlier="earlier" in history)
    outdated = centre.config(PLAIN)
    replace(centre, "w-2", heir)
    if "removed" in history:
        centre.run("node remove w-2 --force", on="cp-1").require_success()
    centre.cluster_of("cp-1").delete("nodes", "w-2")
    join(centre, heir)
    if "listed" in history:
        centre.run(f"up --config {outdated}")
    if "silent" in history:
        centre[heir].power_off()
        centre.wait()
    result = run(centre, "up --yes", "cp-1 w-1").require_success()
    assert heir in nodes(centre) & named(result) and "w-2" not in stored(centre)
    assert not any(change.where is centre[heir] for change in result.changes)


@pytest.mark.parametrize(("old", "new"), [("lb-2", "lb-9"), ("lb-2", "w-9"), ("w-1", "lb-9")])
@pytest.mark.long
def test_the_heir_of_an_address_may_have_any_role(old: str, new: str) -> None:
    centre = created(BALANCED)
    replace(centre, old, new)
    centre.run(f"node remove {old} --force", on="cp-1").require_success()
    join(centre, new)
    run(centre, "up --yes", BALANCED.replace(old, "")).require_success()
    assert new in running(centre)
    centre.run("down --yes --from cp-1").require_success()
    assert running(centre) == set()


@pytest.mark.parametrize(
    ("name", "how", "is_earlier"),
    [
        ("lb-2", "reset", False),
        ("lb-2", "up", False),
        ("w-1", "node remove", False),
        long("lb-2", "node remove", False),
        long("lb-2", "node remove", True),
    ],
)
def test_a_removed_machine_is_no_member_until_it_joins_again(name: str, how: str, is_earlier: bool) -> None:
    centre, others = created(BALANCED, is_earlier=is_earlier), BALANCED.replace(name, "")
    if how == "reset":
        centre.run("reset --yes", on=name).require_success()
    centre[name].power_off()
    centre.wait()
    if how == "up":
        run(centre, "up --yes", others).require_success()
    elif how == "node remove":
        centre.run(f"node remove {name}", on="cp-1").require_success()
    assert name not in named(centre.run(f"{ROTATE} --dry-run --from cp-1").require_success())
    centre.install(name)
    join(centre, name)
    assert_refused(run(centre, ROTATE, others), "KB_ROTATION", name)


def test_a_removed_etcd_machine_is_no_member() -> None:
    centre = created("cp-1 e-1 e-2 e-3")
    centre["e-3"].power_off()
    centre.run("etcd remove e-3", on="e-1").require_success()
    assert "e-3" not in named(centre.run("down --dry-run --from cp-1"))


def test_node_remove_refuses_a_running_load_balancer() -> None:
    assert_refused(created(BALANCED).run("node remove lb-1", on="cp-1"), "KB_ENDPOINT_IN_USE", "lb-1")


def test_an_existing_cluster_records_its_machine_ids_without_a_restart() -> None:
    centre = created(BY_HAND, is_earlier=True)
    assert run(centre, "up", BY_HAND).require_success().disruptions == []
    ids = {name: centre[name].content("/etc/machine-id").decode().strip() for name in BY_HAND.split()}
    assert {name: each["machine_id"] for name, each in stored(centre).items()} == ids
    assert "left out" not in run(centre, "plan", BY_HAND).require_success().text


def test_a_restored_copy_does_not_list_the_machines_of_its_original() -> None:
    centre = created(BALANCED)
    run(centre, f"backup create shop.backup {PASSPHRASE}", BALANCED).require_success()
    centre["cp-1"].power_off()
    run(centre, f"restore shop.backup {PASSPHRASE}", "spare-cp-1 spare-lb-1").require_success()
    centre["cp-1"].power_on()
    centre.wait()
    centre.run("down --yes --from spare-cp-1").require_success()
    assert running(centre) == {*BALANCED.split()}


def test_a_backup_and_its_restore_name_an_unlisted_load_balancer() -> None:
    centre, listed = created(BALANCED), "cp-1 lb-1 w-1"
    assert "lb-2" in named(run(centre, f"backup create shop.backup {PASSPHRASE}", listed).require_success())
    centre.install("cp-1")
    assert "lb-2" in named(run(centre, f"restore shop.backup {PASSPHRASE} --dry-run", listed))


def test_down_removes_the_user_data_of_a_machine_that_has_not_begun_to_join() -> None:
    centre, paths = created("cp-1"), (f"{first_boot.DIRECTORY}/token", first_boot.UNIT_FILE)
    for path in paths:
        centre["w-1"].leave(path, b"[Service]\n")
    run(centre, "down --yes", "cp-1 w-1").require_success()
    assert not any(map(centre["w-1"].stat, paths))


@pytest.mark.parametrize(
    ("balancers", "is_shared", "needed"),
    [("lb-1 lb-2", False, ["lb-1"]), ("lb-1 lb-2", True, []), long("lb-1", True, ["lb-1"])],
)
def test_a_reboot_warns_of_the_load_balancer_that_workers_need(
    balancers: str, is_shared: bool, needed: list[str]
) -> None:
    machines = f"cp-1 {balancers} w-1"
    centre = DataCentre() if is_shared else created(machines)
    if is_shared:
        run(centre, "up", machines, loadBalancer={"virtualIP": {"address": "192.0.2.100"}}).require_success()
    text = " ".join(run(centre, "os reboot --dry-run", machines).text.split())
    assert "while cp-1 reboots" in text and re.findall(r"unavailable while (lb-\d)", text) == needed
