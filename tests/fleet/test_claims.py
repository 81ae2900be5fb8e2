"""What a worker or a join token claims gets it no certificate, no change of its Node, and no other member."""

from __future__ import annotations

import dataclasses
import json
import re
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.components.kubelet import certificate, config, kubelet_service
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.discovery import reachable
from kubeboot.fleet.discovery.members import Member, Members
from kubeboot.host.model import Nic
from kubeboot.inventory import model
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.operations.remote import ssh_and_cp
from tests.fakes.api import merge
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result, roles
from tests.fakes.datacentre.machine import Machine
from tests.fleet import test_members as members
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
LABEL, THREE = "node-role.kubernetes.io/control-plane", "cp-1 cp-2 cp-3 w-1"
QUARANTINE, GPU = ({"key": key, "effect": "NoSchedule"} for key in ("quarantine", "gpu"))


def edit(machine: Machine, path: str, old: str, new: str) -> None:
    text = machine.content(path).decode()
    assert old in text
    machine.files[path] = dataclasses.replace(machine.files[path], data=text.replace(old, new, 1).encode())


def node(centre: DataCentre, name: str) -> Any:
    return centre.cluster_of("cp-1").get("nodes", name)


def patch(centre: DataCentre, name: str, **fields: object) -> None:
    centre.cluster_of("cp-1").put("nodes", merge(node(centre, name), fields))


def unlabel(centre: DataCentre, *names: str) -> None:
    found = node(centre, "w-1")
    labels = {name: value for name, value in found["metadata"]["labels"].items() if name not in names}
    centre.cluster_of("cp-1").put("nodes", {**found, "metadata": {**found["metadata"], "labels": labels}})


def at(*addresses: str) -> dict[str, Any]:
    return {"addresses": [{"type": "InternalIP", "address": each} for each in addresses]}


def invent(centre: DataCentre, name: str, address: str, *, is_labelled: bool = True) -> None:
    meta = {"name": name, "labels": {config.LOCAL_LB[0]: "", **({LABEL: ""} if is_labelled else {})}}
    status = {**node(centre, "cp-1")["status"], **at(address), "conditions": []}
    status["nodeInfo"] = {**status["nodeInfo"], "machineID": "invented"}
    invented = {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": {}, "status": status}
    centre.cluster_of("cp-1").put("nodes", invented)


def endpoint(centre: DataCentre, plane: str = "cp-1") -> str:
    published = centre.cluster_of(plane).get("configmaps", "kube-public/cluster-info")["data"]["kubeconfig"]
    return str(re.findall(r"https://([\d.]+):", published)[0])


def etcd_members(centre: DataCentre) -> dict[str, str]:
    """Return the members' IDs, as etcdctl prints them, by name."""
    return {each["name"]: f"{int(key):x}" for key, each in centre.cluster_of("cp-1").members.items()}


def claim_address(centre: DataCentre, address: str) -> None:
    worker = centre["w-1"]
    nics = (*worker.known_facts.nics, Nic("kube-ipvs0", (f"{address}/32",)))
    worker.known_facts = dataclasses.replace(worker.known_facts, nics=nics)
    flags = worker.content(kubelet_service.FLAGS).decode()
    old = f"--node-ip={worker.address}" if "--node-ip" in flags else '="'
    edit(
        worker,
        kubelet_service.FLAGS,
        old,
        f"--node-ip={address}" if "--" in old else f'="--node-ip={address} ',
    )


def run_by_login(centre: DataCentre, command: str, machines: str) -> Result:
    """Run the command with a Cluster file that has no `address`."""
    hosts = [
        {"name": n, "role": role, "ssh": {"host": centre[n].address}} for n, role in roles(machines).items()
    ]
    return centre.run(f"{command} --config {centre.config('', hosts=hosts)}")


@pytest.mark.parametrize("address", ["10.96.0.1", long("cp-1")])
def test_adopt_refuses_to_sign_a_servers_address(address: str) -> None:
    centre = clusters.by_kubeadm("cp-1 w-1").centre
    address = centre["cp-1"].address if address == "cp-1" else address
    claim_address(centre, address)
    patch(centre, "w-1", status=at(address))
    result = run_by_login(centre, "adopt --yes --ignore-preflight-errors all", "cp-1 w-1")
    members.assert_refused(result, "WorkerCertificate", address)
    assert "continue anyway" not in result.err
    assert certificate.SERVER_LINK not in centre["w-1"].symlinks


@pytest.mark.long
def test_up_does_not_record_another_workers_address() -> None:
    centre = members.created(members.PLAIN)
    claim_address(centre, centre["w-2"].address)
    run_by_login(centre, "up --yes --ignore-preflight-errors all", members.PLAIN)
    assert node(centre, "w-1")["metadata"]["labels"][config.ADDRESS] == centre["w-1"].address


def up(centre: DataCentre, **options: object) -> Result:
    return members.run(centre, "up --yes", "cp-1 w-1", node=options).require_success()


def claim_taint(centre: DataCentre, taint: dict[str, str]) -> None:
    edit(
        centre["w-1"],
        kubelet_service.NODE_CONFIG,
        "kind:",
        f"registerWithTaints: [{json.dumps(taint)}]\nkind:",
    )


def test_a_worker_does_not_remove_an_administrators_taint() -> None:
    centre = members.created("cp-1 w-1")
    patch(centre, "w-1", spec={"taints": [QUARANTINE]})
    claim_taint(centre, QUARANTINE)
    assert "keeps the taint quarantine" in up(centre, taints=[]).text
    assert node(centre, "w-1")["spec"]["taints"] == [QUARANTINE]


@pytest.mark.long
def test_a_worker_does_not_change_a_taint_by_dropping_its_label() -> None:
    centre = members.created("cp-1 w-1")
    patch(centre, "w-1", spec={"taints": [QUARANTINE]})
    unlabel(centre, config.LOCAL_LB[0])
    claim_taint(centre, {**QUARANTINE, "value": "tolerated"})
    up(centre)
    assert node(centre, "w-1")["spec"]["taints"] == [QUARANTINE]


@pytest.mark.parametrize("has_labels", [long(True), long(False)])
def test_up_removes_the_taint_that_it_has_set(has_labels: bool) -> None:
    """Earlier versions have set no label, and another list of machines replaces the stored one."""
    centre = members.created("cp-1 w-1")
    up(centre, taints=[GPU])
    marks = [name for name in node(centre, "w-1")["metadata"]["labels"] if "/taint-" in name]
    patch(centre, "w-1", spec={"taints": [GPU, QUARANTINE]})
    if has_labels:
        centre.cluster_of("cp-1").delete("secrets", members.FLEET)
    else:
        unlabel(centre, *marks)
    up(centre, taints=[])
    assert node(centre, "w-1")["spec"]["taints"] == [QUARANTINE]
    assert marks and not node(centre, "w-1")["metadata"]["labels"].keys() & set(marks)


@pytest.mark.long
def test_a_worker_does_not_remove_a_restricted_label() -> None:
    centre, name = members.created("cp-1 w-1"), "node-restriction.kubernetes.io/untrusted"
    patch(centre, "w-1", metadata={"labels": {name: "yes"}})
    edit(centre["w-1"], kubelet_service.FLAGS, "--node-labels=", f"--node-labels={name}=yes,")
    up(centre, labels=None)
    assert name in node(centre, "w-1")["metadata"]["labels"]


def removals(text: str) -> list[str]:
    return re.findall(r"`sudo kubeboot (node remove [^`]+)`", " ".join(text.split()))


@pytest.mark.parametrize(
    ("layout", "victim", "kind"),
    [
        (THREE, "cp-2", "address"),
        long(THREE, "cp-2", "ID"),
        long(members.BALANCED, "lb-2", "name"),
        long(members.BALANCED, "lb-1", "address"),
    ],
)
def test_the_advice_for_an_invented_node_removes_only_that_node(layout: str, victim: str, kind: str) -> None:
    centre = members.created(layout)
    name = {"address": centre[victim].address, "name": victim, "ID": etcd_members(centre).get(victim, "")}[
        kind
    ]

    def state() -> object:
        balancers = centre.cluster_of("cp-1").get("configmaps", members.BALANCERS)
        return members.nodes(centre) - {name}, etcd_members(centre), endpoint(centre), balancers

    before = state()
    invent(centre, name, "192.0.2.99", is_labelled=False)
    refused = centre.run(f"node remove {name} --yes", on="cp-1")
    members.assert_refused(refused, "KB_WHICH_NODE", name)
    (advice,) = set(removals(members.run(centre, "plan", layout).text))
    assert len(removals(refused.text)) == 2 and advice in removals(refused.text)
    for _ in range(2):
        centre.run(f"{advice} --yes", on="cp-1").require_success()
        assert state() == before and name not in members.nodes(centre)


@pytest.mark.long
def test_a_node_with_the_name_of_a_running_member_is_another_machine() -> None:
    centre = members.created(THREE)
    store = centre.cluster_of("cp-1")
    store.delete("nodes", "cp-2")
    centre["cp-2"].stop("kubelet.service")
    invent(centre, "cp-2", "192.0.2.99")
    patch(centre, "cp-2", status=at("192.0.2.99", centre["cp-2"].address))
    members.assert_refused(centre.run("node remove cp-2 --yes", on="cp-1"), "KB_WHICH_NODE", "etcd/")
    centre.run("node remove node/cp-2 --yes --force", on="cp-1").require_success()
    assert "cp-2" in etcd_members(centre) and "cp-2" not in members.nodes(centre)
    assert store.get("validatingadmissionpolicies", "kubeboot-removed-cp-2") is None


def behind_own_balancer(machines: str) -> DataCentre:
    centre = members.created(machines)
    members.run(centre, "up --yes", machines, controlPlaneEndpoint="192.0.2.200:8443")
    assert endpoint(centre) == "192.0.2.200"
    return centre


@pytest.mark.long
def test_removing_a_node_that_claims_the_endpoint_does_not_move_it() -> None:
    centre = behind_own_balancer("cp-1")
    invent(centre, "cp-9", "192.0.2.200")
    centre.run("node remove cp-9 --force", on="cp-1").require_success()
    assert endpoint(centre) == "192.0.2.200"


@pytest.mark.long
def test_a_claim_does_not_keep_the_endpoint_on_a_removed_control_plane() -> None:
    centre = members.created(THREE)
    invent(centre, "w-9", endpoint(centre), is_labelled=False)
    centre["cp-1"].power_off()
    centre.wait()
    centre.run("node remove cp-1 --force", on="cp-2").require_success()
    assert endpoint(centre, "cp-2") == centre["cp-2"].address


def test_a_node_in_a_backup_does_not_move_the_endpoint() -> None:
    centre = behind_own_balancer("cp-1")
    invent(centre, "cp-9", "192.0.2.200")
    members.run(centre, f"backup create saved {PASSPHRASE}", "cp-1").require_success()
    centre.install("cp-1")
    members.run(centre, f"restore saved --yes {PASSPHRASE}", "cp-1")
    assert endpoint(centre) == "192.0.2.200"


@pytest.mark.long
def test_a_labelled_node_does_not_open_a_loopback_listener() -> None:
    centre, metrics = members.created("cp-1"), "http://127.0.0.1:2399"
    invent(centre, "cp-9", "127.0.0.1")
    patch(centre, "cp-9", status={"conditions": [{"type": "Ready", "status": "True"}]})
    settings = {"extraArgs": [{"name": "listen-metrics-urls", "value": metrics}]}
    assert metrics in members.run(centre, "plan -v", "cp-1", etcd=settings).text


@pytest.mark.parametrize("victim", [long("cp-2"), long("w-2")])
def test_up_does_not_remove_a_node_that_poses_as_the_departed_worker(victim: str) -> None:
    centre = members.created(f"{THREE} w-2")
    own = node(centre, "w-1")["status"]
    centre["w-1"].power_off()
    centre[victim].stop("kubelet.service")
    centre.wait()
    patch(centre, victim, status={"addresses": own["addresses"], "nodeInfo": own["nodeInfo"]})
    patch(centre, "w-1", status={"nodeInfo": {"machineID": "other"}})
    members.run(centre, "up --yes", "cp-1 cp-2 cp-3 w-2")
    assert victim in members.nodes(centre) and len(etcd_members(centre)) == 3
    assert centre.cluster_of("cp-1").get("validatingadmissionpolicies", f"kubeboot-removed-{victim}") is None


@pytest.mark.long
def test_a_name_that_two_discovered_members_have_selects_neither() -> None:
    centre = members.created("", "lb-1 w-1")
    invent(centre, "lb-1", "192.0.2.99", is_labelled=False)
    result = centre.run("plan --from cp-1 --limit lb-1")
    assert result.code, result.text
    assert all(f"lb-1@{each}" in result.text for each in ("192.0.2.99", centre["lb-1"].address))


@pytest.mark.parametrize(
    "name", ["all", "worker", "192.0.2.12", "cp-1:cp-2", "cp-2.example", "lb-2@192.0.2.42"]
)
def test_a_name_that_could_mean_other_machines_is_replaced(name: str) -> None:
    stored = (
        model.Machine(
            f"cp-{n}", frozenset({"control_plane"}), model.Access(f"cp-{n}.example"), f"192.0.2.1{n}"
        )
        for n in (1, 2)
    )
    found = Members(
        (Member(name, "worker", ("192.0.2.99",), node=NodeInfo(name, labels=dict((config.LOCAL_LB,)))),),
        tuple(stored),
    )
    origin = reachable.Origin(ClusterSpec(), model.Access(), lambda _: True, lambda _: True, mock.Mock())
    *_, invented = reachable.machines(found, origin).machines
    assert (invented.name, invented.node_name) == (f"{name}@192.0.2.99", name)


def test_ssh_refuses_an_address_that_two_machines_claim() -> None:
    machines = tuple(
        model.Machine(name, frozenset({"worker"}), address="192.0.2.21") for name in ("w-1", "w-9")
    )
    with pytest.raises(errors.UsageProblem) as raised:
        ssh_and_cp.find(model.Inventory("", machines), "192.0.2.21")
    assert all(f"`kubeboot ssh {each.name}`" in str(raised.value.hint) for each in machines)
