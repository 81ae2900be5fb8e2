"""Which cluster the everyday commands use, on a workstation and on the machines of a cluster."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from kubeboot.base.paths import ADMIN_CONF
from kubeboot.engine import journal
from kubeboot.host.model import Listener
from kubeboot.inventory import ansible
from kubeboot.inventory.model import Inventory, Machine
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.copies import built_once

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SHOP, OTHER = {"KUBECONFIG": "shop.conf"}, {"KUBECONFIG": "other.conf"}
MACHINES = ["cp-1", "cp-2", "w-1"]
WAYS = ("--kubeconfig shop.conf", "--config shop.yaml", "--from cp-1", "--context shop")


@built_once
def _two_clusters() -> DataCentre:
    centre = DataCentre()
    for name, machines in (("shop", " ".join(MACHINES)), ("other", "b-cp-1 b-e-1 b-lb-1")):
        file = centre.config(machines, clusterName=name)
        centre.write(f"{name}.yaml", Path(centre.directory, file).read_text())
        centre.run(f"up --config {file}").require_success()
        centre.run(
            f"kubeconfig --merge --config {file}", env={"KUBECONFIG": f"{name}.conf"}
        ).require_success()
    return centre


@pytest.fixture
def centre() -> DataCentre:
    return _two_clusters()


@pytest.mark.parametrize("line", ["status", "doctor", "token list", "addon enable local-path", "open logs"])
def test_without_a_cluster_the_error_names_both_files(centre: DataCentre, line: str) -> None:
    result = centre.run(line)
    assert result.code == (1 if line == "status" else 4)
    assert all(text in result.text for text in (ADMIN_CONF, ".kube/config", "--kubeconfig"))


@pytest.mark.parametrize("way", WAYS)
def test_an_option_overrides_the_current_context(centre: DataCentre, way: str) -> None:
    env = {"KUBECONFIG": "other.conf:missing:shop.conf"}
    assert centre.run("status -o json", env=env).events[0]["context"] == "other"
    status = centre.run(f"status {way} -o json", env=env).require_success().events[0]
    assert [node["name"] for node in status["nodes"]] == MACHINES
    assert centre.run(f"doctor {way} -o json", env=env).events[0]["machines"] == MACHINES


@pytest.mark.parametrize("way", ["", "--config shop.yaml"])
def test_addons_and_tokens_change_no_machine(centre: DataCentre, way: str) -> None:
    for line in (
        "addon enable headlamp",
        "open headlamp --dry-run",
        "addon disable headlamp",
        "token create",
    ):
        result = centre.run(f"{line} {way}", env=SHOP).require_success()
        assert ("the control plane cp-1" if way else "the context shop of shop.conf") in result.err
        assert all(change.where is centre.cluster_of("cp-1") for change in result.changes)
    assert centre["workstation"].stat(journal.PATH) is None


def test_the_join_command_has_the_endpoint_and_not_the_server_of_the_kubeconfig(centre: DataCentre) -> None:
    line = "token create --print-join-command"
    server = f"https://{centre['cp-2'].address}:6443"
    centre.run(f"kubeconfig --merge --config shop.yaml --server {server}").require_success()
    result = centre.run(line).require_success()
    assert server in result.err
    assert result.out.split()[2] == centre.run(line, on="cp-1").out.split()[2] == "192.0.2.11:8443"


@pytest.mark.parametrize("machine", ["cp-1", "w-1"])
@pytest.mark.parametrize("line", ["status", "doctor", "token create", "node remove b-cp-1 --yes"])
def test_a_machine_never_picks_up_a_foreign_cluster(centre: DataCentre, machine: str, line: str) -> None:
    assert centre.run(line, on=machine, env=OTHER).contacted <= set(MACHINES)


def test_a_worker_uses_a_kubeconfig_of_its_own_cluster(centre: DataCentre) -> None:
    centre.run("token create", on="w-1", env=SHOP).require_success()
    assert "other.conf is ignored" in centre.run("token create", on="w-1", env=OTHER).err


@pytest.mark.parametrize("env", [SHOP, OTHER])
def test_doctor_finds_over_ssh_what_it_finds_on_each_machine(centre: DataCentre, env: dict[str, str]) -> None:
    for name in ("cp-2", "w-1", "b-e-1", "b-lb-1"):
        centre[name].remove("/var/lib/kubelet/config.yaml")
    result = centre.run("doctor -o json", env=env)
    found = result.events[0]
    local = [centre.run("doctor -o json", on=name).events[0] for name in found["machines"]]
    assert (result.code, result.changes, len(local)) == (1, [], 3)
    assert sorted((each["host"], each["name"]) for each in found["findings"]) == sorted(
        (each["host"], each["name"]) for diagnosis in local for each in diagnosis["findings"]
    )
    hints = [each["hint"] for each in found["findings"] if each["name"].startswith(("Drift-", "File-"))]
    assert hints and all("kubeboot up" in hint for hint in hints)


def test_a_lost_machine_does_not_hide_the_others(centre: DataCentre) -> None:
    centre["w-1"].power_off()
    found = centre.run("doctor -o json", env=SHOP).events[0]
    assert [each["host"] for each in found["findings"] if each["name"] == "NotExamined"] == ["w-1"]
    assert "left out: w-1" in centre.run("support -o all.tar.gz", env=SHOP).require_success().err
    with tarfile.open(Path(centre.directory, "all.tar.gz")) as archive:
        assert {name.split("/")[1] for name in archive.getnames()} == {"cp-1", "cp-2", "problems.txt"}


def test_without_the_api_doctor_needs_the_file_and_addons_are_still_listed(centre: DataCentre) -> None:
    centre["cp-1"].power_off()
    centre.wait()
    assert "--config FILE" in centre.run("doctor", env=SHOP).err
    assert centre.run("doctor --config shop.yaml -o json").events[0]["machines"] == ["cp-2", "w-1"]
    assert "unknown which addons" in centre.run("addon list", env=SHOP).require_success().err


def test_contradicting_selections_are_refused(centre: DataCentre) -> None:
    assert centre.run("token create --kubeconfig other.conf --from cp-1").code == 2
    mixed = centre.run(f"token create --config {centre.config('cp-1 b-cp-1')}")
    assert "different clusters" in mixed.err and not mixed.changes


def test_an_ansible_inventory_selects_the_cluster(
    centre: DataCentre, monkeypatch: pytest.MonkeyPatch
) -> None:
    inventory = Inventory("hosts.ini", (Machine("cp-2", frozenset({"control_plane"})),))
    monkeypatch.setattr(ansible, "read_in_background", lambda path, pool: pool.submit(lambda: inventory))
    assert "cp-2" in centre.run("addon enable local-path -i hosts.ini", env=OTHER).require_success().err
    findings = centre.run("doctor -i hosts.ini -o json").events[0]["findings"]
    assert [each["host"] for each in findings if each["name"] == "NotExamined"] == ["cp-1", "w-1"]


def test_on_a_machine_a_cluster_file_means_the_cluster_that_it_lists(centre: DataCentre) -> None:
    assert centre.run("token create --config other.yaml", on="cp-2").contacted == {"b-cp-1"}
    assert centre.run("doctor --config shop.yaml -o json", on="cp-2").events[0]["machines"] == ["cp-2"]


@pytest.mark.parametrize("way", WAYS)
def test_the_gateways_ports_are_checked_on_every_node(centre: DataCentre, way: str) -> None:
    centre.machines["w-1"].listener_table.append(Listener("tcp", "::", 80, 77, "nginx"))
    result = centre.run(f"addon enable gateway --set nodeAddresses=true {way}", env=SHOP)
    assert "on w-1, the gateway needs port 80, which nginx uses" in result.text
    assert result.code != 0


def test_a_pool_with_a_nodes_address_is_refused_on_every_path(centre: DataCentre) -> None:
    pool = {"metallb": {"addresses": [f"{centre.machines['w-1'].address}/32"]}}
    file = centre.config(" ".join(MACHINES), clusterName="shop", addons=pool)
    for line in ("up", "plan", "addon enable metallb"):
        result = centre.run(f"{line} --config {file}")
        assert result.code != 0 and "MetalLB's pool" in result.text, result.text
