"""`--install-packages` of init, join and etcd init, on minimal images of each family."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.engine import journal
from kubeboot.engine.events import Event, Notice, StepFinished
from kubeboot.host.api import CommandFailed
from tests.every import every
from tests.fakes.commands import a_worker, go, reset_plan
from tests.fakes.distributions import DEBIAN, IMAGES, LEAP, ROCKY, Image, boot, change_facts, installations
from tests.fakes.host import FakeHost
from tests.fakes.typed import type_etcd, type_init, type_join
from tests.fakes.world import World
from tests.operations.setup.test_existing_cluster import a_cluster
from tests.preflight.seeds import MACHINE_ID
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

FLAG: dict[str, Any] = {"checked": True, "install_packages": True}


def machine(image: Image) -> World:
    world = World("cp-1")
    boot(world.host, image)
    change_facts(world.host, machine_id=MACHINE_ID)
    return world


def refusal(world: World, text: str = "", **options: Any) -> errors.KubebootError:
    """Return the error of a failing init, and assert that nothing has changed."""
    before = world.host.snapshot(ignore=())
    with pytest.raises(errors.KubebootError) as caught:
        type_init(world, text, **options)
    assert world.host.snapshot(ignore=()) == before and world.host.changes == []
    return caught.value


@every("image", IMAGES, ids=lambda image: image.name)
def test_one_command_creates_a_cluster_on_a_minimal_image(image: Image) -> None:
    world = machine(image)
    output = refusal(world, checked=True).output or ""
    assert f"{image.manager} install nftables; or run init, join or up with --install-packages" in output
    type_init(world, **FLAG)
    assert installations(world.host) == [" ".join((image.manager, *image.packages))]
    assert world.host.changes[0].op == "install_packages" and world.runs("kubelet.service")


def test_a_second_run_and_a_reset_leave_the_packages_alone() -> None:
    world = machine(ROCKY)
    type_init(world, **FLAG)
    assert type_init(world, **FLAG).changed == 0
    assert go(reset_plan(world), world).failures == ()
    assert len(installations(world.host)) == 1 and "nft" in world.host.facts().commands


def test_a_joined_machine_reinstalls_a_missing_package_as_a_step_of_its_plan() -> None:
    world = machine(DEBIAN)
    type_init(world, **FLAG)
    change_facts(world.host, commands=world.host.facts().commands - {"nft"})
    assert type_init(world, **FLAG).changed == 1
    assert installations(world.host)[1:] == ["apt-get nftables"]


def test_join_and_etcd_init_install_what_their_roles_need() -> None:
    worker, etcd = a_worker(), machine(DEBIAN)
    change_facts(boot(worker.host, DEBIAN), machine_id=MACHINE_ID)
    for config_map in a_cluster("").api.list("v1", "ConfigMap"):
        worker.api.put(config_map)
    type_join(worker, **FLAG)
    type_etcd(etcd, **FLAG)
    assert installations(worker.host) == ["apt-get kmod nftables"]
    assert installations(etcd.host) == ["apt-get kmod nftables openssl"]


def test_a_dry_run_shows_the_step_first_and_changes_nothing() -> None:
    world, told = machine(LEAP), list[Event]()
    type_init(world, told=told, dry_run=True, **FLAG)
    first = next(event for event in told if isinstance(event, StepFinished))
    assert (first.step, first.state) == ("packages/install", "drift")
    assert first.summary == "zypper install gawk nftables"
    assert not [event for event in told if isinstance(event, Notice) and "FileExisting" in event.message]
    assert world.host.changes == []


def test_another_error_stops_the_run_before_anything_is_installed() -> None:
    world = machine(ROCKY)
    change_facts(world.host, swap=("/swapfile",))
    error = refusal(world, **FLAG)
    assert error.exit_code == 3 and error.message == "1 preflight check failed; nothing was changed"
    assert "[ERROR Swap]" in (error.output or "")


def test_checks_that_need_a_tool_run_after_its_installation() -> None:
    world = machine(DEBIAN)
    install = world.host.repository["nftables"]

    def reveal(host: FakeHost) -> None:
        install(host)
        host.nft.append(("ip", "kube-proxy"))

    world.host.repository["nftables"] = reveal
    for changes in ("packages were installed, and nothing else was changed", "nothing was changed"):
        with pytest.raises(errors.PreflightFailed, match=changes) as caught:
            type_init(world, **FLAG)
        assert "[ERROR Nftables-kube-proxy]" in (caught.value.output or "")
    assert world.host.stat(journal.STATE_DIR) is None, "the machine does not count as kubeboot's"


@every("image", IMAGES, ids=lambda image: image.name)
def test_a_package_manager_that_fails_is_a_clear_error(image: Image) -> None:
    world = machine(image)
    del world.host.repository["nftables"]
    error = refusal(world, **FLAG)
    assert (error.reason, error.exit_code, error.step) == ("KB_PACKAGES", 1, "packages/install")
    summary, _, cause = error.message.partition(": ")
    assert summary == f"{image.manager} could not install {' '.join(image.packages)}"
    assert "nftables" in cause and "Reading" not in cause


def test_a_package_that_does_not_provide_its_tool_is_a_clear_error() -> None:
    world = machine(LEAP)
    world.host.repository["nftables"] = lambda host: None
    with pytest.raises(
        errors.KubebootError, match="nftables is installed, but nft is still missing"
    ) as caught:
        type_init(world, **FLAG)
    assert caught.value.reason == "KB_PACKAGES"


@pytest.mark.parametrize(
    ("read_only", "commands", "fix"),
    [
        (False, set(), "install the package nftables manually (no package manager was found"),
        (True, {"dnf"}, "install the package nftables in this system's image (/usr is read-only)"),
        (True, {"dnf", "rpm-ostree"}, "rpm-ostree install nftables, and reboot"),
    ],
)
def test_without_a_usable_package_manager_the_finding_stays(
    read_only: bool, commands: set[str], fix: str
) -> None:
    world = machine(ROCKY)
    change_facts(
        world.host, read_only_usr=read_only, commands=world.host.facts().commands - {"dnf"} | commands
    )
    error = refusal(world, **FLAG)
    assert (error.reason, error.exit_code) == ("KB_PREFLIGHT", 3)
    assert fix in (error.output or "") and "--install-packages" not in (error.output or "")


@pytest.mark.parametrize(
    ("options", "has_tar"),
    [
        ({"ignore_preflight": frozenset({"FileExisting-tar"})}, False),
        ({"ignore_preflight": frozenset({"all"})}, True),
        long({"skip": frozenset({"preflight"})}, True),
    ],
)
def test_a_package_is_skipped_only_if_its_finding_is_ignored_by_name(
    options: dict[str, Any], has_tar: bool
) -> None:
    world = machine(ROCKY)
    type_init(world, **FLAG, **options)
    commands = world.host.facts().commands
    assert "nft" in commands and ("tar" in commands) == has_tar


def test_the_proxy_is_passed_to_the_package_manager_but_not_shown_in_its_events() -> None:
    world, told = machine(DEBIAN), list[Event]()
    type_init(world, "containerd: {httpProxy: 'http://proxy.example:3128'}", told, **FLAG)
    assert world.host.package_proxy["HTTP_PROXY"] == "http://proxy.example:3128"
    assert not [event for event in told if "packages/" in str(event) and "proxy.example" in str(event)]


def without_ip(image: Image, package: str) -> World:
    """Return a machine without `ip`, whose addresses are unknown until the package is installed."""
    world = machine(image)
    facts = world.host.facts()

    def install(host: FakeHost) -> None:
        host.known_facts = dataclasses.replace(facts, commands=host.known_facts.commands | {"ip"})

    change_facts(world.host, commands=facts.commands - {"ip"}, nics=(), default_nic="", default_source="")
    world.host.repository[package] = install
    return world


def test_a_missing_ip_command_is_not_mistaken_for_a_missing_default_route() -> None:
    world = without_ip(ROCKY, "iproute")
    for options in ({"checked": True}, {**FLAG, "dry_run": True}):
        assert "dnf install iproute;" in (refusal(world, **options).output or "")
    ignoring = refusal(world, checked=True, ignore_preflight=frozenset({"all"}))
    assert ignoring.exit_code == 3 and "addresses are unknown" in ignoring.message
    type_init(world, **FLAG)
    assert len(installations(world.host)) == 1 and world.runs("kubelet.service")


def test_ip_is_not_installed_on_a_machine_with_other_errors() -> None:
    world = without_ip(DEBIAN, "iproute2")
    change_facts(world.host, memory=1 << 30)
    assert "[ERROR Mem]" in (refusal(world, **FLAG).output or "")


@pytest.mark.parametrize(
    "output",
    [
        "All matches were filtered out by exclude filtering for argument: nftables\n"
        "Error: Unable to find a match: nftables",
        "Failed to resolve the transaction:\nArgument 'nftables' matches only excluded packages.",
    ],
    ids=["dnf4", "dnf5"],
)
def test_an_excluded_package_is_not_blamed_on_the_repositories(output: str) -> None:
    def fail(host: FakeHost) -> None:
        raise CommandFailed("dnf failed", output=output)

    world = machine(ROCKY)
    world.host.repository["nftables"] = fail
    with pytest.raises(errors.KubebootError) as caught:
        type_init(world, **FLAG)
    assert "hides nftables: remove the `exclude`" in str(caught.value.hint)
