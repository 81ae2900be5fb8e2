"""--limit selects the machines that Ansible selects for the same pattern."""

from __future__ import annotations

import random

import pytest

from kubeboot.base import errors
from kubeboot.inventory.model import Inventory, Machine

GROUPS = {"rack_a": ("cp-1", "w-1", "w-2"), "rack_b": ("w-3", "w-4"), "gpu": ("w-2", "w-4")}
INVENTORY = Inventory(
    "hosts",
    (
        Machine("cp-1", frozenset({"control_plane"})),
        *(Machine(name, frozenset({"worker"})) for name in ("w-1", "w-2", "w-3", "w-4", "2001:db8::5")),
    ),
    GROUPS,
)


def selected(*patterns: str) -> list[str]:
    return [machine.name for machine in INVENTORY.select(patterns)]


@pytest.mark.slow
def test_generated_patterns_select_what_ansible_selects() -> None:
    from ansible.inventory.manager import InventoryManager
    from ansible.parsing.dataloader import DataLoader

    ansible, choose = InventoryManager(DataLoader(), parse=False), random.Random(1)  # noqa: S311 - no secret
    for machine in INVENTORY.machines:
        ansible.add_host(machine.name, "all")
    for group, names in GROUPS.items():
        ansible.add_group(group)
        for name in names:
            ansible.add_host(name, group)
    words = ("all", "cp-1", "w-1", "w-4", *GROUPS)
    for _ in range(500):
        terms = [
            choose.choice(("", "", "!", "&")) + choose.choice(words) for _ in range(choose.randint(1, 4))
        ]
        pattern = choose.choice(",:").join(terms)
        if expected := {host.name for host in ansible.get_hosts(pattern)}:
            assert {*selected(*pattern.split(","))} == expected, pattern
        else:
            with pytest.raises(errors.ConfigInvalid, match="has no machine that matches"):
                selected(*pattern.split(","))


def test_roles_and_names_with_colons_can_be_excluded() -> None:
    assert selected("2001:db8::5") == ["2001:db8::5"]
    assert selected("!worker") == ["cp-1"]
    assert selected("worker:!gpu", "!2001:db8::5") == ["w-1", "w-3"]


@pytest.mark.parametrize("pattern", ["!w-9", "all:!w-9", "&w-9", "!", ":", "!!w-1"])
def test_a_mistyped_exclusion_is_refused(pattern: str) -> None:
    """Ansible only warns, and would then change the machine that was meant."""
    with pytest.raises(errors.ConfigInvalid, match="has no group or machine"):
        selected(pattern)
