"""`kubeboot plan -i` with invalid inventories: the right exit code, no traceback and no changes."""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.inventory import ansible
from tests.cli.actions import replaced
from tests.cli.support import Ran, run
from tests.every import every
from tests.malformed import inventories as wrong
from tests.malformed import runs as malformed_runs
from tests.variants import long

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]

SEED = int(os.environ.get("KUBEBOOT_SEED", "1"))
REFUSED = {"KB_INVENTORY", "KB_CONFIG", "KB_CONFIG_INVALID", "KB_NODE_NAME"}


def planned(listed: Any, path: Path) -> Ran:
    """Run `kubeboot plan` with `listed` as the output of ansible-inventory. `path` must exist."""
    with mock.patch.object(ansible, "_run_ansible_inventory", lambda _: listed):
        return malformed_runs.untouched(("plan", "-i", str(path)))


@pytest.fixture
def here(tmp_path: Path) -> Path:
    (tmp_path / "hosts").touch()
    return tmp_path / "hosts"


def test_the_valid_inventory_is_accepted(here: Path) -> None:
    assert planned(wrong.GOOD, here).code == 5, "nobody is there to be asked"


@every("name", wrong.LISTED)
def test_an_invalid_ansible_listing_is_refused(name: str, here: Path) -> None:
    ran = planned(wrong.LISTED[name], here)
    assert ran.code == 4, ascii(ran.err)
    assert not malformed_runs.is_traceback(ran), ascii(ran.err)
    assert str(here) in ran.err, "it says which inventory"


def tried(count: int, here: Path) -> None:
    draw = random.Random(SEED)  # noqa: S311
    for number in range(count):
        listed: Any = wrong.GOOD
        for _ in range(draw.randint(1, 3)):
            listed = wrong.spoilt(draw, listed)
        if not isinstance(listed, Mapping):
            continue  # `_run_ansible_inventory` has refused it
        ran = planned(listed, here)
        where = f"inventory {number}, KUBEBOOT_SEED={SEED}: {listed!a} {ran.err[-2000:]}"
        assert ran.code in (4, 5), where
        assert not malformed_runs.is_traceback(ran), where


@pytest.mark.parametrize("count", [75, long(250)])
def test_no_mutated_inventory_causes_a_traceback(count: int, here: Path) -> None:
    tried(count, here)


@pytest.mark.chaos
def test_ten_thousand_mutated_inventories(here: Path, tally: Callable[[int, int], None]) -> None:
    tried(10_000, here)
    tally(10_000, 10_000)


def written(files: Mapping[str, str], home: Path) -> Path:
    """Write the files and return the inventory path: the file if there is one, or else the directory."""
    for name, text in files.items():
        path = home / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        path.chmod(0o755 if name.endswith(".sh") else 0o644)
    return home if len(files) > 1 else home / next(iter(files))


def really(name: str, home: Path) -> None:
    """Assert that the inventory is refused, and left unchanged, when the real Ansible reads it."""
    path = written(wrong.FILES[name], home)
    before = malformed_runs.picture(str(home))
    with replaced("plan", side_effect=errors.Unreachable("nobody there")):
        ran = run("plan", "-i", str(path))
    assert ran.code == 4, ascii(ran.err)
    assert not malformed_runs.is_traceback(ran) and str(path) in ran.err, ascii(ran.err)
    assert malformed_runs.picture(str(home)) == before


@pytest.mark.parametrize("name", wrong.REALLY_READ)
def test_a_sample_of_invalid_files_is_refused_with_the_real_ansible(name: str, tmp_path: Path) -> None:
    really(name, tmp_path)


@pytest.mark.chaos
@pytest.mark.parametrize("name", sorted(set(wrong.FILES) - set(wrong.REALLY_READ)))
def test_the_remaining_invalid_files_are_refused_with_the_real_ansible(name: str, tmp_path: Path) -> None:
    really(name, tmp_path)
