"""Whatever a worker or a join token writes, no key reaches a worker, and no other machine is harmed."""

from __future__ import annotations

import base64
import json
import random
import re
from collections.abc import Callable, Iterator

import pytest

from tests.fakes.api import merge
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fleet import test_members as members
from tests.fleet.discovery import forged_files, forged_objects, intruders, printed_advice
from tests.fleet.discovery.intruders import LABEL, PKI, Scene
from tests.fleet.discovery.intrusions import run, run_and_follow, run_safely, server_keys
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
COMMANDS = (
    "up --yes",
    "plan",
    "upgrade plan",
    "upgrade apply 1.37 --yes",
    *(f"certs rotate-ca {subject} --yes" for subject in ("ca", "sa", "front-proxy-ca")),
    "os reboot --yes",
    "down --yes",
    f"backup create shop.backup {PASSPHRASE}",
    "doctor",
    "status",
    "support",
    "os upgrade --yes",
    "upgrade abort --yes",
    "addon enable local-path --no-wait",
    "adopt --yes",
    "restore",
    "node remove WORKER --force",
)
ACTS = {**intruders.ACTS, **forged_objects.ACTS, **forged_files.ACTS}
SAMPLE = 5
_COMMANDS_PER_FILE = 3
Break = Callable[..., Scene]


def generate() -> Iterator[tuple[str, ...]]:
    """Yield each act with each command, and each damaged file with some. The rest is drawn at random."""
    rng = random.Random(7)  # noqa: S311 - no secret
    for act in ACTS:
        for command in rng.sample(COMMANDS, _COMMANDS_PER_FILE) if act in forged_files.ACTS else COMMANDS:
            layout = rng.choice(("stacked", "stacked", "dedicated"))
            layout = "dedicated" if re.search(r"\b(lb|e)-", act) else "three" if "cp-N" in act else layout
            source = rng.choice(("from", "from", "config", "ssh"))
            if command.startswith("adopt"):
                layout, source = "kubeadm", rng.choice(("config", "ssh", "ssh"))
            acts = "+".join(dict.fromkeys((act, rng.choice(("label", act, act, rng.choice(list(ACTS)))))))
            yield layout, rng.choice(("w-1", "w-2")), acts, command, source


def cases() -> Iterator[object]:
    found = list(generate())
    quick = [each for each in found if each[0] in ("stacked", "dedicated")]
    sample = random.Random(7).sample(quick, SAMPLE)  # noqa: S311 - no secret
    return (each if each in sample else long(*each) for each in found)


@pytest.fixture
def break_into(monkeypatch: pytest.MonkeyPatch) -> Break:
    def begin(layout: str, worker: str, acts: str) -> Scene:
        scene = Scene(layout, worker)
        scene.take_over(monkeypatch)
        for act in filter(None, acts.split("+")):
            ACTS[act](scene)
        return scene

    return begin


def join_control_plane(centre: DataCentre) -> None:
    key = re.search(r"[0-9a-f]{64}", centre.run("certs upload", on="cp-1").require_success().out)[0]
    line = centre.run("token create --print-join-command", on="cp-1").require_success().out
    options = f"{line[line.index('--token') :].strip()} --control-plane --certificate-key {key}"
    centre.run(f"join {centre['cp-1'].address}:6443 {options}", on="cp-2").require_success()


@pytest.mark.parametrize(("layout", "worker", "acts", "command", "source"), list(cases()))
def test_an_intruder_gains_nothing(
    break_into: Break, layout: str, worker: str, acts: str, command: str, source: str
) -> None:
    run_and_follow(break_into(layout, worker, acts), command, source)


@pytest.mark.long
@pytest.mark.parametrize("place", [intruders.SERVICE_ADDRESS, "cp-1"])
@pytest.mark.parametrize("options", ["", "--ignore-preflight-errors all"])
def test_an_adoption_signs_no_reserved_address(break_into: Break, place: str, options: str) -> None:
    run_safely(break_into("kubeadm", "w-1", f"claims {place}"), f"adopt --yes {options}", "ssh")


def test_the_shell_notices_a_workers_command() -> None:
    for text in ("x; intruder #", "$(intruder)", "--intruder"):
        with pytest.raises(AssertionError):
            printed_advice.parse(f"fix: kubectl describe pod {text}")
    advice = "run `sudo kubeboot node remove 'a b'`"
    assert printed_advice.parse(advice) == [("kubeboot", "node", "remove", "a b")]


@pytest.mark.parametrize(("worker", "source"), [("w-2", "from"), long("w-1", "config"), long("w-1", "from")])
def test_up_treats_a_labelled_worker_as_a_worker(break_into: Break, worker: str, source: str) -> None:
    scene = break_into("stacked", worker, "label")
    scene.patches.clear()
    result = run_safely(scene, "up --yes", source).require_success()
    assert LABEL in result.text and result.disruptions == []
    assert LABEL not in scene.store.get("nodes", worker)["metadata"]["labels"]


@pytest.mark.parametrize(
    ("worker", "acts", "name"),
    [
        ("w-2", "label+files of cp-1", "w-2"),
        ("w-1", "worker at 'empty'", "w-9"),
        ("w-1", "worker at 'not an address'", "w-9"),
        long("w-1", "worker at 'other-w-1'", "w-9"),
        long("w-1", "control plane at 'cp-1'", "cp-9"),
    ],
)
def test_up_names_what_it_leaves_out(break_into: Break, worker: str, acts: str, name: str) -> None:
    result = run_safely(break_into("stacked", worker, acts), "up --yes").require_success()
    assert f"{name} is left out" in result.text and "kubeboot-fleet" not in result.text


def test_a_selected_stranger_fails_at_its_login(break_into: Break) -> None:
    result = run_safely(break_into("stacked", "w-1", "worker at 'empty'"), "up --limit w-9")
    assert result.code and "w-9 is left out" in result.text


@pytest.mark.parametrize("victim", ["cp-1", long("w-2")])
def test_a_worker_does_not_get_the_certificate_of_another_node(break_into: Break, victim: str) -> None:
    result = run_safely(break_into("stacked", "w-1", f"identity of {victim}"), "up --yes", "config")
    assert result.code and f"w-1 reports that it is Node {victim}" in result.text


@pytest.mark.parametrize("source", ["from", long("config")])
@pytest.mark.parametrize("place", [long("empty"), long("cp-1"), "off"])
def test_an_invented_load_balancer_does_not_block_a_rotation(
    break_into: Break, place: str, source: str
) -> None:
    scene = break_into("dedicated", "w-1", "")
    scene.centre["off"].power_off()
    intruders.register_balancer("lb-9", place, scene)
    assert "lb-9" in run_safely(scene, "certs rotate-ca ca --dry-run", source).require_success().text


@pytest.mark.parametrize("claim", ["every pool", *map(long, [*forged_files.CLAIMS][1:])])
def test_a_worker_gets_no_file_or_role_label_by_claiming_pools(break_into: Break, claim: str) -> None:
    scene, label = break_into("stacked", "w-2", f"claims {claim}"), "node-role.kubernetes.io/storage"
    pools = {
        name: {"files": [{"path": f"/etc/{name}", "fromEnv": "KEY"}], "labels": {label: ""}}
        for name in ("all", "storage", "control-plane")
    }
    line = f"up --yes --from cp-1 --config {scene.centre.config({}, pools=pools)}"
    result = scene.centre.run(line, env={"KEY": "a-secret-canary"})
    printed_advice.parse(result.text)
    assert scene.centre["w-1"].content("/etc/all") == b"a-secret-canary", result.text[-2000:]
    assert not any(b"a-secret-canary" in each.data for each in scene.machine.files.values())
    assert label not in scene.store.get("nodes", "w-2")["metadata"]["labels"]


def test_a_join_token_does_not_undo_a_removal(break_into: Break) -> None:
    scene = break_into("stacked", "w-2", "")
    scene.centre.run("node remove w-1 --force", on="cp-1").require_success()
    scene.centre.run("reset --yes", on="w-1").require_success()
    scene.store.delete("validatingadmissionpolicies", "kubeboot-removed-w-1")
    intruders.invent_node("w-1", "w-1", False, scene)
    result = run_safely(scene, "up --yes").require_success()
    assert not any(each.where is scene.centre["w-1"] for each in result.changes)


@pytest.mark.long
def test_a_node_that_was_never_reached_is_not_stored() -> None:
    centre = members.created("", "lb-1 w-1")
    centre["w-1"].power_off()
    centre.run("up --from cp-1")
    assert set(members.stored(centre)) == {"cp-1"}


@pytest.mark.parametrize(
    ("lost", "is_repaired"),
    [
        ("ca.key front-proxy-ca.key etcd/ca.key sa.key", True),
        long("sa.key front-proxy-ca.key front-proxy-client.key", True),
        long("ca.key front-proxy-ca.key sa.key front-proxy-client.key", False),
    ],
)
def test_a_joined_control_plane_needs_only_one_of_its_keys(lost: str, is_repaired: bool) -> None:
    centre = members.created("cp-1 w-1")
    join_control_plane(centre)
    for name in lost.split():
        del centre["cp-2"].files[f"{PKI}/{name}"]
    result = centre.run("up --yes --from cp-1").require_success()
    assert (f"{PKI}/sa.key" in centre["cp-2"].files) == is_repaired
    assert ("cp-2 is left out" in result.text) != is_repaired


@pytest.mark.long
def test_a_join_token_does_not_bring_back_a_load_balancer() -> None:
    centre = members.created(members.BALANCED)
    store = centre.cluster_of("cp-1")
    before = store.get("configmaps", members.BALANCERS)
    centre.run("reset --yes", on="lb-2").require_success()
    store.put("configmaps", before)
    result = centre.run("up --yes --from cp-1")
    assert "lb-2 was reset" in result.text and not any(
        each.where is centre["lb-2"] for each in result.changes
    )


@pytest.mark.parametrize("by_address", [False, long(True)])
def test_a_worker_with_a_control_planes_name_does_not_replace_it(break_into: Break, by_address: bool) -> None:
    scene = break_into("stacked", "w-2", "")
    centre = scene.centre
    join_control_plane(centre)
    intruders.report_identity("cp-2", scene)
    if not by_address:
        intruders.point_node("cp-2", "self", scene)
    listed = f"--control-plane {centre['cp-1'].address} --worker {scene.machine.address}"
    result = centre.run(f"up --yes {listed if by_address else '--from cp-1'}")
    members.assert_refused(result, "KB_NODE_NAME_TAKEN", "cp-2")


def test_a_worker_does_not_get_a_listed_control_plane_demoted(break_into: Break) -> None:
    scene = break_into("stacked", "w-1", "name of cp-1+identity of cp-1")
    scene.patch("cp-1", status={"nodeInfo": {"machineID": intruders.machine_id(scene.machine)}})
    members.assert_refused(run(scene, "up --yes", "config"), "KB_NODE_NAME_TAKEN", "cp-1")


def forget_node_uids(centre: DataCentre) -> None:
    """Store the machines as version 1.3 did."""
    store = centre.cluster_of("cp-1")
    machines = [{k: v for k, v in m.items() if k != "node_uid"} for m in members.stored(centre).values()]
    data = {"machines.json": base64.b64encode(json.dumps(machines).encode()).decode()}
    secret = merge(store.get("secrets", members.FLEET), {"data": data})
    store.put("secrets", secret, store.tables["secrets"][members.FLEET].key)


@pytest.mark.parametrize("has_uids", [False, long(True)])
def test_a_label_does_not_promote_a_former_control_plane_again(has_uids: bool) -> None:
    centre = members.created("cp-1 cp-2")
    if not has_uids:
        forget_node_uids(centre)
    centre.run("reset --yes", on="cp-2").require_success()
    centre["cp-2"].set_hostname("cp-2")
    members.join(centre, "cp-2")
    store = centre.cluster_of("cp-1")
    store.put("nodes", merge(store.get("nodes", "cp-2"), {"metadata": {"labels": {LABEL: ""}}}))
    centre.run("up --yes --from cp-1")
    assert server_keys(centre).isdisjoint(file.data for file in centre["cp-2"].files.values())


@pytest.mark.parametrize("by_up", [False, long(True)])
def test_a_removed_worker_does_not_take_the_endpoint_with_it(break_into: Break, by_up: bool) -> None:
    scene = break_into("dedicated", "w-1", "")
    scene.patch(status={"addresses": scene.at("lb-1")["addresses"]})
    if by_up:
        members.run(scene.centre, "up --yes", "cp-1 e-1 lb-1 w-2").require_success()
    else:
        scene.centre.run("node remove w-1 --force", on="cp-1").require_success()
    published = scene.store.get("configmaps", "kube-public/cluster-info")["data"]["kubeconfig"]
    assert "w-1" not in members.nodes(scene.centre) and f"//{scene.centre['lb-1'].address}:" in published


@pytest.mark.parametrize(("name", "has_uids"), [("w-1", True), long("cp-2", True), long("cp-2", False)])
def test_up_sets_up_a_stored_machine_after_its_reinstallation(name: str, has_uids: bool) -> None:
    centre = members.created("cp-1 cp-2 cp-3 w-1" if name == "cp-2" else "cp-1 w-1")
    if not has_uids:
        forget_node_uids(centre)
    centre.install(name)
    centre.wait()
    centre.run("up --yes --from cp-1").require_success()
    assert centre.cluster_of(name) is centre.cluster_of("cp-1")


@pytest.mark.parametrize("is_reinstalled", [long(False), long(True)])
def test_a_discovered_etcd_machine_needs_its_own_key(is_reinstalled: bool) -> None:
    centre = members.created(members.BY_HAND, "e-2 e-3")
    del centre["e-2"].files[f"{PKI}/etcd/ca.key"]
    if is_reinstalled:
        centre.install("e-2")
    result = centre.run("up --yes --from cp-1")
    assert ("e-2 is left out" in result.text) == is_reinstalled
    assert (f"{PKI}/etcd/ca.key" in centre["e-2"].files) != is_reinstalled


@pytest.mark.long
def test_adopted_machines_prove_their_roles() -> None:
    cluster = clusters.by_kubeadm("cp-1 cp-2 cp-3 w-1")
    cluster.run("adopt --yes").require_success()
    cluster.store.delete("secrets", members.FLEET)
    report = cluster.run_on("workstation", "up --yes --from cp-1")
    report.require_success()
    assert set(report.states) == set(cluster.names)
    assert [each["roles"] for each in members.stored(cluster.centre).values()].count(["control_plane"]) == 3


@pytest.mark.long
def test_an_adoption_does_not_advise_promoting_a_labelled_worker() -> None:
    cluster = clusters.by_kubeadm("cp-1 w-1")
    cluster.patch("nodes", "w-1", metadata={"labels": {LABEL: ""}})
    result = members.run(cluster.centre, "adopt --yes", "cp-1")
    members.assert_refused(result, "ControlPlaneMissing", "with the role that you gave it")


@pytest.mark.long
def test_doctor_with_a_kubeconfig_examines_only_proven_machines(break_into: Break) -> None:
    scene = break_into("stacked", "w-2", "label+files of cp-1")
    centre = scene.centre
    join_control_plane(centre)
    centre.write("shop.conf", centre["cp-1"].content("/etc/kubernetes/admin.conf").decode())
    findings = centre.run("doctor --kubeconfig shop.conf -o json").events[-1]["findings"]
    assert {each["host"] for each in findings if each["name"] == "NotExamined"} == {"w-2"}
