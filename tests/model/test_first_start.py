"""Whatever follows an interrupted `init` or `join` removes the aids of their first start."""

from __future__ import annotations

import functools

import pytest

from tests.fakes.datacentre import controllers
from tests.fakes.datacentre.centre import KILLED, DataCentre, Result
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

TABLE = ("ip", "kubeboot-first-start")
SUBNET_FILE = "/run/flannel/subnet.env"


@functools.cache
def founded() -> tuple[DataCentre, Result]:
    centre = DataCentre()
    return centre, centre.run("init", on="cp-1").require_success()


def position(result: Result, op: str, subject: str) -> int:
    return next(n for n, each in enumerate(result.changes, 1) if each.op == op and subject in each.subject)


@functools.cache
def killed(op: str, subject: str) -> DataCentre:
    centre = DataCentre()
    assert centre.run("init", on="cp-1", kill_after=position(founded()[1], op, subject)).code == KILLED
    return centre


def test_init_removes_its_table_and_a_second_one_creates_none() -> None:
    centre, result = founded()
    assert position(result, "replace_nft_table", TABLE[1]) < position(result, "delete_nft_table", TABLE[1])
    again = centre.fork().run("init", on="cp-1").require_success()
    assert [each for each in again.changes if "nft" in each.op] == []


@pytest.mark.parametrize("reboots", [False, long(True)])
@pytest.mark.parametrize("point", [("write", "kube-scheduler.yaml"), long(("replace_nft_table", TABLE[1]))])
@pytest.mark.parametrize("line", ["init", "reset --yes", "up"])
def test_the_next_command_removes_the_table(line: str, point: tuple[str, str], reboots: bool) -> None:
    centre = killed(*point).fork()
    assert TABLE in centre["cp-1"].nft
    if reboots:
        centre["cp-1"].power_off()
        centre["cp-1"].power_on()
    if line == "up":
        centre.run(f"up --config {centre.config('cp-1')}").require_success()
    else:
        centre.run(line, on="cp-1").require_success()
    assert TABLE not in centre["cp-1"].nft
    assert (SUBNET_FILE in centre["cp-1"].files) == (line != "reset --yes")


def test_a_failed_init_removes_the_table_and_may_be_repeated_with_another_mask_size() -> None:
    centre = DataCentre()
    config = centre.config(
        {}, controllerManager={"extraArgs": [{"name": "node-cidr-mask-size", "value": "26"}]}
    )
    failure = {"KUBEBOOT_FAIL": "control-plane/kube-controller-manager:journal:error"}
    assert centre.run(f"init --config {config}", on="cp-1", env=failure).code == 1
    assert TABLE not in centre["cp-1"].nft
    assert b"=10.244.0.1/26" in centre["cp-1"].content(SUBNET_FILE)
    config = centre.config({}, controllerManager={"extraArgs": []})
    again = centre.run(f"init --config {config}", on="cp-1").require_success()
    assert position(again, "remove", SUBNET_FILE) < position(again, "write", "kube-controller-manager.yaml")
    assert b"=10.244.0.1/24" in centre["cp-1"].content(SUBNET_FILE)


def test_the_network_is_reset_if_the_node_gets_another_range(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controllers, "_free_range", lambda store, network: "10.244.1.0/24")
    centre = DataCentre()
    assert position(centre.run("init", on="cp-1").require_success(), "remove", SUBNET_FILE)
    assert centre["cp-1"].link_table["cni0"].addresses == ("10.244.1.1/24",)


def test_only_the_first_join_opens_the_gate() -> None:
    centre = founded()[0].fork()
    line = centre.run("token create --print-join-command", on="cp-1").out.partition("kubeboot ")[2].strip()
    assert "network/first-pods" in centre.run(f"{line} -o json", on="w-1").require_success().out
    assert "network/first-pods" not in centre.run(f"{line} -o json", on="w-1").require_success().out
